package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// A rename is a quorum.Move in which the old names of the nodes no longer answer, but most of those nodes are in the
// new list under other names. If the move took a mere copy for an old node, both lists could grant permits.
//
// The helpers are in move_test.go. subset("abd") is the cluster of the nodes a, b and d, and wired returns its nodes
// behind a network fault. The fault killedAfter(n) lets n calls change a node, and fails all later changes. serve runs
// a server that commits some entries, such as heldLease, and fails if that server cannot lead.

// renamedNode is a node whose name has the prefix "new-".
type renamedNode struct{ quorum.Node }

func (a renamedNode) Name() string { return "new-" + a.Node.Name() }

func (a renamedNode) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := a.Node.Connect(ctx)
	return identifiedConn{conn, a.Node.Name()}, err
}

// identifiedConn tells which process it is connected to, as Redis does with its run_id.
type identifiedConn struct {
	quorum.Conn
	processID string
}

func (c identifiedConn) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	record.ProcessID = c.processID
	return record, err
}

// aliases returns the same nodes under their new names.
func aliases(nodes []quorum.Node) (renamed []quorum.Node) {
	for _, node := range nodes {
		renamed = append(renamed, renamedNode{node})
	}
	return renamed
}

// rename moves a cluster whose old names do not answer to the new names of the nodes in to.
func rename(from, to *cluster, fault quorumtest.Fault) error {
	cfg := quorum.MoveConfig{From: from.wired(quorumtest.Silence), To: aliases(to.wired(fault))}
	return quorum.Move(from.t.Context(), cfg)
}

func (c *cluster) serveRenamed() (*quorum.Leadership, error) {
	return c.serveWith(func(cfg *quorum.Config) { cfg.Nodes = aliases(cfg.Nodes) })
}

// Each new list has at least two of the old nodes a, b and c. The move is killed one step later in each round.
func TestARenameKilledAtAnyStepCanBeRepeatedAndNeverLetsBothListsServe(t *testing.T) {
	for _, list := range []string{"abc", "abd", "dab", "abcde"} {
		for steps, done := 1, false; !done && !t.Failed(); steps++ {
			synctest.Test(t, func(t *testing.T) {
				nodes := newCluster(t, 5)
				from, to := nodes.subset("abc"), nodes.subset(list)
				from.mustServe(usedState...)
				if list == "abcde" { // After a restart, c cannot be told from a copy. Nodes a and b must suffice.
					from.nodes[2].Restart(from.nodes[2].Snapshot())
				}
				err := rename(from, to, killedAfter(steps))
				done = err == nil
				if !done && !errors.Is(err, errKilled) {
					t.Fatalf("%s, move killed after %d steps: %v, want success or errKilled", list, steps, err)
				}
				_, errOld := from.serve()
				if _, errNew := to.serveRenamed(); errOld == nil && errNew == nil {
					t.Errorf("%s, after %d steps: both lists serve", list, steps)
				}
				err = rename(from, to, nil)
				if !done && err != nil {
					t.Fatalf("%s, move repeated after %d steps: %v, want success", list, steps, err)
				}
				if done && (err == nil || !strings.Contains(err.Error(), "has succeeded before")) {
					t.Fatalf("%s, move repeated after its success: %v, want 'has succeeded before'", list, err)
				}
				next, err := to.serveRenamed()
				if err != nil {
					t.Fatalf("%s, after %d steps: the new list does not serve: %v", list, steps, err)
				}
				if next.State()["lease"] != "held" || next.RecoveryPauseUntil() != 0 {
					t.Errorf("%s, after %d steps: state %v, pause until %v; want lease=held and no pause",
						list, steps, next.State(), next.RecoveryPauseUntil())
				}
				if _, err := from.serve(); err == nil {
					t.Errorf("%s, after %d steps: the old list serves", list, steps)
				}
			})
		}
	}
}

// In each case, the new list seems to have a quorum of the old nodes, but has not.
func TestARenameRefusesWhatMayNotBeTheOldNodes(t *testing.T) {
	for name, prepare := range map[string]func(nodes *cluster) (from, to string){
		"copies": func(nodes *cluster) (string, string) {
			for i := range 3 {
				nodes.nodes[3+i].Restart(nodes.nodes[i].Snapshot())
			}
			return "abc", "aef"
		},
		"what is left of a move that was taken back": func(nodes *cluster) (string, string) {
			from := nodes.subset("abc")
			// The move locks the three old nodes and copies the state. It is killed at its next change to an old node.
			cfg := quorum.MoveConfig{From: from.wired(killedAfter(3)), To: aliases(nodes.subset("def").wired(nil))}
			err := quorum.Move(nodes.t.Context(), cfg)
			if !errors.Is(err, errKilled) || nodes.nodes[5].State()["lease"] != "held" {
				nodes.t.Fatalf("the copy is not complete: %v", err)
			}
			if err := move(from, from, nil); err != nil { // A move to the old list takes the killed move back.
				nodes.t.Fatal(err)
			}
			return "abc", "def"
		},
		"a node that was replaced under its old name": func(nodes *cluster) (string, string) {
			replaced := nodes.subset("abc")
			replaced.nodes[0] = quorum.NewMemory("a")
			replaced.mustServe()
			return "abc", "abd"
		},
		"another store of a single node": func(nodes *cluster) (string, string) {
			nodes.subset("e").mustServe()
			return "d", "e"
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			nodes := newCluster(t, 6)
			nodes.subset("abc").mustServe(heldLease...)
			from, to := prepare(nodes)
			err := rename(nodes.subset(from), nodes.subset(to), killedAfter(0)) // It must refuse before any change.
			if !strings.Contains(fmt.Sprint(err), "of the old nodes must answer") {
				t.Errorf("%s: %v, want an error with 'of the old nodes must answer'", name, err)
			}
		})
	}
}
