package quorum_test

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests are about EnsureMoved, which a server calls with an old and a new list. move_test.go has their helpers.

// ensureMoved calls EnsureMoved while the nodes in silent are cut off, and all others have the fault.
func (c *cluster) ensureMoved(from, to, silent string, fault quorumtest.Fault) (bool, error) {
	wired := func(list string) []quorum.Node {
		nodes := c.subset(list).wired(fault)
		for i, name := range list {
			if strings.ContainsRune(silent, name) {
				nodes[i].(*quorumtest.Wire).Set(quorumtest.Silence)
			}
		}
		return nodes
	}
	return quorum.EnsureMoved(c.t.Context(), quorum.MoveConfig{From: wired(from), To: wired(to)})
}

// replay gives the nodes a past, from steps such as "serve abc, move abc def, empty de". "try" starts a server that is
// never used. A move may have a further word, with the nodes that miss it. "begin" is a move that is killed after as
// many changes as its last word says. By default, that is when it has locked a single node out.
func (c *cluster) replay(steps string) {
	for step := range strings.SplitSeq(steps, ", ") {
		switch words := append(strings.Fields(step), ""); words[0] {
		case "serve":
			c.subset(words[1]).mustServe(usedState...)
		case "try":
			c.subset(words[1]).mustServe()
		case "empty":
			for _, node := range c.subset(words[1]).nodes {
				node.Forget()
			}
		case "begin":
			changes, err := strconv.Atoi(cmp.Or(words[3], "2"))
			testenv.NoError(c.t, err)
			_ = move(c.subset(words[1]), c.subset(words[2]), killedAfter(changes)) // It may fail with errKilled.
		case "move":
			cfg := quorum.MoveConfig{From: c.subset(words[1]).wired(nil), To: c.subset(words[2]).wired(nil)}
			for _, name := range words[3] {
				cfg.From[strings.IndexRune(words[1], name)].(*quorumtest.Wire).Set(quorumtest.Silence)
			}
			testenv.NoError(c.t, quorum.Move(c.t.Context(), cfg))
		}
	}
}

func TestEnsureMovedMovesOnlyWhatIsInServiceAndChangesNothingElse(t *testing.T) {
	const moved = "serve abc, move abc def"
	for _, c := range []struct {
		name, past, from, to, silent string
		wantMoved                    bool
		wantErr                      error
		// wantText is a part of the error.
		wantText string
		// within bounds the virtual time that the call takes, unless it is 0.
		within time.Duration
	}{
		{name: "one store", past: "serve abc", from: "abc", to: "cba"},
		{name: "one store that is down", past: "serve a", from: "a", to: "a", silent: "a"},
		{name: "one store that is empty", from: "abc", to: "abc", wantErr: quorum.ErrNoState},

		{
			name: "moved back", past: moved + ", move def abc", from: "abc", to: "def",
			wantErr: quorum.ErrMoved, wantText: "moved to a b c",
		},
		{
			name: "moved back, and only one node knows", past: "serve abc, move abc abd, move abd abc",
			from: "abc", to: "abd", wantErr: quorum.ErrMoved, wantText: "moved to a b c",
		},
		{
			name: "moved back to a single node", past: "serve a, move a b, move b a", from: "a", to: "b",
			wantErr: quorum.ErrMoved, wantText: "moved to a",
		},
		{
			name: "on the way back, where the old node has an outdated state", past: "serve a, move a b, begin b a",
			from: "a", to: "b", wantErr: quorum.ErrMoved, wantText: "moving to a",
		},
		{
			name: "moved on", past: moved + ", move def g", from: "abc", to: "def",
			wantErr: quorum.ErrMoved, wantText: "moved to g",
		},
		{
			name: "grown since", past: "serve a, move a b, move b bcd", from: "a", to: "b",
			wantErr: quorum.ErrOtherCluster, wantText: "b c d",
		},

		{name: "done", past: moved, from: "abc", to: "def", within: time.Millisecond},
		{name: "done, and the lists overlap", past: "serve abc, move abc abd c", from: "abc", to: "abd"},
		{name: "used, although the first new node is empty", past: "serve def, empty d", from: "abc", to: "def"},
		{name: "done, and the old nodes are empty", past: moved + ", empty abc", from: "abc", to: "def"},
		{
			name: "done, and the old nodes are silent", past: moved, from: "abc", to: "def", silent: "abc",
			within: 2 * time.Second,
		},
		{
			name: "done, and a new node is dead", past: moved, from: "abc", to: "def", silent: "d",
			within: 250 * time.Millisecond,
		},

		{
			name: "two clusters", past: "serve abc, serve def", from: "abc", to: "def", silent: "ad",
			wantErr: quorum.ErrBothInService,
		},
		{name: "two single nodes", past: "serve a, serve b", from: "a", to: "b", wantErr: quorum.ErrBothInService},

		{
			name: "only tried, and the old store has moved elsewhere", past: "serve a, move a c, try b",
			from: "a", to: "b", wantErr: quorum.ErrNotMovedHere, wantText: "never used, and the old node a says",
		},

		{name: "due", past: "serve abc", from: "abc", to: "def", wantMoved: true},
		{
			name: "due, and an old node is dead", past: "serve abc", from: "abc", to: "abd", silent: "c",
			wantMoved: true, within: 250 * time.Millisecond,
		},
		{
			name: "due, to nodes that another cluster has left", past: "serve def, move def g, serve abc",
			from: "abc", to: "d", wantMoved: true,
		},
		{name: "due, in place of an unfinished move", past: "serve a, begin a b", from: "a", to: "c", wantMoved: true},

		{name: "all empty", from: "abc", to: "def", wantErr: quorum.ErrNoState},
		{
			name: "emptied since", past: moved + ", empty def", from: "abc", to: "def",
			wantErr: quorum.ErrMoved, wantText: "the new nodes do not have its data",
		},
		{
			name: "emptied since, but for a node that missed the move", past: "serve abc, move abc abd c, empty abd",
			from: "abc", to: "abd", wantErr: quorum.ErrNoState,
		},
		{
			name: "emptied since, but for a node that missed the next move",
			past: moved + ", move def g f, empty de", from: "abc", to: "def",
			wantErr: quorum.ErrNoState, wantText: "may be outdated",
		},
		{name: "moved elsewhere", past: moved, from: "abc", to: "g", wantErr: quorum.ErrMoved, wantText: "to d e f"},

		{
			name: "a new node is down", past: "serve abc", from: "abc", to: "def", silent: "e",
			wantErr: quorum.ErrTooFewAnswer, wantText: "e: no answer",
		},
		{
			name: "most new nodes are down afterwards", past: moved, from: "abc", to: "def", silent: "df",
			wantErr: quorum.ErrTooFewAnswer, wantText: "d: no answer; f: no answer",
		},
		{
			name: "most old nodes are down", past: "serve abc", from: "abc", to: "def", silent: "ab",
			wantErr: quorum.ErrTooFewAnswer, wantText: "b: no answer",
		},
		{
			name: "only a silent node knows of the move", past: "serve abc, move abc def c, empty adef",
			from: "abc", to: "def", silent: "b", wantErr: quorum.ErrTooFewAnswer, wantText: "b: no answer",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := newCluster(t, 7)
				nodes.replay(c.past)
				fault := func(_ context.Context, op string, deliver func() error) error {
					if !c.wantMoved && op != "connect" && op != "record" {
						t.Errorf("got the call %q, want no change", op)
					}
					return deliver()
				}

				began := time.Now()
				gotMoved, err := nodes.ensureMoved(c.from, c.to, c.silent, fault)

				if took := time.Since(began); c.within > 0 && took > c.within {
					t.Errorf("it took %v, want at most %v", took, c.within)
				}
				if gotMoved != c.wantMoved || !errors.Is(err, c.wantErr) {
					t.Fatalf("got moved=%v and the error %v, want %v and %v", gotMoved, err, c.wantMoved, c.wantErr)
				}
				if err != nil && !strings.Contains(err.Error(), c.wantText) {
					t.Errorf("got the error %q, want %q in it", err, c.wantText)
				}
				if err == nil && nodes.subset(c.to).mustServe().State()["lease"] != "held" {
					t.Error("the new nodes serve without the lease")
				}
			})
		})
	}
}

// A mover is killed at any step, and a new node dies for good. An empty node at its address lets the move finish.
func TestEnsureMovedFinishesAMoveAfterANewNodeWasReplacedByAnEmptyOne(t *testing.T) {
	for steps, done := 0, false; !done && !t.Failed(); steps++ {
		for _, replaced := range []string{"d", "f"} {
			synctest.Test(t, func(t *testing.T) {
				nodes := newCluster(t, 6)
				nodes.replay("serve abc")
				done, _ = nodes.ensureMoved("abc", "def", "", killedAfter(steps))
				nodes.subset(replaced).nodes[0].Restart(quorum.Snapshot{})

				_, err := nodes.ensureMoved("abc", "def", "", nil)

				testenv.NoError(t, err)
				if state := nodes.subset("def").mustServe().State(); state["lease"] != "held" {
					t.Errorf("%s replaced after %d steps: got %v, want the lease held", replaced, steps, state)
				}
			})
		}
	}
}

// A mover is killed after 0, 1, 2 and more changes. The next one must bring every new node into service, also where
// most of them serve already. The cluster then survives the loss of its first node.
func TestEnsureMovedFinishesAMoveThatWasKilledAtAnyStep(t *testing.T) {
	for _, lists := range [][2]string{{"a", "b"}, {"a", "abc"}, {"abc", "abd"}, {"abc", "def"}, {"abc", "a"}} {
		from, to := lists[0], lists[1]
		t.Run(from+" to "+to, func(t *testing.T) {
			for steps, done := 0, false; !done && !t.Failed(); steps++ {
				synctest.Test(t, func(t *testing.T) {
					nodes := newCluster(t, 6)
					nodes.subset(from).mustServe(usedState...)
					done, _ = nodes.ensureMoved(from, to, "", killedAfter(steps))

					moved, err := nodes.ensureMoved(from, to, "", nil)

					if moved == done || err != nil {
						t.Fatalf("after %d steps: got moved=%v and the error %v, want %v and none",
							steps, moved, err, !done)
					}
					if len(to) > 1 {
						nodes.subset(to).nodes[0].Forget()
					}
					next := nodes.subset(to).mustServe()
					if next.State()["lease"] != "held" || next.RecoveryPauseUntil() != 0 {
						t.Errorf("after %d steps: got %v and a pause until %v, want the lease held and no pause",
							steps, next.State(), next.RecoveryPauseUntil())
					}
				})
			}
		})
	}
}
