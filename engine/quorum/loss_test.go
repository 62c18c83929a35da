package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// These tests are about the pause after most nodes have lost data.

const week = semaphore.TTLMaxMax

// ttl is the entry with which a leader says that its longest lease lasts d.
func ttl(d time.Duration) quorum.Entry {
	return quorum.Entry{Key: quorum.KeyLongest, Value: fmt.Sprint(d.Milliseconds())}
}

// pauseOf returns how much of a reign's pause is left.
func pauseOf(reign *quorum.Reign) time.Duration { return max(0, reign.RestsUntil()-reign.Clock()) }

// live starts a replica that holds elections by itself, and gives it the time to lead or to see the leader.
func (s *stage) live(name string) *player {
	p := s.join(name, quorum.Open)
	time.Sleep(3 * time.Second)
	return p
}

// wipe restarts the nodes without their data.
func (s *stage) wipe(nodes ...int) {
	for _, n := range nodes {
		s.nodes[n].Restart(quorum.Snapshot{})
	}
}

// expectPause waits some seconds, and returns the only leader. What is left of its pause must be want, less those seconds.
func (s *stage) expectPause(want time.Duration) *player {
	s.Helper()
	const settle = 6 * time.Second
	time.Sleep(settle)
	leader := s.onlyLeader()
	if left := pauseOf(leader.last); left > want || left < want-settle {
		s.Errorf("%s pauses for %v, want %v", leader.name, left, want)
	}
	return leader
}

func (s *stage) onlyLeader() *player {
	s.Helper()
	var leaders []*player
	for _, p := range s.players {
		if !p.dead && p.leads() {
			leaders = append(leaders, p)
		}
	}
	if len(leaders) != 1 {
		s.Fatalf("%d replicas lead, want 1", len(leaders))
	}
	return leaders[0]
}

// The leader and the nodes restart together, as in a reboot. Only the follower has seen the lease.
func TestWhoeverWinsPausesForWhatAFollowerSaw(t *testing.T) {
	for name, open := range map[string]func(quorum.Config) (*quorum.Replica, error){"campaigns": quorum.Open, "never campaigns": quorum.OpenByHand} {
		for late := time.Duration(0); late < 800*time.Millisecond; late += 100 * time.Millisecond {
			t.Run(fmt.Sprintf("it %s and is %v late", name, late), func(t *testing.T) {
				play(t, func(s *stage) {
					leader := s.live("leader")
					follower := s.join("follower", open)
					leader.write(ttl(time.Hour))
					time.Sleep(time.Second)
					leader.dies()
					follower.cut(all...)
					s.wipe(all...)
					s.join("restarted", quorum.Open)
					time.Sleep(late)
					follower.mend(a, b)
					if s.expectPause(time.Hour).last.State()[quorum.KeyIncomplete] == "" {
						s.Error("the state is not marked as incomplete")
					}
				})
			})
		}
	}
}

func TestAReportCountsUntilTheEndOfTheSecond(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		follower := s.enter("follower")
		follower.hold("report", all...)
		s.wipe(all...)
		s.reconnect()
		s.reconnect()
		fresh := s.join("fresh", quorum.OpenByHand)
		time.Sleep(100 * time.Millisecond) // Its last regular poll comes 100 ms before the end.
		fresh.elect()
		time.Sleep(999 * time.Millisecond)
		follower.let("report", a)
		s.expectPause(30 * time.Second)
	})
}

// The candidate polls on while it waits for the last confirmation, and sees the only node with a report lose its data again.
func TestAReportThatWasReadCountsThoughItsNodeForgetsIt(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		follower := s.enter("follower")
		leader.cut(b) // It remembers, but not the lease.
		leader.write(ttl(time.Hour))
		s.reconnect()
		leader.dies()
		follower.cut(c)
		s.wipe(a, c)
		s.reconnect()
		fresh := s.join("fresh", quorum.OpenByHand)
		fresh.hold("check", c)
		fresh.elect()
		time.Sleep(1100 * time.Millisecond)
		follower.dies()
		s.nodes[a].Forget()
		s.reconnect()
		fresh.let("check", c)
		s.expectPause(time.Hour)
	})
}

func TestAFollowerDoesNotReportATTLThatIsNoLongerInUse(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		leader.write(ttl(time.Hour))
		s.live("follower")
		leader.write(ttl(time.Minute))
		time.Sleep(2 * time.Second)
		leader.dies()
		s.wipe(all...)
		s.expectPause(time.Minute)
	})
}

func TestAReportOutlivesItsReplicaAndPreventsASeed(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		follower := s.enter("follower") // It sees a state without any lease, in which budgets may have been spent.
		leader.dies()
		s.wipe(all...)
		time.Sleep(time.Second)
		follower.dies()
		s.join("restarted", quorum.Open, func(cfg *quorum.Config) {
			cfg.Seed = func(context.Context) (map[string]string, error) { return nil, errors.New("it seeds") }
		})
		if s.expectPause(0).last.State()[quorum.KeyIncomplete] == "" {
			s.Error("the state is not marked as incomplete")
		}
	})
}

// twoLeaders has one replica lead until it is cut off, and its successor grant a lease of an hour. Then the nodes come back empty, and
// only the first replica reaches them.
func (s *stage) twoLeaders() (first, second *player) {
	first = s.live("first")
	second = s.live("second")
	first.write(quorum.Entry{"x", "old"})
	first.cut(all...)
	time.Sleep(5 * time.Second)
	second.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
	second.cut(all...) // It has not even polled the nodes since.
	s.wipe(all...)
	for _, road := range first.roads {
		road.close(false)
	}
	return first, second
}

func TestTheLaterOfTwoFormerLeadersWinsIfItIsInTime(t *testing.T) {
	for late := time.Duration(0); late < 800*time.Millisecond; late += 50 * time.Millisecond {
		t.Run(late.String(), func(t *testing.T) {
			play(t, func(s *stage) {
				_, second := s.twoLeaders()
				time.Sleep(late)
				second.mend(all...)
				if x := s.expectPause(time.Hour).last.State()["x"]; x != "new" {
					s.Errorf("x=%q", x)
				}
			})
		})
	}
}

func TestTheEarlierOfTwoFormerLeadersPausesForALaterOneThatCannotWin(t *testing.T) {
	play(t, func(s *stage) {
		first, second := s.twoLeaders()
		second.mend(a, b)
		if leader := s.expectPause(time.Hour); leader != first || leader.last.State()["x"] != "old" {
			s.Errorf("%s leads with %v", leader.name, leader.last.State())
		}
	})
}

func TestAFreshReplicaLeavesAnOfferedStateItsTime(t *testing.T) {
	for name, late := range map[string]time.Duration{"offered before it starts": 0, "offered while it waits": 500 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				old := s.enter("old")
				old.elect()
				old.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
				old.cut(all...)
				s.wipe(all...)
				if late == 0 {
					old.mend(all...)
				}
				began := time.Now()
				fresh := s.join("fresh", quorum.Open)
				time.Sleep(late)
				old.mend(all...)
				time.Sleep(1400*time.Millisecond - time.Since(began))
				if fresh.leads() {
					s.Fatal("the fresh replica leads")
				}
				old.elect()
				s.expect("new", all...)
			})
		})
	}
}

// A new cluster has a smaller term than the one that the follower saw before, since nobody told it of that one.
func TestAFollowerReportsAStateWhoseTermLooksOld(t *testing.T) {
	play(t, func(s *stage) {
		s.term += 1000
		s.before()
		follower := s.enter("follower")
		follower.cut(all...)
		s.wipe(all...)
		leader := s.live("leader")
		leader.write(ttl(time.Hour))
		follower.mend(all...)
		leader.dies()
		s.wipe(all...)
		s.join("restarted", quorum.Open)
		s.expectPause(time.Hour)
	})
}

func TestAnUnfinishedColdStartDoesNotMakeAFollowerForget(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		follower := s.enter("follower")
		follower.cut(all...)
		s.wipe(all...)
		s.reconnect()
		fresh := s.enter("fresh")
		fresh.hold("end", b, c)
		fresh.elect() // Only a gets its state, which has no pause.
		fresh.dies()
		follower.mend(a)
		follower.mend(b, c)
		s.join("next", quorum.Open)
		s.expectPause(30 * time.Second)
	})
}

func TestTheOnlyCurrentNodeCountsThoughItsLastBatchIsUnreadable(t *testing.T) {
	play(t, func(s *stage) {
		s.leaveOneUnreadableNodeCurrent()
		s.join("next", quorum.Open)
		s.expectPause(time.Hour)
	})
}

func TestAMoveCountsANodeWhoseLastBatchIsUnreadable(t *testing.T) {
	play(t, func(s *stage) {
		s.leaveOneUnreadableNodeCurrent()
		if err := quorum.Move(s.Context(), quorum.MoveConfig{From: s.wired(nil), To: s.subset("a").wired(nil)}); err != nil {
			s.Fatal(err)
		}
		if left := pauseOf(s.subset("a").mustServe()); left > time.Hour || left < 59*time.Minute {
			s.Errorf("the pause is %v, want 1h", left)
		}
	})
}

// leaveOneUnreadableNodeCurrent has only c keep a lease of an hour, and makes the number of its last batch unreadable.
func (s *stage) leaveOneUnreadableNodeCurrent() {
	leader := s.live("leader")
	old := s.nodes[a].Snapshot()
	leader.write(ttl(time.Hour))
	leader.dies()
	s.nodes[a].Restart(old)
	s.nodes[b].Restart(old)
	r := record(s.T, s.nodes[c])
	conn, _ := s.nodes[c].Connect(s.Context())
	if err := errors.Join(conn.Write(s.Context(), r.Promised, r.Last, quorum.Last{}, nil), conn.Close()); err != nil {
		s.Fatal(err)
	}
}

func TestADamagedNumberPausesForAWeekAtMost(t *testing.T) {
	for _, key := range []string{quorum.KeyLongest, quorum.KeyRests} {
		for _, value := range []string{"900000000000", "9223372036855", "99999999999999999999"} {
			t.Run(key+"="+value, func(t *testing.T) {
				play(t, func(s *stage) {
					s.before()
					for _, node := range s.nodes {
						node.SetKey(key, value)
						node.DeleteKey("checksum")
						node.Restart(node.Snapshot())
					}
					s.join("next", quorum.Open)
					s.expectPause(week)
				})
			})
		}
	}
}

func TestOneLossCausesOnePause(t *testing.T) {
	play(t, func(s *stage) {
		s.live("first").write(ttl(time.Minute))
		s.live("second")
		s.wipe(all...)
		leader := s.expectPause(time.Minute)
		end := time.Now().Add(pauseOf(leader.last))
		for i := range 9 { // A node and the leader restart each time, during the pause and after it.
			s.wipe(i % 3)
			s.live(fmt.Sprint("r", i))
			leader.Close()
			leader.dead = true
			leader = s.expectPause(max(0, time.Until(end)))
		}
	})
}

func TestRebuildingTheNodesOneAtATimeCausesNoPause(t *testing.T) {
	play(t, func(s *stage) {
		s.live("leader").write(ttl(time.Hour))
		s.live("follower")
		for _, n := range all {
			s.wipe(n)
			s.expectPause(0)
		}
	})
}

func TestStoppingAllReplicasAndEmptyingTheNodesStartsAfresh(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		leader.write(ttl(time.Hour))
		follower := s.live("follower")
		s.wipe(a, b)
		s.reconnect() // Both replicas leave their reports.
		leader.dies()
		follower.dies()
		s.wipe(all...)
		s.join("first", quorum.Open)
		s.join("second", quorum.Open)
		if state := s.expectPause(0).last.State(); state[quorum.KeyIncomplete] != "" || state[quorum.KeyLongest] != "" {
			s.Errorf("the state is %v", state)
		}
	})
}

// It takes the votes, a second, their confirmation, and a reload in two calls.
func TestAFirstStartTakesASecondAndFourRoundTrips(t *testing.T) {
	const roundTrip = 30 * time.Millisecond
	play(t, func(s *stage) {
		p := s.join("first", quorum.OpenByHand)
		for _, wire := range p.wires {
			wire.Set(func(_ context.Context, _ string, deliver func() error) error {
				time.Sleep(roundTrip)
				return deliver()
			})
		}
		time.Sleep(50 * time.Millisecond) // No regular poll gets in the way then.
		began := time.Now()
		p.elect()
		<-p.terms
		if took := time.Since(began); took != time.Second+4*roundTrip {
			s.Errorf("it took %v", took)
		}
	})
}
