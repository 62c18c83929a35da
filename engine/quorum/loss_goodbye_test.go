package quorum_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// These tests are about servers that stop, start or have a stale DNS address at about the time of a loss of data.
// Grants then pause, unless the last leader has the state in memory and the other servers that it knows vouch that
// nobody else has led. A follower that stops cleanly vouches in advance, with a goodbye. The shared helpers are:
//
//   - runScenario gives a test the nodes a, b and c, in virtual time. wipe restarts nodes without their data.
//   - ttl(d) is an entry that stands for a lease of d. seedOldValue stores a lease of 30 s.
//   - startLeaderAndFollower uses only node a, and grants a lease of an hour. Its result failOver has the node lose
//     that lease. moveTo points a server's address to another node. A manual server never campaigns by itself.
//   - hold delays a server's calls of one kind, such as "record" (a poll) or "check" (the confirmation of a vote).
//   - The expect methods wait some seconds, and then check the pause of the only leader.

// retireAndStop has a follower say goodbye, as changed by alter, and stop. The leader then lists no followers.
func (p *scriptedServer) retireAndStop(leader *scriptedServer, alter ...func(*quorum.Goodbye)) {
	p.s.Helper()
	goodbye := p.Retire()
	if goodbye == nil {
		p.s.Fatalf("%s says no goodbye, want one", p.name)
	}
	for _, change := range alter {
		change(goodbye)
	}
	leader.lastLeadership.Dismiss(*goodbye)
	synctest.Wait()
	p.crash()
	leader.listFollowers()
}

func TestAFollowerThatSaidGoodbyeNeedNotVouch(t *testing.T) {
	t.Run("one node", func(t *testing.T) {
		runScenario(t, func(s *scenario) {
			leader, follower, failOver := s.startLeaderAndFollower()
			follower.retireAndStop(leader.scriptedServer)
			failOver()
			s.expectSkippedPause(leader.scriptedServer)
		})
	})
	t.Run("three nodes, and it led before the leader took over", func(t *testing.T) {
		runScenario(t, func(s *scenario) {
			former, leader := s.startServer("former"), s.startServer("leader")
			former.disconnect(all...)
			time.Sleep(5 * time.Second)
			leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
			leader.listFollowers("former")
			former.reconnect(all...)
			time.Sleep(time.Second)
			former.retireAndStop(leader)
			s.wipe(all...)
			s.expectSkippedPause(leader)
		})
	})
}

// In each case, the goodbye does not rule out that another server has led. So the loss must cause a pause.
func TestAGoodbyeDoesNotCountWithoutEveryCondition(t *testing.T) {
	for name, stop := range map[string]func(leader, follower oneNodeServer){
		"no commit follows": func(leader, follower oneNodeServer) {
			leader.hold("write", a)
			follower.retireAndStop(leader.scriptedServer)
		},
		"it was meant for another leader": func(leader, follower oneNodeServer) {
			follower.retireAndStop(leader.scriptedServer, func(g *quorum.Goodbye) { g.Leader = "other" })
		},
		"the follower saw a newer term": func(leader, follower oneNodeServer) {
			follower.retireAndStop(leader.scriptedServer, func(g *quorum.Goodbye) { g.Newest++ })
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower, failOver := s.startLeaderAndFollower()
				stop(leader, follower)
				failOver()
				leader.reconnect(a)
				s.expectPauseAfterLoss(time.Hour)
			})
		})
	}
}

// The follower has granted a lease on a copy of the node. If its goodbye counted, the leader would skip the pause.
func TestAFollowerThatLedOnAnotherPrimaryMustStillVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower := s.splitAcrossTwoPrimaries()
		follower.moveTo(a)
		time.Sleep(3 * time.Second)
		follower.retireAndStop(leader.scriptedServer)
		s.wipe(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

func TestAServerThatSaidGoodbyeNeverLeads(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, _ := s.startLeaderAndFollower()
		follower.Retire()
		leader.crash()
		time.Sleep(10 * time.Second)
		if follower.isLeading() {
			s.Error("the follower leads after its goodbye, want no leader")
		}
	})
}

func TestNeitherALeaderNorACandidateSaysGoodbye(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, _ := s.startLeaderAndFollower()
		if got := leader.Retire(); got != nil {
			s.Errorf("the leader says %+v, want no goodbye", got)
		}
		follower.hold("check", a)
		leader.crash()
		for record(s.T, s.nodes[a]).VotedFor.ServerID != "follower" {
			time.Sleep(10 * time.Millisecond)
		}
		if got := follower.Retire(); got != nil {
			s.Errorf("the candidate says %+v, want no goodbye", got)
		}
	})
}

// A follower leaves every 25 s, so the last minute has three goodbyes. Keeping all ten would leak memory.
func TestALeaderKeepsGoodbyesForAMinute(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		for i := range 10 {
			id := fmt.Sprint("follower", i)
			leader.listFollowers(id)
			leader.lastLeadership.Dismiss(quorum.Goodbye{ID: id, Leader: "leader"})
			leader.listFollowers()
			time.Sleep(25 * time.Second)
		}
		if got := leader.KnownServersKept(); got != 3 {
			s.Errorf("the leader keeps %d servers in mind, want the last 3", got)
		}
	})
}

// moveAddress makes node b the primary, with a copy of a. The given servers find b at once. Node a stays writable, but
// a deleted key makes it count as having lost data.
func (s *scenario) moveAddress(servers ...oneNodeServer) {
	s.nodes[b].Restart(s.nodes[a].Snapshot())
	s.nodes[a].DeleteKey(quorum.KeySecret)
	for _, p := range servers {
		p.moveTo(b)
	}
}

// For up to a minute, DNS leads a new server to the old primary, which the others have marked as left. If the server
// were elected there, its old state would have the newest term, and would later replace the leader's.
func TestANewServerWithAStaleAddressDoesNotReplaceTheLeadersState(t *testing.T) {
	for _, stale := range []time.Duration{9 * time.Second, 59 * time.Second} {
		t.Run(stale.String(), func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower, _ := s.startLeaderAndFollower()
				s.moveAddress(leader, follower)
				s.expectSkippedPause(leader.scriptedServer)
				leader.write(quorum.Entry{"x", "newer"})
				fresh := s.startOnOneNode("fresh")
				fresh.address.left.Store(s.nodes[a])
				time.Sleep(stale - 3*time.Second) // startOnOneNode has taken 3 s.
				if fresh.isLeading() {
					s.Error("the new server leads on the old primary, want it to wait")
				}
				fresh.moveTo(b)
				if got := s.expectPause(0); got != leader.scriptedServer || s.nodes[b].State()["x"] != "newer" {
					s.Errorf("%s leads with x=%s, want the leader with x=newer", got.name, s.nodes[b].State()["x"])
				}
			})
		})
	}
}

// The node loses data, and all servers stay on it. A cold start takes 1 s. Before that, a follower waits 5 s for the
// last leader, or 60 s for DNS if the node is marked as an old primary ("left"). Record.Intact is true again once a
// leader has stored its state on the node.
func TestOnlyAPrimaryThatWasLeftDelaysTheElectionByAMinute(t *testing.T) {
	for name, test := range map[string]struct {
		left, leaderDies bool
		want             time.Duration
	}{
		"it was found outdated":       {leaderDies: true, want: 6 * time.Second},
		"it was left":                 {left: true, leaderDies: true, want: 61 * time.Second},
		"the last leader is still on": {left: true, want: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower, _ := s.startLeaderAndFollower()
				if test.left {
					leader.address.left.Store(s.nodes[a])
					follower.address.left.Store(s.nodes[a])
				}
				if test.leaderDies {
					leader.crash()
				}
				s.moveAddress() // No server finds node b.
				began := time.Now()
				for !record(s.T, s.nodes[a]).Intact && time.Since(began) < 2*time.Minute {
					time.Sleep(250 * time.Millisecond)
				}
				if got := time.Since(began); got < test.want || got > test.want+time.Second {
					s.Errorf("got a leader after %v, want it after %v", got, test.want)
				}
			})
		})
	}
}

// exchangeEvents reconnects a server. It and the leader then exchange their recovery events.
// If a loss has had no pause, the leader begins a new leadership with one.
func (p *scriptedServer) exchangeEvents(leader *scriptedServer) {
	p.reconnect(all...)
	fromServer := p.MergeRecoveryEvents(nil)
	fromLeader := leader.MergeRecoveryEvents(fromServer)
	p.MergeRecoveryEvents(fromLeader)
}

// expectNoNewPause ends the pause as an operator would, and checks that the returning server causes no further pause.
func (s *scenario) expectNoNewPause(returning *scriptedServer) {
	s.Helper()
	leader := s.onlyLeader()
	leader.lastLeadership.EndRecoveryPause()
	leader.write(quorum.Entry{Key: quorum.KeyIncomplete}) // This deletes the mark of the loss, as the engine does.
	returning.exchangeEvents(leader)
	state := s.expectPause(0).lastLeadership.State()
	if !leader.isLeading() || s.nodes[a].State()[quorum.KeyIncomplete] != "" {
		s.Errorf("got a new leadership with %v, want the budgets to stay as they are", state)
	}
}

// missLoss has the nodes lose a lease of an hour while all who saw it are cut off.
func (s *scenario) missLoss() (leader, follower *scriptedServer) {
	leader, follower = s.startServer("leader"), s.startServer("follower")
	leader.write(ttl(time.Hour))
	s.awaitReconnects()
	leader.disconnect(all...)
	follower.disconnect(all...)
	s.wipe(all...)
	return leader, follower
}

// A new server takes the wiped nodes for a new cluster, and does not pause. The first server that comes back must
// cause the pause, and the second must not repeat it.
func TestALossThatPassedForAFirstStartCausesOnePause(t *testing.T) {
	for _, first := range []string{"leader", "follower"} {
		t.Run("the "+first+" comes back first", func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				early, late := s.missLoss()
				if first == "follower" {
					early, late = late, early
				}
				fresh := s.startServer("fresh")
				s.expectPause(0)
				early.exchangeEvents(fresh)
				s.expectPauseAfterLoss(time.Hour)
				s.expectNoNewPause(late)
			})
		})
	}
}

// The followers early and late saw a TTL of a minute, and only the leader knows of a lease of an hour. After the loss,
// early pauses for a minute. That covers what late saw, but the former leader's return must cause a pause of an hour.
func TestAServerThatMissedAColdStartPausesOnlyForALongerTTL(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, early, late := s.startServer("leader"), s.startServer("early"), s.startServer("late")
		leader.write(ttl(time.Minute))
		// The signing secret will survive, so only a drop in the batch number can show the loss. A minute of
		// heartbeats makes that number large.
		time.Sleep(time.Minute)
		early.disconnect(all...)
		late.disconnect(all...)
		leader.hold("record", c)
		s.awaitReconnects()
		leader.hold("write", c) // Otherwise c could get the lease, and show it to a second poll.
		leader.write(ttl(time.Hour))
		leader.deliverHeld("record", c) // The leader's last poll does not show the lease.
		leader.disconnect(all...)
		s.wipe(all...)
		early.reconnect(all...)
		s.expectPauseAfterLoss(time.Minute)
		s.expectNoNewPause(late)
		leader.exchangeEvents(early)
		s.expectPauseAfterLoss(time.Hour)
	})
}

// Twice, a new server takes wiped nodes for a new cluster, and only the witness knows better. The first pause must not
// count for the second loss. A new cluster takes its term from the clock, so terms that ran ahead go back.
func TestEachLossThatPassedForAFirstStartCausesItsOwnPause(t *testing.T) {
	for name, termsAhead := range map[string]int64{"terms follow the clock": 0, "the first terms ran ahead": 1000} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				s.term += termsAhead
				s.seedOldValue()
				witness := s.startManualServer("witness")
				for i := range 2 {
					witness.disconnect(all...)
					s.wipe(all...)
					fresh := s.startServer(fmt.Sprint("fresh", i))
					witness.exchangeEvents(fresh)
					s.expectPauseAfterLoss(30 * time.Second)
					witness.exchangeEvents(fresh)
					s.awaitReconnects()
					fresh.crash()
				}
			})
		})
	}
}

// A pause covers the losses up to its term. The witness knows of an old pause whose term is 1000 ahead of the
// cluster's. Going by terms alone, that pause would cover the loss that follows, and grants would go on at once.
func TestAPauseDoesNotCoverALaterLossInASmallerTerm(t *testing.T) {
	runScenario(t, func(s *scenario) {
		witness := s.startManualServer("witness")
		known := witness.MergeRecoveryEvents([]quorum.RecoveryEvent{{Term: s.term + 1000, Paid: time.Hour}})
		s.seedOldValue()
		s.awaitReconnects()
		witness.disconnect(all...)
		s.wipe(all...)
		fresh := s.startServer("fresh")
		witness.exchangeEvents(fresh)
		if got := s.expectPauseAfterLoss(30 * time.Second).lastLeadership.Term(); got <= known[0].Term {
			s.Errorf("got the term %d, want one above that of the pause, %d", got, known[0].Term)
		}
	})
}

func TestAServerThatMissedALossPausesWhenItIsElectedItself(t *testing.T) {
	runScenario(t, func(s *scenario) {
		_, follower := s.missLoss()
		fresh := s.startServer("fresh")
		fresh.Close()
		fresh.stopped = true
		follower.reconnect(all...)
		s.expectPauseAfterLoss(time.Hour)
	})
}

func TestAServerThatPausesForALossDoesNotWarnThatItMissedIt(t *testing.T) {
	runScenario(t, func(s *scenario) {
		var log warningCounter
		leader := s.startServer("leader")
		s.openServer("follower", quorum.Open, log.attach)
		leader.write(ttl(time.Hour))
		s.awaitReconnects()
		leader.crash()
		s.wipe(all...)
		s.expectPauseAfterLoss(time.Hour)
		if got := log.lossWarnings.Load(); got != 0 {
			s.Errorf("got %d warnings, want none", got)
		}
	})
}

// The operator has chosen a restore without a pause, and a move loses nothing. A returning server must accept both.
func TestAServerThatMissedARestoreOrAMoveCausesNoPause(t *testing.T) {
	for name, offline := range map[string]func(s *scenario) error{
		"a restore": func(s *scenario) error {
			s.wipe(all...)
			_, err := quorum.Restore(s.Context(), quorum.RestoreConfig{
				Nodes: s.wired(nil), Check: readable, Salvage: true,
				Wait: func(map[string]string) time.Duration { return 0 },
			})
			return err
		},
		"a move": func(s *scenario) error {
			return quorum.Move(s.Context(), quorum.MoveConfig{From: s.wired(nil), To: s.wired(nil)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				old := s.startServer("old")
				old.write(ttl(time.Hour))
				old.disconnect(all...)
				if err := offline(s); err != nil {
					s.Fatal(err)
				}
				s.startServer("next")
				s.expectNoNewPause(old)
			})
		})
	}
}

// The nodes lose a lease of an hour, and nobody reports it. A second loss causes a pause of a minute. The state is then
// incomplete and names no leader, as after a restore. But no operator chose that minute, so it does not cover the hour.
func TestOnlyThePauseOfARestoreCoversALongerTTL(t *testing.T) {
	for name, pauseForAMinute := range map[string]func(s *scenario, leader *scriptedServer){
		"a clean stop after a cold start": func(s *scenario, leader *scriptedServer) {
			s.restartNodes()
			s.expectPauseAfterLoss(time.Minute)
			leader.Close()
		},
		"a move after a loss": func(s *scenario, leader *scriptedServer) {
			leader.crash()
			s.restartNodes()
			if err := quorum.Move(s.Context(), quorum.MoveConfig{From: s.wired(nil), To: s.wired(nil)}); err != nil {
				s.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				returning, _ := s.missLoss()
				fresh := s.startServer("fresh")
				fresh.mustCommit(ttl(time.Minute))
				pauseForAMinute(s, fresh)
				next := s.startServer("next")

				returning.exchangeEvents(next)

				s.expectPauseAfterLoss(time.Hour)
			})
		})
	}
}
