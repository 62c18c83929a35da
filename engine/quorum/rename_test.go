package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// newName is a node under a new name.
type newName struct{ quorum.Node }

func (a newName) Name() string { return "new-" + a.Node.Name() }

func (a newName) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := a.Node.Connect(ctx)
	return identified{conn, a.Node.Name()}, err
}

// identified tells which server it is connected to, as Redis does.
type identified struct {
	quorum.Conn
	server string
}

func (c identified) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	record.Server = c.server
	return record, err
}

func aliases(nodes []quorum.Node) (renamed []quorum.Node) {
	for _, node := range nodes {
		renamed = append(renamed, newName{node})
	}
	return renamed
}

// rename moves a cluster whose old names do not answer to the new names of the nodes in to.
func rename(from, to *cluster, fault quorumtest.Fault) error {
	return quorum.Move(from.t.Context(), quorum.MoveConfig{From: from.wired(quorumtest.Silence), To: aliases(to.wired(fault))})
}

func (c *cluster) serveRenamed() (*quorum.Reign, error) {
	return c.serveWith(func(cfg *quorum.Config) { cfg.Nodes = aliases(cfg.Nodes) })
}

func TestARenameKilledAtAnyStepCanBeRepeatedAndNeverLetsBothListsServe(t *testing.T) {
	for _, list := range []string{"abc", "abd", "dab", "abcde"} {
		for steps, done := 1, false; !done && !t.Failed(); steps++ {
			testenv.VirtualTime(t, func(t *testing.T) {
				nodes := newCluster(t, 5)
				from, to := nodes.subset("abc"), nodes.subset(list)
				from.mustServe(heldLease...)
				if list == "abcde" { // one may have failed over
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
				if next.State()["lease"] != "held" || next.RestsUntil() != 0 {
					t.Errorf("%s, after %d steps: state %v, pause until %v; want lease=held and no pause",
						list, steps, next.State(), next.RestsUntil())
				}
				if _, err := from.serve(); err == nil {
					t.Errorf("%s, after %d steps: the old list serves", list, steps)
				}
			})
		}
	}
}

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
			// it dies after the copy
			cfg := quorum.MoveConfig{From: from.wired(killedAfter(3)), To: aliases(nodes.subset("def").wired(nil))}
			if err := quorum.Move(nodes.t.Context(), cfg); !errors.Is(err, errKilled) || nodes.nodes[5].State()["lease"] != "held" {
				nodes.t.Fatalf("the copy is not complete: %v", err)
			}
			if err := move(from, from, nil); err != nil {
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
		testenv.VirtualTime(t, func(t *testing.T) {
			nodes := newCluster(t, 6)
			nodes.subset("abc").mustServe(heldLease...)
			from, to := prepare(nodes)
			if err := rename(nodes.subset(from), nodes.subset(to), killedAfter(0)); !strings.Contains(fmt.Sprint(err), "of the old nodes must answer") {
				t.Errorf("%s: %v, want an error with 'of the old nodes must answer'", name, err)
			}
		})
	}
}
