package quorum_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests have nodes that restart from their last snapshot, as a default Redis does. The key "spent" stands for a
// quota, which a leader may charge only while it awaits no save.

// saveToDisk lets some nodes save a snapshot.
func (c *cluster) saveToDisk(nodes ...int) {
	for _, n := range nodes {
		c.nodes[n].Save()
	}
}

// rebootNodes restarts all nodes from their last snapshots.
func (c *cluster) rebootNodes() {
	for _, node := range c.nodes {
		node.Reboot()
	}
}

// lead elects a new server. prepare may hold its messages first.
func (s *scenario) lead(name string, prepare ...func(*scriptedServer)) *scriptedServer {
	s.Helper()
	p := s.startManualServer(name)
	for _, f := range prepare {
		f(p)
	}
	p.elect()
	if !p.isLeading() {
		s.Fatalf("%s does not lead: %+v", name, p.Nodes())
	}
	return p
}

func holdSaves(p *scriptedServer) { p.hold("save", all...) }

// stop stops the server cleanly.
func (p *scriptedServer) stop() {
	p.stopped = true
	p.Close()
}

// spendAndStop lets a leader charge 600, and stop cleanly. No snapshot has that yet.
func (s *scenario) spendAndStop() {
	s.saveToDisk(all...)
	p := s.lead("first")
	p.mustCommit(quorum.Entry{"spent", "600"})
	p.stop()
}

func (p *scriptedServer) expectBudgetsKept(want bool) {
	p.s.Helper()
	if got := p.lastLeadership.State()[quorum.KeyIncomplete] == ""; got != want {
		p.s.Errorf("%s keeps the budgets: %t, want %t", p.name, got, want)
	}
}

func (p *scriptedServer) expectAwaitsSave(want bool) {
	p.s.Helper()
	if got := p.lastLeadership.AwaitsSave() != nil; got != want {
		p.s.Errorf("%s awaits a save: %t, want %t", p.name, got, want)
	}
}

func TestACleanRebootKeepsTheBudgetsAndAPowerCutAfterItDoesNot(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.spendAndStop()
		s.saveToDisk(all...)
		s.rebootNodes()

		second := s.lead("second", holdSaves)
		second.expectBudgetsKept(true)
		second.expectAwaitsSave(true)
		second.deliverHeld("save", a)
		second.expectAwaitsSave(true)
		second.deliverHeld("save", b)
		second.expectAwaitsSave(false)

		second.mustCommit(quorum.Entry{"spent", "1000"})
		second.crash()
		s.rebootNodes()
		s.lead("third").expectBudgetsKept(false)
	})
}

func TestAnOrdinaryHandoverWaitsNeitherForASaveNorForAPoll(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.spendAndStop()

		s.lead("second", holdSaves).expectAwaitsSave(false)
	})
}

func TestNodesWithoutSnapshotsAreNotEvenPolledAfterAHandover(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.lead("first").stop()

		s.lead("second", func(p *scriptedServer) { p.hold("record", all...) }).expectAwaitsSave(false)
	})
}

// The nodes save between the new leader's election and its first batch. A poll before that batch has shown no save.
func TestASnapshotFromJustBeforeTheFirstBatchIsReplaced(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.spendAndStop()
		second := s.startManualServer("second")
		holdSaves(second)
		second.hold("vote", c)
		second.hold("write", b)
		second.elect()
		second.disconnect(c)
		second.reconnect(c) // Node c is polled, but has not voted.
		s.saveToDisk(b, c)
		second.deliverHeld("write", b)

		if !second.isLeading() {
			t.Fatalf("second does not lead: %+v", second.Nodes())
		}
		second.expectAwaitsSave(true)
	})
}

func TestTheDutyToSavePassesToTheNextLeader(t *testing.T) {
	for name, end := range map[string]func(*scriptedServer){
		"after a crash": (*scriptedServer).crash,
		"after a stop": func(p *scriptedServer) {
			time.Sleep(time.Second) // Polls show the nodes' present counts of saves.
			p.stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.spendAndStop()
				s.saveToDisk(all...)
				end(s.lead("second", (*scriptedServer).failSaves))

				s.lead("third", holdSaves).expectAwaitsSave(true)
			})
		})
	}
}

// failSaves makes the nodes answer each request to save with a failure.
func (p *scriptedServer) failSaves() {
	for i, wire := range p.wires {
		wire.Set(func(ctx context.Context, op string, deliver func() error) error {
			if op == "save" {
				return quorum.ErrNotSaved
			}
			return p.gates[i].intercept(ctx, op, deliver)
		})
	}
}

func TestAnOperatorEndsTheWaitForASaveThatFails(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.spendAndStop()
		s.saveToDisk(all...)
		second := s.lead("second", (*scriptedServer).failSaves)
		time.Sleep(time.Second)
		second.expectAwaitsSave(true)

		second.lastLeadership.EndRecoveryPause()

		second.expectAwaitsSave(false)
		second.mustCommit()
		second.crash()
		s.lead("third", holdSaves).expectAwaitsSave(false)
	})
}

func TestAStateThatLacksAnEntryKeepsNoBudget(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.spendAndStop()
		for _, node := range s.nodes {
			node.DeleteKey("spent")
		}
		s.saveToDisk(all...)
		s.rebootNodes()

		s.lead("second").expectBudgetsKept(false)
	})
}

// A leader of release 0.22 deleted its name as it stopped, and left any record of an earlier stop alone. A stop
// on nodes that had an append-only file records no counts of saves, so nobody has replaced their snapshots.
func TestAStopThatIsNotRecordedKeepsNoBudget(t *testing.T) {
	for name, stop := range map[string]string{
		"no record":                     "",
		"the record of an earlier stop": "7 1 1 1",
		"no counts of saves":            "TERM",
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				first := s.lead("first")
				record := strings.ReplaceAll(stop, "TERM", fmt.Sprint(first.lastLeadership.Term()))
				first.mustCommit(quorum.Entry{quorum.KeyLeader, ""}, quorum.Entry{"stop", record})
				first.crash()
				s.saveToDisk(all...)
				s.rebootNodes()

				second := s.lead("second")

				second.expectBudgetsKept(false)
				if until := second.lastLeadership.LimitsPauseUntil(); until != 0 {
					t.Errorf("limits are paused until %v, want no limits pause after a clean stop", until)
				}
			})
		})
	}
}

func TestTheFloorLastsThroughAFailoverUntilAnOperatorEndsIt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		first := s.lead("first")
		first.mustCommit(quorum.Entry{"x", "old"})
		s.saveToDisk(all...)
		first.mustCommit(quorum.Entry{quorum.KeyLongest, "30000"})
		first.crash()
		s.rebootNodes()
		expectFloor := func(p *scriptedServer, want time.Duration) {
			t.Helper()
			leadership := p.lastLeadership
			got := max(0, leadership.LimitsPauseUntil()-leadership.Clock()).Round(time.Second)
			if until := leadership.RecoveryPauseUntil(); got != want || until != 0 {
				t.Errorf("%s has a limits pause of %v and a pause until %v, want %v and no pause", p.name, got, until, want)
			}
		}

		second := s.lead("second")
		expectFloor(second, 30*time.Second)
		second.crash()

		third := s.lead("third")
		expectFloor(third, 30*time.Second)
		third.lastLeadership.EndRecoveryPause()
		third.mustCommit()
		third.crash()

		expectFloor(s.lead("fourth"), 0)
	})
}

// TestSimulationOfReboots runs one server after another, each for a random time, while saves are slow. Between
// two servers, any nodes may save and all may reboot. No leader may find less spent than was committed, unless its state
// is marked as incomplete.
func TestSimulationOfReboots(t *testing.T) {
	testenv.Long(t)
	var kept, emptied int
	eachSeed(t, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := newCluster(t, 1+2*random.IntN(2))
		saveSome := func() {
			for _, node := range c.nodes {
				if random.IntN(4) > 0 {
					node.Save()
				}
			}
		}
		spent := 0
		for i := range 30 {
			r := c.start("server" + strconv.Itoa(i))
			for _, wire := range r.wires {
				wire.Set(slowSaves(time.Duration(random.IntN(3000)) * time.Millisecond))
			}
			leadership := r.awaitLeadership(t)
			found, _ := strconv.Atoi(leadership.State()["spent"]) // A missing key counts as 0.
			switch {
			case leadership.State()[quorum.KeyIncomplete] != "":
				emptied++
				write(t, leadership, quorum.Entry{quorum.KeyIncomplete, ""}, quorum.Entry{"spent", strconv.Itoa(spent)})
			case found != spent:
				t.Fatalf("%s finds %d spent in a state that passes for complete, want %d", r.name, found, spent)
			case leadership.Why() == "cold_start" && i > 0:
				kept++
			}
			if i == 0 {
				c.saveToDisk(all[:c.size]...) // Empty nodes would look like a first start.
			}
			for range random.IntN(4) {
				time.Sleep(time.Duration(random.IntN(1000)) * time.Millisecond)
				if leadership.AwaitsSave() == nil {
					spent++
					write(t, leadership, quorum.Entry{"spent", strconv.Itoa(spent)})
				}
			}
			if crashes := random.IntN(3) == 0; crashes {
				for _, wire := range r.wires {
					wire.Set(func(context.Context, string, func() error) error { return errDisconnected })
				}
			}
			r.Close()
			if random.IntN(2) == 0 {
				saveSome()
			}
			if random.IntN(2) == 0 {
				c.rebootNodes()
			}
		}
	})
	if seeds := int(simSeeds.Count); seeds >= 10 && (kept < seeds || emptied < seeds) {
		t.Errorf("%d reboots kept the budgets and %d emptied them, want at least %d of each", kept, emptied, seeds)
	}
}

// slowSaves returns the fault of a node whose save is complete only after d. Until then, the old snapshot stays.
func slowSaves(d time.Duration) func(context.Context, string, func() error) error {
	var began time.Time
	return func(_ context.Context, op string, deliver func() error) error {
		if op != "save" {
			return deliver()
		}
		if began.IsZero() {
			began = time.Now()
		}
		if time.Since(began) < d {
			return nil
		}
		return deliver()
	}
}

func TestAFollowerThatSawTheClusterWorkNeedsNoFloor(t *testing.T) {
	runScenario(t, func(s *scenario) {
		first := s.lead("first")
		first.mustCommit(quorum.Entry{"x", "old"})
		follower := s.startManualServer("follower")
		s.saveToDisk(all...)
		first.crash()
		s.rebootNodes()
		time.Sleep(time.Second) // The follower connects again.

		follower.elect()

		if !follower.isLeading() || follower.lastLeadership.LimitsPauseUntil() != 0 {
			t.Errorf("got a limits pause or no leader, want the follower to lead without a limits pause: %+v", follower.Nodes())
		}
	})
}
