package quorum_test

import (
	"context"
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// Each test here is an order of events that would break a guarantee without one rule of the protocol, as make mutate
// verifies. A scenario (scenario_test.go) has the nodes a, b and c, in virtual time.
//
//   - A manual server campaigns only in elect, which takes the next term.
//   - seedOldValue commits x=old and a TTL of 30 s.
//   - hold delays one kind of message until deliverHeld. "vote" asks for a vote, and "check" confirms the vote.
//     "put" and "end" make up a reload, which replaces a node's whole state.
//   - Forget empties a node, including its vote. A node is "intact" if it has lost nothing. An election without a
//     quorum of such nodes is a cold start, which pauses grants for the longest TTL. The entry ttl(d) sets that TTL.
//   - expectNextLeaderHas elects a new server on the given nodes, and checks its value of x.
//   - A comment such as "on a and c" names the nodes that get a batch.

// If votes were not confirmed, the second server would lead with what a and b had when they voted, and lose x=new.
func TestAVoteForgottenBeforeItsConfirmationDoesNotCount(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		first, second := s.startManualServer("first"), s.startManualServer("second")

		// Node a votes for the second server in a later term, and forgets that.
		first.hold("vote", all...)
		first.elect()
		second.hold("vote", b, c)
		second.elect()
		s.nodes[a].Forget()

		// So the first server still wins the earlier term.
		first.deliverHeld("vote", a, b, c)
		first.hold("write", b)
		first.mustCommit(quorum.Entry{"x", "new"}) // on a and c

		// With the vote of b, the second server seems to have a quorum.
		second.deliverHeld("vote", b)
		if second.isLeading() {
			s.Error("the second server leads with a vote that was forgotten")
		}
		second.deliverHeld("vote", c)
		s.expectNextLeaderHas("new", all...)
	})
}

// If the first server reloaded node c, it would have a quorum again with a and c, beside the second server.
func TestALeaderThatWasReplacedCannotFillAnEmptiedNode(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		first, second := s.startManualServer("first"), s.startManualServer("second")
		first.hold("vote", c)
		first.elect() // with a and b
		second.disconnect(a)
		second.elect()
		second.mustCommit(quorum.Entry{"x", "new"}) // on b and c

		// Node c forgets its vote for the second server, and so accepts the late request of the first.
		s.nodes[c].Forget()
		first.deliverHeld("vote", c)
		committed := first.write(quorum.Entry{"x", "other"})
		if *committed {
			s.Error("two leaders commit")
		}
		s.expectNextLeaderHas("new", a, b)
	})
}

func TestAWriteThatComesAfterAnotherVoteIsRefused(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		first, second := s.startManualServer("first"), s.startManualServer("second")
		first.elect()
		first.hold("write", all...)
		written := first.write(quorum.Entry{"x", "new"})

		// The nodes vote for the second server before that batch arrives.
		second.hold("write", all...)
		second.elect()
		first.deliverHeld("write", all...)

		if *written {
			s.Error("a batch was committed that the next leader does not have")
		}
		second.deliverHeld("write", all...)
		if !second.isLeading() {
			s.Error("the second server does not lead, want it to")
		}
	})
}

func TestALateWriteOfADeadConnectionIsRefused(t *testing.T) {
	runScenario(t, func(s *scenario) {
		p := s.startManualServer("leader")
		p.elect()
		p.hold("write", a)
		p.write(quorum.Entry{"x", "late"})
		time.Sleep(3 * time.Second) // The connection times out, with the write still on its way.
		late := p.gates[a].stopHolding("write")
		p.elect()
		p.write(quorum.Entry{"x", "new"})

		close(late.deliver)
		synctest.Wait()

		if x := s.nodes[a].State()["x"]; x != "new" {
			s.Errorf("x=%q on the node that got the late write, want new", x)
		}
	})
}

func TestAnInterruptedReloadLeavesNothing(t *testing.T) {
	// Each interrupt comes while the leader's message for one step of the reload of node c is held.
	tests := []struct {
		name            string
		interrupt       func(s *scenario, leader *scriptedServer, step string)
		reloadedByOther bool
	}{
		{name: "connection lost", interrupt: func(_ *scenario, leader *scriptedServer, _ string) {
			leader.disconnect(c)
			leader.reconnect(c)
		}},
		{name: "emptied", interrupt: func(s *scenario, leader *scriptedServer, step string) {
			s.nodes[c].Forget()
			leader.deliverHeld(step, c)
			s.awaitReconnects()
		}},
		{name: "restarted", interrupt: func(s *scenario, leader *scriptedServer, step string) {
			s.nodes[c].Restart(s.nodes[c].Snapshot())
			leader.deliverHeld(step, c)
			s.awaitReconnects()
		}},
		{name: "leader dies", interrupt: func(_ *scenario, leader *scriptedServer, _ string) {
			leader.crash()
		}},
		{name: "replaced meanwhile", interrupt: func(s *scenario, leader *scriptedServer, step string) {
			s.startManualServer("other").elect()
			leader.deliverHeld(step, c)
		}, reloadedByOther: true},
	}
	for _, step := range []string{"put", "end"} {
		for _, test := range tests {
			t.Run(step+" "+test.name, func(t *testing.T) {
				runScenario(t, func(s *scenario) {
					s.seedOldValue()
					s.nodes[c].Forget()
					leader := s.startManualServer("leader")
					leader.hold(step, c)
					leader.electWithFirstVoter(c)
					var large []quorum.Entry
					for i := range 2 * quorum.MergeMax { // That is too much for a single "put".
						large = append(large, quorum.Entry{fmt.Sprint(i), "value"})
					}
					leader.mustCommit(large...)

					test.interrupt(s, leader, step)

					if !test.reloadedByOther && record(s.T, s.nodes[c]).Intact {
						s.Error("the node is intact after half a reload")
					}

					// The next leader's reload must not mix with what is left of the interrupted reload.
					next := s.startManualServer("next")
					next.electWithFirstVoter(c)
					next.write(quorum.Entry{"x", "new"})
					got, want := s.nodes[c].State(), s.nodes[a].State()
					if !maps.Equal(got, want) || len(got) < len(large) {
						s.Errorf("node c has %d entries, want the %d of node a, and %d at least",
							len(got), len(want), len(large))
					}
				})
			})
		}
	}
}

func TestTwoServersAtAFirstStart(t *testing.T) {
	runScenario(t, func(s *scenario) {
		first, second := s.openServer("first", quorum.OpenByHand), s.startManualServer("second")
		first.elect() // Its cold start now waits a second for reports.
		second.elect()
		second.mustCommit(quorum.Entry{"x", "new"})
		time.Sleep(2 * time.Second)
		if first.isLeading() {
			s.Error("both lead")
		}
		s.expectNextLeaderHas("new", all...)
	})
}

// Only node b still has x=new. A leader that was elected by a and c would lose that committed batch.
func TestAColdStartNeedsAllNodes(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		p := s.startManualServer("leader")
		p.hold("write", c)
		p.elect()
		p.mustCommit(quorum.Entry{"x", "new"}) // on a and b
		p.crash()
		s.nodes[a].Forget()
		fresh := s.startManualServer("fresh")
		fresh.disconnect(b)
		fresh.elect()
		if fresh.isLeading() {
			s.Error("it leads without the intact node")
		}
		s.expectNextLeaderHas("new", all...)
	})
}

// Node b is away during the loser's election. If the request for its vote stayed queued, b would later refuse that old
// term, which ends the connection. In that way, two candidates could keep each other from winning for ever.
func TestANodeThatWasAwayIsNotAskedForAnElectionThatIsOver(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		p := s.startManualServer("loser")
		p.disconnect(b, c)
		s.awaitReconnects()
		p.elect()
		s.startManualServer("winner").elect()

		p.reconnect(b)

		if n := p.Nodes()[b]; n.State == "down" {
			s.Errorf("the connection broke again: %+v", n)
		}
	})
}

// The operator recovers without node a. That node has the same last batch as the others, but they have lost the key x.
// If it only got the later batches, its state would differ for good.
func TestANodeThatWasGivenUpIsReloadedWhenItReturns(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		s.nodes[b].DeleteKey("x")
		s.nodes[c].DeleteKey("x")
		p := s.startManualServer("leader")
		p.disconnect(a)
		done := make(chan error)
		go func() { done <- p.Recover(s.Context(), []string{"a"}) }()
		synctest.Wait()
		p.elect()
		if err := <-done; err != nil || !p.isLeading() {
			s.Fatalf("not recovered: %v", err)
		}

		p.reconnect(a)
		p.elect()
		p.write()

		if !maps.Equal(s.nodes[a].State(), s.nodes[b].State()) {
			s.Errorf("a has %v, b has %v", s.nodes[a].State(), s.nodes[b].State())
		}
	})
}

// Nodes b and c are emptied, and a fresh server recovers without node a. It has seen no earlier term, so only the
// nodes' clocks make its term larger than that of a. With a smaller term, the next leader would adopt the state of a.
func TestAColdStartOutranksTermsThatNobodyRemembers(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		s.nodes[b].Forget()
		s.nodes[c].Forget()
		time.Sleep(time.Minute)
		unreachable := func(context.Context, string, func() error) error { return errDisconnected }
		fresh := s.openServer("fresh", func(cfg quorum.Config) (*quorum.Server, error) {
			cfg.Nodes[a].(*quorumtest.Wire).Set(unreachable)
			return quorum.Open(cfg)
		})

		if err := fresh.Recover(s.Context(), []string{"a"}); err != nil {
			s.Fatalf("got %v, want a recovery without node a", err)
		}
		synctest.Wait()
		fresh.mustCommit(quorum.Entry{"x", "new"})

		term := fresh.lastLeadership.Term()
		if term <= s.term {
			s.Fatalf("got the term %d, want more than the term %d of node a", term, s.term)
		}
		s.term = term
		s.expectNextLeaderHas("new", a, b)
	})
}

// The old leader has committed x=new on nodes that are then emptied, so only its memory has that batch. The fresh
// server campaigns first, and must give way.
func TestALivingLeaderStopsAColdStart(t *testing.T) {
	for name, lost := range map[string][]int{"a quorum is emptied": {a, b}, "all are emptied": all} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.seedOldValue()
				old := s.openServer("old", quorum.Open)
				time.Sleep(5 * time.Second)
				old.hold("write", c)
				old.mustCommit(quorum.Entry{"x", "new"})

				for _, n := range lost {
					s.nodes[n].Forget()
				}
				fresh := s.openServer("fresh", quorum.OpenByHand)
				fresh.elect()
				time.Sleep(5 * time.Second)

				if fresh.isLeading() || !old.isLeading() {
					s.Errorf("fresh leads: %v, old leads: %v; want only old to lead",
						fresh.isLeading(), old.isLeading())
				}
				if pause := pauseOf(old.lastLeadership); pause < 20*time.Second { // Part of the 30 s has passed.
					s.Errorf("the pause is %v, want 20s or more", pause)
				}
				s.expectNextLeaderHas("new", all...)
			})
		})
	}
}

func TestADeletedKeyIsNoticed(t *testing.T) {
	// prepare returns a candidate that reaches a and b. Of those two, only a has the newest batch.
	prepare := func(s *scenario) *scriptedServer {
		s.seedOldValue()
		p := s.startManualServer("leader")
		p.elect()
		p.disconnect(b)
		p.mustCommit(quorum.Entry{"x", "new"})
		p.crash()
		next := s.startManualServer("next")
		next.disconnect(c)
		return next
	}
	t.Run("before a vote", func(t *testing.T) {
		runScenario(t, func(s *scenario) {
			next := prepare(s)
			s.nodes[a].DeleteKey("x")
			next.elect()
			if next.isLeading() {
				s.Error("it leads with the vote of a node that has lost a key")
			}
		})
	})
	for _, op := range []string{"check", "read"} {
		t.Run("before a "+op, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				next := prepare(s)
				next.hold(op, a)
				next.elect()
				s.nodes[a].DeleteKey("x")
				next.deliverHeld(op, a)
				if next.isLeading() {
					s.Error("it leads with the vote of a node that has lost a key")
				}
				next.reconnect(c) // Node c has the newest batch too.
				next.elect()
				if !next.isLeading() || next.lastLeadership.State()["x"] != "new" {
					s.Error("a batch was lost")
				}
			})
		})
	}
	t.Run("before a write", func(t *testing.T) {
		runScenario(t, func(s *scenario) {
			next := prepare(s)
			next.elect()
			s.nodes[a].DeleteKey("x")
			committed := next.write(quorum.Entry{"y", "new"})
			if *committed {
				s.Error("a batch is committed on a node that has forgotten")
			}
		})
	})
}

// This is figure 8 of the Raft paper. A batch of an old term can still be replaced when a quorum has it. So it counts
// as committed only once a batch of the present term has followed.
func TestAnOldBatchDoesNotCommitByItself(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		first, second := s.startManualServer("first"), s.startManualServer("second")

		// The first server gets a batch onto a alone. It is too large to share a write with a later batch.
		first.elect()
		first.hold("write", b, c)
		large := []quorum.Entry{{"x", "new"}}
		for i := range quorum.MergeMax - 1 {
			large = append(large, quorum.Entry{fmt.Sprint(i), "value"})
		}
		written := first.write(large...)

		// The second server gets a batch of a later term onto b alone.
		second.disconnect(a)
		second.hold("write", c)
		second.elect()
		second.crash()

		// The first server wins a third term with a and c. Node c gets the old batch, but not the first of that term.
		first.disconnect(b, c)
		first.reconnect(c)
		first.hold("write", c)
		first.elect()
		first.gates[c].held["write"].deliver <- struct{}{} // This lets exactly one write pass.
		synctest.Wait()
		if s.nodes[c].State()["x"] != "new" || !first.isLeading() {
			s.Fatal("the old batch is not on a quorum, or its leader has stepped down")
		}

		if *written {
			s.Error("the old batch is committed, though b has a newer one")
		}
		s.expectNextLeaderHas("old", b, c)
	})
}

func TestAKeyThatIsDeletedAndMadeAgainInOneWrite(t *testing.T) {
	runScenario(t, func(s *scenario) {
		p := s.startManualServer("leader")
		p.elect()
		p.write(quorum.Entry{"gone", "1"}, quorum.Entry{"back", "1"})

		// While a write to c is held, two more batches queue up. Its link merges those into one write.
		p.hold("write", c)
		p.write()
		p.write(quorum.Entry{"gone", "2"}, quorum.Entry{"back", ""})
		p.write(quorum.Entry{"gone", ""}, quorum.Entry{"back", "2"})
		p.deliverHeld("write", c)
		if state := s.nodes[c].State(); state["gone"] != "" || state["back"] != "2" {
			s.Errorf("node c has %v, want back=2 and no key gone", state)
		}
	})
}

// Nodes that have lost everything may vote twice in one term. The two leaders' batches then have the same terms and
// numbers, and differ only in their clocks. The former leader must read the nodes' state, and not go on from its own.
func TestAFormerLeaderDoesNotTakeAnothersBatchesForItsOwn(t *testing.T) {
	runScenario(t, func(s *scenario) {
		old := s.startManualServer("old")
		old.elect()
		time.Sleep(100 * time.Millisecond) // This makes the clocks in the two leaders' batches differ.
		old.write(quorum.Entry{"x", "old"})
		old.write(quorum.Entry{"y", "old"})

		// The nodes forget all, and give the same term to a fresh server.
		old.disconnect(all...)
		for _, n := range all {
			s.nodes[n].Forget()
		}
		s.term--
		fresh := s.startManualServer("fresh")
		fresh.elect()
		fresh.mustCommit(quorum.Entry{"x", "new"})
		fresh.crash()
		time.Sleep(5 * time.Second)

		old.reconnect(all...)
		old.elect() // This leadership only stores the pause for the batches that were lost.
		old.elect()
		if !old.isLeading() || old.lastLeadership.State()["x"] != "new" {
			s.Errorf("old leads: %v, with the state %v; want it to lead with x=new",
				old.isLeading(), old.lastLeadership.State())
		}
		s.expectNextLeaderHas("new", all...)
	})
}

// The nodes vote twice in one term. The former leader has written more batches in that term than its successor, so a
// cold start takes the former leader's state for the newest. The pause must still cover the successor's lease.
func TestAColdStartPausesForTheLeasesOfTheStateThatItReplaces(t *testing.T) {
	for _, test := range []struct {
		name        string
		oldSnapshot bool // oldSnapshot brings node a back with the former leader's state.
		oldDies     bool
	}{
		{name: "the former leader has the old state"},
		{name: "it and one node have it", oldSnapshot: true},
		{name: "only one node has it", oldSnapshot: true, oldDies: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				old := s.startManualServer("old")
				old.elect()
				// In virtual time, both leaders would otherwise write at the same nanosecond of their leaderships.
				time.Sleep(100 * time.Millisecond)
				for range 10 {
					old.write(ttl(30 * time.Second))
				}
				time.Sleep(time.Second) // It polls the nodes, and sees its own batches there.
				old.disconnect(all...)
				snapshot := s.nodes[a].Snapshot()

				// The nodes forget all, and give the same term to a fresh server, which grants a lease of an hour.
				for _, n := range all {
					s.nodes[n].Forget()
				}
				s.term--
				fresh := s.startManualServer("fresh")
				fresh.elect()
				fresh.mustCommit(ttl(time.Hour))
				fresh.crash()

				// All nodes restart, so the next election is a cold start.
				for _, n := range all {
					s.nodes[n].Restart(s.nodes[n].Snapshot())
				}
				if test.oldSnapshot {
					s.nodes[a].Restart(snapshot)
				}
				time.Sleep(5 * time.Second)
				next := old
				if test.oldDies {
					old.crash()
					next = s.startManualServer("next")
				}
				next.reconnect(all...)
				next.elect()
				if !next.isLeading() {
					s.Fatal("nobody leads")
				}
				if left := pauseOf(next.lastLeadership); left < 59*time.Minute {
					s.Errorf("the pause is %v, want 1h", left)
				}
			})
		})
	}
}

// The nodes roll back to a snapshot with a lease of an hour. The leader knows that only leases of 30 s were left.
func TestALeaderDoesNotPauseForALeaseInASnapshotThatItSawEnd(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startManualServer("leader")
		leader.elect()
		leader.write(ttl(time.Hour))
		snapshot := s.nodes[a].Snapshot()
		leader.write(ttl(30 * time.Second))
		time.Sleep(time.Second)
		for _, n := range all {
			s.nodes[n].Restart(snapshot)
		}
		time.Sleep(time.Second)
		leader.elect()
		if !leader.isLeading() {
			s.Fatal("nobody leads")
		}
		if left := pauseOf(leader.lastLeadership); left < 29*time.Second || left > 30*time.Second {
			s.Errorf("the pause is %v, want 30s", left)
		}
	})
}

// Node a has more batches than node b, but only b has the committed batch of the later term.
func TestALaterTermBeatsALongerHistory(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		first, second := s.startManualServer("first"), s.startManualServer("second")
		first.elect()
		first.disconnect(b, c)
		for range 10 {
			first.write(quorum.Entry{"x", "uncommitted"}) // on a
		}
		first.crash()
		second.disconnect(a)
		second.elect()
		second.mustCommit(quorum.Entry{"x", "new"})
		s.expectNextLeaderHas("new", a, b)
	})
}

// The batch x=new is written after the state was copied for node c. So the end of that reload must not count for it.
func TestAReloadAcknowledgesOnlyWhatItCopied(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.seedOldValue()
		s.nodes[c].Forget()
		p := s.startManualServer("first")
		p.hold("end", c)
		p.electWithFirstVoter(c)
		p.hold("write", b, c)
		committed := p.write(quorum.Entry{"x", "new"}) // on a
		p.deliverHeld("end", c)
		if *committed {
			s.Error("a batch is committed that only one node has")
		}
	})
}
