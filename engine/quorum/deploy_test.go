package quorum_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// These tests are about replicas that stop, start or find the address late, at about the time of a loss of data.

// leaves has a follower say goodbye and stop. The leader then lists no followers.
func (p *player) leaves(leader *player, alter ...func(*quorum.Goodbye)) {
	p.s.Helper()
	goodbye := p.Retire()
	if goodbye == nil {
		p.s.Fatalf("%s says no goodbye, want one", p.name)
	}
	for _, change := range alter {
		change(goodbye)
	}
	leader.last.Dismiss(*goodbye)
	synctest.Wait()
	p.dies()
	leader.lists()
}

func TestAFollowerThatSaidGoodbyeNeedNotVouch(t *testing.T) {
	t.Run("one node", func(t *testing.T) {
		play(t, func(s *stage) {
			leader, follower, failOver := s.pair()
			follower.leaves(leader.player)
			failOver()
			s.expectSkip(leader.player)
		})
	})
	t.Run("three nodes, and it led before the leader took over", func(t *testing.T) {
		play(t, func(s *stage) {
			former, leader := s.live("former"), s.live("leader")
			former.cut(all...)
			time.Sleep(5 * time.Second)
			leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
			leader.lists("former")
			former.mend(all...)
			time.Sleep(time.Second)
			former.leaves(leader)
			s.wipe(all...)
			s.expectSkip(leader)
		})
	})
}

func TestAGoodbyeDoesNotCountWithoutEveryCondition(t *testing.T) {
	for name, stop := range map[string]func(leader, follower server){
		"no commit follows": func(leader, follower server) {
			leader.hold("write", a)
			follower.leaves(leader.player)
		},
		"it was meant for another leader": func(leader, follower server) {
			follower.leaves(leader.player, func(g *quorum.Goodbye) { g.Leader = "other" })
		},
		"the follower saw a newer term": func(leader, follower server) {
			follower.leaves(leader.player, func(g *quorum.Goodbye) { g.Newest++ })
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				leader, follower, failOver := s.pair()
				stop(leader, follower)
				failOver()
				leader.mend(a)
				s.expectLoss(time.Hour)
			})
		})
	}
}

func TestAFollowerThatLedOnAnotherPrimaryStaysAPeer(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower := s.twoPrimaries()
		follower.moveTo(a)
		time.Sleep(3 * time.Second)
		follower.leaves(leader.player)
		s.wipe(a)
		s.expectLoss(time.Hour)
	})
}

func TestAReplicaThatSaidGoodbyeNeverLeads(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, _ := s.pair()
		follower.Retire()
		leader.dies()
		time.Sleep(10 * time.Second)
		if follower.leads() {
			s.Error("the follower leads after its goodbye, want no leader")
		}
	})
}

func TestNeitherALeaderNorACandidateSaysGoodbye(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, _ := s.pair()
		if got := leader.Retire(); got != nil {
			s.Errorf("the leader says %+v, want no goodbye", got)
		}
		follower.hold("check", a)
		leader.dies()
		for record(s.T, s.nodes[a]).Promised.Replica != "follower" {
			time.Sleep(10 * time.Millisecond)
		}
		if got := follower.Retire(); got != nil {
			s.Errorf("the candidate says %+v, want no goodbye", got)
		}
	})
}

func TestALeaderKeepsGoodbyesForAMinute(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.serve("leader")
		for i := range 10 {
			id := fmt.Sprint("follower", i)
			leader.lists(id)
			leader.last.Dismiss(quorum.Goodbye{ID: id, Leader: "leader"})
			leader.lists()
			time.Sleep(25 * time.Second)
		}
		if got := leader.PeersKept(); got != 3 {
			s.Errorf("the leader keeps %d replicas in mind, want the last 3", got)
		}
	})
}

// moveAddress has node b take over from a, which stays writable but is put out. These replicas find b at once.
func (s *stage) moveAddress(servers ...server) {
	s.nodes[b].Restart(s.nodes[a].Snapshot())
	s.nodes[a].DeleteKey(quorum.KeySecret)
	for _, p := range servers {
		p.moveTo(b)
	}
}

func TestANewReplicaWithAStaleAddressDoesNotReplaceTheLeadersState(t *testing.T) {
	for _, stale := range []time.Duration{9 * time.Second, 59 * time.Second} {
		t.Run(stale.String(), func(t *testing.T) {
			play(t, func(s *stage) {
				leader, follower, _ := s.pair()
				s.moveAddress(leader, follower)
				s.expectSkip(leader.player)
				leader.write(quorum.Entry{"x", "newer"})
				fresh := s.serve("fresh")
				fresh.address.left.Store(s.nodes[a])
				time.Sleep(stale - 3*time.Second)
				if fresh.leads() {
					s.Error("the new replica leads on the old primary, want it to wait")
				}
				fresh.moveTo(b)
				if got := s.expectPause(0); got != leader.player || s.nodes[b].State()["x"] != "newer" {
					s.Errorf("%s leads with x=%s, want the leader with x=newer", got.name, s.nodes[b].State()["x"])
				}
			})
		})
	}
}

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
			play(t, func(s *stage) {
				leader, follower, _ := s.pair()
				if test.left {
					leader.address.left.Store(s.nodes[a])
					follower.address.left.Store(s.nodes[a])
				}
				if test.leaderDies {
					leader.dies()
				}
				s.moveAddress()
				began := time.Now()
				for !record(s.T, s.nodes[a]).Remembers && time.Since(began) < 2*time.Minute {
					time.Sleep(250 * time.Millisecond)
				}
				if got := time.Since(began); got < test.want || got > test.want+time.Second {
					s.Errorf("got a leader after %v, want it after %v", got, test.want)
				}
			})
		})
	}
}

// exchange has a follower and the leader tell each other of the losses and pauses that they know. With a new pause, the
// leader's reign ends.
func (p *player) exchange(leader *player) {
	p.mend(all...)
	p.MergeSkips(leader.MergeSkips(p.MergeSkips(nil)))
}

// expectNoNewPause has the operator end the pause, and then the replica come back.
func (s *stage) expectNoNewPause(returning *player) {
	s.Helper()
	leader := s.onlyLeader()
	leader.last.EndRest()
	leader.write(quorum.Entry{Key: quorum.KeyIncomplete})
	returning.exchange(leader)
	if state := s.expectPause(0).last.State(); !leader.leads() || s.nodes[a].State()[quorum.KeyIncomplete] != "" {
		s.Errorf("got a new reign with %v, want the budgets to stay as they are", state)
	}
}

// missLoss has the nodes lose a lease of an hour while all who saw it are cut off.
func (s *stage) missLoss() (leader, follower *player) {
	leader, follower = s.live("leader"), s.live("follower")
	leader.write(ttl(time.Hour))
	s.reconnect()
	leader.cut(all...)
	follower.cut(all...)
	s.wipe(all...)
	return leader, follower
}

func TestALossThatPassedForAFirstStartCausesOnePause(t *testing.T) {
	for _, first := range []string{"leader", "follower"} {
		t.Run("the "+first+" comes back first", func(t *testing.T) {
			play(t, func(s *stage) {
				early, late := s.missLoss()
				if first == "follower" {
					early, late = late, early
				}
				fresh := s.live("fresh")
				s.expectPause(0)
				early.exchange(fresh)
				s.expectLoss(time.Hour)
				s.expectNoNewPause(late)
			})
		})
	}
}

func TestAReplicaThatMissedAColdStartPausesOnlyForALongerTTL(t *testing.T) {
	play(t, func(s *stage) {
		leader, early, late := s.live("leader"), s.live("early"), s.live("late")
		leader.write(ttl(time.Minute))
		time.Sleep(time.Minute) // The secret survives, so the loss shows only by the smaller number of batches.
		early.cut(all...)
		late.cut(all...)
		leader.hold("record", c)
		s.reconnect()
		leader.write(ttl(time.Hour))
		leader.let("record", c) // The leader's last poll does not show the lease.
		leader.cut(all...)
		s.wipe(all...)
		early.mend(all...)
		s.expectLoss(time.Minute)
		s.expectNoNewPause(late)
		leader.exchange(early)
		s.expectLoss(time.Hour)
	})
}

func TestEachLossThatPassedForAFirstStartCausesItsOwnPause(t *testing.T) {
	for name, termsAhead := range map[string]int64{"terms follow the clock": 0, "the first terms ran ahead": 1000} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				s.term += termsAhead
				s.before()
				witness := s.enter("witness")
				for i := range 2 {
					witness.cut(all...)
					s.wipe(all...)
					fresh := s.live(fmt.Sprint("fresh", i))
					witness.exchange(fresh)
					s.expectLoss(30 * time.Second)
					witness.exchange(fresh)
					s.reconnect()
					fresh.dies()
				}
			})
		})
	}
}

// The pause that the witness knows of has a larger term than all that come after it.
func TestAPauseDoesNotPayForALaterLossInASmallerTerm(t *testing.T) {
	play(t, func(s *stage) {
		witness := s.enter("witness")
		known := witness.MergeSkips([]quorum.Skip{{Term: s.term + 1000, Paid: time.Hour}})
		s.before()
		s.reconnect()
		witness.cut(all...)
		s.wipe(all...)
		fresh := s.live("fresh")
		witness.exchange(fresh)
		if got := s.expectLoss(30 * time.Second).last.Term(); got <= known[0].Term {
			s.Errorf("got the term %d, want one above that of the pause, %d", got, known[0].Term)
		}
	})
}

func TestAReplicaThatMissedALossPausesWhenItIsElectedItself(t *testing.T) {
	play(t, func(s *stage) {
		_, follower := s.missLoss()
		fresh := s.live("fresh")
		fresh.Close()
		fresh.dead = true
		follower.mend(all...)
		s.expectLoss(time.Hour)
	})
}

func TestAReplicaThatPausesForALossDoesNotWarnThatItMissedIt(t *testing.T) {
	play(t, func(s *stage) {
		var log logbook
		leader := s.live("leader")
		s.join("follower", quorum.Open, log.attach)
		leader.write(ttl(time.Hour))
		s.reconnect()
		leader.dies()
		s.wipe(all...)
		s.expectLoss(time.Hour)
		if got := log.lossWarnings.Load(); got != 0 {
			s.Errorf("got %d warnings, want none", got)
		}
	})
}

func TestAReplicaThatMissedARestoreOrAMoveCausesNoPause(t *testing.T) {
	for name, offline := range map[string]func(s *stage) error{
		"a restore": func(s *stage) error {
			s.wipe(all...)
			_, err := quorum.Restore(s.Context(), quorum.RestoreConfig{
				Nodes: s.wired(nil), Check: readable, Salvage: true,
				Wait: func(map[string]string) time.Duration { return 0 },
			})
			return err
		},
		"a move": func(s *stage) error {
			return quorum.Move(s.Context(), quorum.MoveConfig{From: s.wired(nil), To: s.wired(nil)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				old := s.live("old")
				old.write(ttl(time.Hour))
				old.cut(all...)
				if err := offline(s); err != nil {
					s.Fatal(err)
				}
				s.live("next")
				s.expectNoNewPause(old)
			})
		})
	}
}
