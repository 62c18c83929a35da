package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests are about moves during which nodes lose data, or have the labels of another move. move_test.go and
// move_at_start_test.go have further helpers, such as replay.

// onSevenNodes runs a subtest in virtual time, with the nodes a to g.
func onSevenNodes(t *testing.T, name string, test func(t *testing.T, nodes *cluster)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, newCluster(t, 7)) })
	})
}

// takeSnapshots returns a function that restarts the nodes of a list with the data that they have now.
func (c *cluster) takeSnapshots() (rewind func(list string)) {
	snapshots := map[*quorum.Memory]quorum.Snapshot{}
	for _, node := range c.nodes {
		snapshots[node] = node.Snapshot()
	}
	return func(list string) {
		for _, node := range c.subset(list).nodes {
			node.Restart(snapshots[node])
		}
	}
}

// startWithLease starts a leader that commits a lease of an hour, and runs until the test ends.
func (c *cluster) startWithLease(list string, options ...func(*quorum.Config)) *server {
	r := c.subset(list).start("old", options...)
	c.t.Cleanup(r.Close)
	write(c.t, r.awaitLeadership(c.t), usedState...)
	time.Sleep(time.Second + 10*time.Millisecond) // The server has just polled.
	return r
}

func (r *server) expectToLead(t *testing.T, want bool) {
	t.Helper()
	time.Sleep(10 * time.Second)
	if got := r.isLeader(); got != want {
		t.Errorf("%s leads: got %t, want %t; its nodes: %+v", r.name, got, want, r.Nodes())
	}
}

// protectsLease reports whether a leadership has heldLease, or pauses for about its TTL.
func protectsLease(leadership *quorum.Leadership) bool {
	return leadership.State()["lease"] == "held" || pauseOf(leadership) > 58*time.Minute
}

func (c *cluster) expectLease(list string) {
	c.t.Helper()
	if state := c.subset(list).mustServe().State(); state["lease"] != "held" {
		c.t.Errorf("%s serves the state %v, want the lease held", list, state)
	}
}

func (c *cluster) expectLeaseOrPause(list string) {
	c.t.Helper()
	if leadership := c.subset(list).mustServe(); !protectsLease(leadership) {
		c.t.Errorf("%s serves the state %v, want the lease or a pause of an hour", list, leadership.State())
	}
}

// expectRefusal requires that a move fails before its first change.
func (c *cluster) expectRefusal(from, to, wantText string) {
	c.t.Helper()
	err := move(c.subset(from), c.subset(to), killedAfter(0))
	if !strings.Contains(fmt.Sprint(err), wantText) {
		c.t.Errorf("move from %s to %s: got the error %v, want %q in it", from, to, err, wantText)
	}
}

// beforeCall returns a fault that runs event before the nth call of a kind, counted from 1.
func beforeCall(kind string, n int, event func()) quorumtest.Fault {
	return func(_ context.Context, op string, deliver func() error) error {
		if op == kind {
			n--
			if n == 0 {
				event()
			}
		}
		return deliver()
	}
}

// The old nodes come back from snapshots that lack the lease, and the mover finds them before the leader does.
func TestAMoveLetsTheLeaderRepairALossFirst(t *testing.T) {
	for from, late := range map[string]time.Duration{"a": 4 * time.Second, "abc": 500 * time.Millisecond} {
		onSevenNodes(t, from, func(t *testing.T, nodes *cluster) {
			old := nodes.subset(from).start("old")
			defer old.Close()
			leadership := old.awaitLeadership(t)
			rewind := nodes.takeSnapshots()
			write(t, leadership, usedState...)
			for _, wire := range old.wires {
				wire.Set(quorumtest.FailWrites(errDisconnected))
				time.AfterFunc(late, func() { wire.Set(nil) })
			}
			rewind(from)

			nodes.replay("move " + from + " d")

			nodes.expectLease("d")
		})
	}
}

// All old servers have stopped in these cases.
func TestAMoveWaitsOnlyIfAServerCouldReportALoss(t *testing.T) {
	for _, c := range []struct {
		name, past, from, restarted string
		want                        time.Duration
	}{
		{"healthy", "serve a", "a", "", 0},
		{"a quorum is intact", "serve abc", "abc", "a", 0},
		{"the servers are locked out", "serve a, begin a d", "a", "a", 0},
		{"the only node restarted", "serve a", "a", "a", time.Second},
		{"most nodes restarted", "serve abc", "abc", "ab", time.Second},
	} {
		onSevenNodes(t, c.name, func(t *testing.T, nodes *cluster) {
			nodes.replay(c.past)
			nodes.takeSnapshots()(c.restarted)
			began := time.Now()

			nodes.replay("move " + c.from + " d")

			if took := time.Since(began); took != c.want {
				t.Errorf("the move took %v, want %v", took, c.want)
			}
			nodes.expectLease("d")
		})
	}
}

func TestThePauseOfAMoveCoversEachLeaseThatItHasSeen(t *testing.T) {
	onSevenNodes(t, "only the copy of an earlier attempt has the lease", func(_ *testing.T, nodes *cluster) {
		nodes.replay("try a")
		rewind := nodes.takeSnapshots()
		nodes.replay("serve a, begin a d 4")
		rewind("a")

		nodes.replay("move a d")

		nodes.expectLeaseOrPause("d")
	})
	onSevenNodes(t, "its nodes are emptied just before they are locked out", func(t *testing.T, nodes *cluster) {
		nodes.replay("try abc")
		rewind := nodes.takeSnapshots()
		nodes.replay("serve abc")
		rewind("c")

		err := move(nodes.subset("abc"), nodes.subset("d"), beforeCall("vote", 1, func() { nodes.replay("empty ab") }))

		testenv.NoError(t, err)
		nodes.expectLeaseOrPause("d")
	})
}

// Node a stays in the list, so it says "moved" only between the last two steps of the move. The old server stops if it
// polls during that time, and otherwise keeps running without a leader.
func TestAMoveToAnOverlappingListStopsAnOldServerOrLeavesItUnready(t *testing.T) {
	for _, c := range []struct {
		name        string
		markedFor   time.Duration
		wantStopped bool
		wantText    string
	}{
		{"no poll sees moved", 0, false, "it belongs to a b c"},
		{"a poll sees moved", time.Second, true, "the cluster has moved to a b c"},
	} {
		onSevenNodes(t, c.name, func(t *testing.T, nodes *cluster) {
			old := nodes.startWithLease("a")
			delayWhileMarked := func(_ context.Context, op string, deliver func() error) error {
				if op == "vote" && strings.Contains(record(t, nodes.nodes[a]).Cluster, "moved to") {
					time.Sleep(c.markedFor)
				}
				return deliver()
			}

			testenv.NoError(t, move(nodes.subset("a"), nodes.subset("abc"), delayWhileMarked))

			old.expectToLead(t, false)
			stopped := false
			select {
			case <-old.Failed():
				stopped = true
			default:
			}
			if stopped != c.wantStopped {
				t.Errorf("the old server has stopped: got %t, want %t", stopped, c.wantStopped)
			}
			if err := old.Ready(t.Context()); !strings.Contains(fmt.Sprint(err), c.wantText) {
				t.Errorf("Ready: got the error %v, want %q in it", err, c.wantText)
			}
			nodes.expectLease("abc")
		})
	}
}

func TestALockedOutServerRemembersAMoveThatItsNodeForgets(t *testing.T) {
	for name, option := range map[string]func(*quorum.Config){
		"the new list has the node's name": func(*quorum.Config) {},
		"the new list has another name":    func(cfg *quorum.Config) { cfg.Nodes = aliases(cfg.Nodes) },
	} {
		onSevenNodes(t, name, func(t *testing.T, nodes *cluster) {
			old := nodes.startWithLease("a", option)
			rewind := nodes.takeSnapshots()
			nodes.replay("move a abc, try abc")

			rewind("a")

			old.expectToLead(t, false)
			// These are the manual's steps.
			old.Close()
			nodes.replay("empty a")
			_, err := nodes.ensureMoved("a", "abc", "", nil)
			testenv.NoError(t, err)
			nodes.expectLease("abc")
		})
	}
	onSevenNodes(t, "the server sees only the node that has left", func(t *testing.T, nodes *cluster) {
		old := nodes.startWithLease("abc")
		old.wires[a].Set(quorumtest.Silence)
		old.wires[b].Set(quorumtest.Silence)
		nodes.replay("move abc def, try def, empty abc")

		old.wires[a].Set(nil)
		old.wires[b].Set(nil)

		old.expectToLead(t, false)
	})
}

func TestAServerForgetsAMoveThatWasRolledBack(t *testing.T) {
	onSevenNodes(t, "it was locked out", func(t *testing.T, nodes *cluster) {
		old := nodes.startWithLease("a")

		nodes.replay("move a abc, try abc, move abc a")

		old.expectToLead(t, true)
		nodes.replay("empty a")
		old.expectToLead(t, true)
	})
	onSevenNodes(t, "a snapshot brings back a mark, which is then deleted", func(t *testing.T, nodes *cluster) {
		nodes.replay("serve abc, move abc def")
		rewind := nodes.takeSnapshots()
		nodes.replay("move def abc")
		old := nodes.startWithLease("abc")
		rewind("c")
		time.Sleep(time.Second)

		nodes.replay("empty c")

		old.expectToLead(t, true)
		if got := old.Nodes()[c]; got.State != "up" {
			t.Errorf("got the node %+v, want it up", got)
		}
	})
}

// redirectedNode is an address that a test can point at another node.
type redirectedNode struct {
	quorum.Node
	target atomic.Pointer[quorum.Memory]
}

func (n *redirectedNode) Connect(ctx context.Context) (quorum.Conn, error) {
	return renamedNode{n.target.Load()}.Connect(ctx)
}

// The server's own node restarts meanwhile, so the server needs a cold start there.
func TestAServerRecoversAfterItsAddressLedToAForeignCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newCluster(t, 4)
		nodes.replay("serve bcd")
		address := &redirectedNode{Node: nodes.nodes[a]}
		address.target.Store(nodes.nodes[a])
		old := nodes.startWithLease("a", func(cfg *quorum.Config) { cfg.Nodes[0] = address })

		address.target.Store(nodes.nodes[b])
		nodes.takeSnapshots()("a")
		old.expectToLead(t, false)
		address.target.Store(nodes.nodes[a])

		old.expectToLead(t, true)
	})
}

// The move back from d to a is killed after each of its changes. Only d has the lease before that move.
func TestAnInterruptedMoveIsNotRepeatedWithItsListsSwapped(t *testing.T) {
	const swapped = "the lists may be swapped"
	for changes, wantText := range map[int]string{1: "another cluster", 2: swapped, 3: swapped, 4: swapped} {
		for name, past := range map[string]string{
			"d has gone on":       "try a, move a d, serve d",
			"d has fewer batches": "try a, try a, try a, move a d, empty d, serve d",
		} {
			onSevenNodes(t, fmt.Sprint(name, "/", changes), func(_ *testing.T, nodes *cluster) {
				nodes.replay(fmt.Sprint(past, ", begin d a ", changes))

				nodes.expectRefusal("a", "d", wantText)

				nodes.replay("move d a") // This is the manual's step.
				nodes.expectLease("a")
			})
		}
	}
}

func TestAnInterruptedMoveCanBeRepeatedWithAnotherAddressOfTheNewNode(t *testing.T) {
	for changes := 2; changes <= 4; changes++ {
		onSevenNodes(t, fmt.Sprint(changes), func(t *testing.T, nodes *cluster) {
			nodes.replay(fmt.Sprint("serve a, begin a d ", changes))
			cfg := quorum.MoveConfig{From: nodes.subset("a").wired(nil), To: aliases(nodes.subset("d").wired(nil))}

			testenv.NoError(t, quorum.Move(t.Context(), cfg))

			nodes.expectLease("d")
		})
	}
}

// Node a keeps the mark of its move to d. The cluster has gone on to g, and its move back to d is interrupted.
func TestAMoveRefusesTheMarkOfAnEarlierMove(t *testing.T) {
	const wantText = "that mark is from an earlier move"
	for name, past := range map[string]string{
		"d is outdated":                      "try d, move d g, serve g, begin g d",
		"d has never served":                 "move d g, serve g, begin g d",
		"d was cleaned up":                   "move d g, empty d, serve g, begin g d",
		"d has the copy of a cancelled move": "move d g, begin g d 4, move g g, serve g",
	} {
		onSevenNodes(t, name, func(_ *testing.T, nodes *cluster) {
			nodes.replay("try a, move a d, " + past)

			nodes.expectRefusal("a", "d", wantText)

			nodes.replay("move g d") // This is the manual's step.
			nodes.expectLease("d")
		})
	}
	onSevenNodes(t, "a snapshot brings the mark back", func(_ *testing.T, nodes *cluster) {
		nodes.replay("try abc, move abc def")
		rewind := nodes.takeSnapshots()
		nodes.replay("move def abc, serve abc, begin abc def 6")
		rewind("a")

		nodes.expectRefusal("abc", "def", wantText)

		nodes.replay("empty a, move abc def") // These are the manual's steps.
		nodes.expectLease("def")
	})
}

// The first mover has copied the state, and is about to mark a. A second mover, which read d before it was locked out,
// takes the vote of d and is killed. A third one is killed after one change. If that change were another vote of d, the
// mark of the first mover would look outdated.
func TestEqualMovesDoNotMakeTheirOwnMarkLookOutdated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newCluster(t, 4)
		nodes.replay("serve a")
		d := nodes.subset("d").nodes[0]
		interfere := func() {
			before := record(t, d)
			conn, err := d.Connect(t.Context())
			testenv.NoError(t, err)
			vote := quorum.Vote{Term: before.VotedFor.Term + 1, ServerID: "second"}
			_, err = conn.RequestVote(t.Context(), vote, quorum.Cluster{Name: before.Cluster})
			testenv.NoError(t, errors.Join(err, conn.Close()))
			nodes.replay("begin a d 1")
		}
		_ = move(nodes.subset("a"), nodes.subset("d"), beforeCall("vote", 3, interfere)) // It loses its votes.

		nodes.replay("move a d")

		nodes.expectLease("d")
	})
}

// A move to another prefix is killed after 0, 1, 2 and more changes, and then replaced by a move to the same addresses
// with the old prefix. That gives node a the label which the first move would have given it. A server with the flags of
// the first move must not take that for its own mark, and open a copy that lacks the lease.
func TestAMoveThatWasReplacedOpensNoOutdatedCopy(t *testing.T) {
	for changes, replaceable := 0, true; replaceable; changes++ {
		synctest.Test(t, func(t *testing.T) {
			oldPrefix, newPrefix := newCluster(t, 3), newCluster(t, 3)
			oldPrefix.subset("a").mustServe(quorum.Entry{Key: "fence", Value: "1"})
			first := func(fault quorumtest.Fault) quorum.MoveConfig {
				from := oldPrefix.subset("a").wired(fault)
				return quorum.MoveConfig{From: from, To: newPrefix.wired(fault), Note: "new"}
			}
			_ = quorum.Move(t.Context(), first(killedAfter(changes))) // It may fail with errKilled.
			replaceable = move(oldPrefix.subset("a"), oldPrefix, nil) == nil
			if !replaceable && changes == 0 {
				t.Fatal("the second move was refused although the first had changed nothing, want it to succeed")
			}
			if !replaceable {
				return
			}
			oldPrefix.mustServe(heldLease...)

			_, startErr := quorum.EnsureMoved(t.Context(), first(nil))
			moveErr := quorum.Move(t.Context(), first(nil))

			if !errors.Is(startErr, quorum.ErrOtherCluster) || !errors.Is(moveErr, quorum.ErrOtherCluster) {
				t.Errorf("after %d changes: the start got %v and the move got %v, want %v for both",
					changes, startErr, moveErr, quorum.ErrOtherCluster)
			}
			oldPrefix.expectLease("abc")
		})
	}
}

func TestEnsureMovedDoesNotWaitForANewNodeWithForeignData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newCluster(t, 2)
		nodes.replay("serve a")
		foreign := nodes.subset("b").wired(quorumtest.FailWrites(quorum.ErrForeignData))

		_, err := quorum.EnsureMoved(t.Context(), quorum.MoveConfig{From: nodes.subset("a").wired(nil), To: foreign})

		if want := "b: data that is not permitd's"; fmt.Sprint(err) != want {
			t.Errorf("got the error %v, want %q", err, want)
		}
	})
}
