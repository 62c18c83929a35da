package quorum_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// These tests are about cold starts that need no pause, and about those that only seem to need none.

// address is the one node of a replica. It leads to one of the stage's nodes, which other replicas may reach too.
type address struct {
	primary atomic.Pointer[quorum.Memory]
	left    atomic.Pointer[quorum.Memory] // left is the node that is marked as left whenever it is out.
}

type sharedConn struct {
	quorum.Conn
	quorum.Reporter
	isLeft func() bool
}

func (*address) Name() string { return "redis" }

func (a *address) Connect(ctx context.Context) (quorum.Conn, error) {
	primary := a.primary.Load()
	conn, err := primary.Connect(ctx)
	return sharedConn{conn, conn.(quorum.Reporter), func() bool { return a.left.Load() == primary }}, err
}

func (c sharedConn) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	record.Left = c.isLeft() && !record.Remembers
	return shared(record, err)
}

func (c sharedConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	return shared(c.Conn.Promise(ctx, p, cluster))
}

func shared(record quorum.Record, err error) (quorum.Record, error) {
	record.Alone = false
	return record, err
}

// server is a replica with one node.
type server struct {
	*player
	address *address
}

// serve starts a replica whose only node is a, and gives it the time to lead or to see the leader.
func (s *stage) serve(name string, options ...func(*quorum.Config)) server {
	at := new(address)
	at.primary.Store(s.nodes[a])
	p := s.join(name, quorum.Open, append(options, func(cfg *quorum.Config) {
		cfg.Nodes = []quorum.Node{quorumtest.NewWire(at)}
	})...)
	time.Sleep(3 * time.Second)
	return server{p, at}
}

// moveTo ends a cut, and has the replica's address lead to another node.
func (p server) moveTo(node int) {
	p.cut(a)
	p.address.primary.Store(p.s.nodes[node])
	p.s.reconnect()
	p.mend(a)
}

// lists has a leader store which replicas follow it.
func (p *player) lists(followers ...string) {
	p.s.Helper()
	p.write(quorum.Entry{quorum.KeyFollowers, strings.Join(followers, " ")})
}

// pair starts a leader with a lease of an hour and its follower, on one node. failOver has that node lose the lease.
func (s *stage) pair(options ...func(*quorum.Config)) (leader, follower server, failOver func()) {
	leader = s.serve("leader", options...)
	follower = s.serve("follower", options...)
	leader.lists("follower")
	failOver = s.snapshot()
	leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
	s.reconnect()
	return leader, follower, failOver
}

// expectSkip waits some seconds, after which the replica must lead with its whole state.
func (s *stage) expectSkip(want *player) {
	s.Helper()
	leader := s.expectPause(0)
	state := leader.last.State()
	if leader != want || !leader.last.SkippedPause() || state["x"] != "new" || state[quorum.KeyIncomplete] != "" {
		s.Errorf("%s leads with %v, and has skipped a pause: %t; want %s to skip it, with x=new and nothing incomplete",
			leader.name, state, leader.last.SkippedPause(), want.name)
	}
}

// expectLoss waits until all waits for late replicas are over. The leader must then pause for about want.
func (s *stage) expectLoss(want time.Duration) *player {
	s.Helper()
	time.Sleep(8 * time.Second)
	leader := s.onlyLeader()
	if left := pauseOf(leader.last); left > want || left < want-10*time.Second {
		s.Errorf("%s pauses for %v, want %v", leader.name, left, want)
	}
	if leader.last.SkippedPause() || leader.last.State()[quorum.KeyIncomplete] == "" {
		s.Errorf("%s goes on with %v, want a state that is marked as incomplete", leader.name, leader.last.State())
	}
	return leader
}

func TestGrantsGoOnASecondAfterTheOnlyNodeIsBack(t *testing.T) {
	for _, outage := range []time.Duration{0, 4 * time.Second, 30 * time.Second, 115 * time.Second} {
		t.Run(outage.String(), func(t *testing.T) {
			play(t, func(s *stage) {
				leader, follower, failOver := s.pair()
				for range 3 {
					leader.cut(a)
					follower.cut(a)
					time.Sleep(outage)
					failOver()
					leader.roads[a].close(false)
					follower.roads[a].close(false)
					time.Sleep(1500 * time.Millisecond)
					if !leader.leads() || !leader.last.SkippedPause() {
						s.Fatalf("got no leader 1.5s after the node is back, want the last one: %+v", leader.Nodes())
					}
					s.expectSkip(leader.player)
				}
			})
		})
	}
}

func TestReplicasWaitFiveSecondsForEachOtherOnOneNode(t *testing.T) {
	for _, slow := range []string{"leader", "follower"} {
		for late := 500 * time.Millisecond; late < 5*time.Second; late += 700 * time.Millisecond {
			t.Run(fmt.Sprintf("the %s is %v late", slow, late), func(t *testing.T) {
				play(t, func(s *stage) {
					leader, follower, failOver := s.pair()
					p := map[string]server{"leader": leader, "follower": follower}[slow]
					p.cut(a)
					failOver()
					time.Sleep(late)
					p.mend(a)
					s.expectSkip(leader.player)
				})
			})
		}
	}
}

func TestAnEarlyFollowerLeavesTheLeaderItsTimeForALateOne(t *testing.T) {
	play(t, func(s *stage) {
		leader, _, failOver := s.pair()
		late := s.serve("late")
		leader.lists("follower", "late")
		leader.cut(a)
		late.cut(a)
		failOver()
		time.Sleep(4 * time.Second)
		leader.mend(a)
		time.Sleep(4 * time.Second)
		late.mend(a)
		s.expectSkip(leader.player)
	})
}

func TestANewReplicaWaitsForTheLeaderOfAnEmptyNodeThatHasAReport(t *testing.T) {
	play(t, func(s *stage) {
		leader, _, _ := s.pair()
		leader.cut(a)
		s.wipe(a)
		s.reconnect()
		s.serve("new")
		leader.mend(a)
		s.expectSkip(leader.player)
	})
}

func TestACandidateStopsWaitingForPeersWhenItHasLostItsVote(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		follower.cut(a)
		failOver()
		time.Sleep(1500 * time.Millisecond)
		failOver()
		s.reconnect()
		follower.mend(a)
		time.Sleep(1200 * time.Millisecond)
		if !leader.leads() {
			s.Errorf("got no leader 1.8s after the second failover, want the last one: %+v", leader.Nodes())
		}
	})
}

func TestNobodyWaitsForALeaderThatHasStopped(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.serve("leader")
		leader.Close()
		leader.dead = true
		s.snapshot()()
		if next := s.serve("next"); !next.leads() {
			s.Errorf("got no leader after 3s, want one: %+v", next.Nodes())
		}
	})
}

func TestThreeNodesThatLoseTheirDataTogetherNeedNoPause(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		s.live("follower")
		leader.lists("follower")
		leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		s.wipe(all...)
		s.expectSkip(leader)
		s.expect("new", all...)
	})
}

func TestAPauseIsNotSkippedWithoutEveryCondition(t *testing.T) {
	for name, before := range map[string]func(s *stage, leader, follower server){
		"the leader died":   func(_ *stage, leader, _ server) { leader.dies() },
		"the follower died": func(_ *stage, _, follower server) { follower.dies() },
		"the follower left 50s ago": func(_ *stage, leader, follower server) {
			follower.dies()
			leader.lists()
			time.Sleep(50 * time.Second)
		},
		"the outage took over two minutes": func(_ *stage, leader, follower server) {
			leader.cut(a)
			follower.cut(a)
			time.Sleep(121 * time.Second)
			leader.roads[a].close(false)
			follower.roads[a].close(false)
		},
		"the follower reports only before the vote": func(_ *stage, leader, follower server) {
			leader.hold("promise", a)
			time.AfterFunc(time.Second, func() {
				follower.cut(a)
				leader.let("promise", a)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				leader, follower, failOver := s.pair()
				before(s, leader, follower)
				failOver()
				s.expectLoss(time.Hour)
			})
		})
	}
}

func TestAReplicaThatLeftOverAMinuteAgoNeedNotVouch(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		follower.dies()
		leader.lists()
		time.Sleep(62 * time.Second)
		failOver()
		s.expectSkip(leader.player)
	})
}

func TestAPredecessorThatFellSilentMustVouch(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		leader.cut(a)
		time.Sleep(5 * time.Second)
		follower.lists()
		failOver()
		s.expectLoss(time.Hour)
	})
}

// The leader sees the vote for a replica that it never listed, but not the batches that follow.
func TestAnUnlistedCandidateMustVouch(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.serve("leader")
		leader.lists()
		leader.write(ttl(time.Hour))
		unlisted := s.serve("unlisted")
		unlisted.hold("check", a)
		leader.cut(a)
		for record(s.T, s.nodes[a]).Promised.Replica != "unlisted" {
			time.Sleep(10 * time.Millisecond)
		}
		leader.hold("promise", a)
		leader.mend(a)
		leader.cut(a)
		unlisted.let("check", a)
		unlisted.write(quorum.Entry{"x", "lost"})
		unlisted.dies()
		s.wipe(a)
		leader.mend(a)
		s.expectLoss(time.Hour)
	})
}

func TestARecoveryWithoutANodeAlwaysPauses(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		leader.lists()
		leader.write(ttl(time.Hour))
		s.loseAll()
		leader.mustGiveUp()
		s.expectLoss(time.Hour)
	})
}

func TestAPauseThatIsRunningGoesOnThroughASkip(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		follower.dies()
		failOver()
		s.expectLoss(time.Hour)
		leader.lists()
		time.Sleep(10 * time.Minute)
		left := pauseOf(leader.last)
		failOver()
		if !s.expectPause(left).last.SkippedPause() {
			s.Error("got a second loss, want the first pause to go on")
		}
	})
}

func TestASkipThatIsInterruptedByASecondFailoverIsRepeated(t *testing.T) {
	play(t, func(s *stage) {
		leader, _, failOver := s.pair()
		leader.hold("end", a)
		failOver()
		time.Sleep(2 * time.Second)
		failOver()
		leader.mend(a)
		s.expectSkip(leader.player)
	})
}

func TestAPauseThatIsInterruptedByASecondFailoverIsNotSkipped(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		follower.cut(a)
		leader.hold("end", a)
		failOver()
		time.Sleep(6 * time.Second)
		s.wipe(a)
		leader.mend(a)
		follower.mend(a)
		s.expectLoss(time.Hour)
	})
}

// twoPrimaries has the follower grant a lease of two hours on node b, while the leader gets a higher term on node a.
func (s *stage) twoPrimaries() (leader, follower server) {
	leader, follower, _ = s.pair()
	s.nodes[b].Restart(s.nodes[a].Snapshot())
	follower.moveTo(b)
	time.Sleep(8 * time.Second)
	follower.write(quorum.Entry{"x", "lost"}, ttl(2*time.Hour))
	leader.moveTo(a)
	time.Sleep(3 * time.Second)
	if old, current := leader.last.Term(), follower.last.Term(); !leader.leads() || old <= current {
		s.Fatalf("got the term %d on the old primary, want one above %d", old, current)
	}
	return leader, follower
}

func TestAHigherTermOnTheOldPrimaryDoesNotHideTheGrantsOnTheNewOne(t *testing.T) {
	for name, meet := range map[string]func(s *stage, leader, follower server){
		"both reach the new primary's data": func(s *stage, leader, _ server) {
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"both reach an empty node": func(s *stage, leader, _ server) {
			s.wipe(b)
			leader.moveTo(b)
		},
		"only the node tells": func(s *stage, leader, follower server) {
			follower.dies()
			leader.lists()
			time.Sleep(62 * time.Second)
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"the other has since followed on the old primary": func(s *stage, _, follower server) {
			follower.hold("promise", a)
			follower.address.primary.Store(s.nodes[a])
			s.wipe(b)
			s.reconnect()
			s.wipe(a)
		},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				leader, follower := s.twoPrimaries()
				meet(s, leader, follower)
				time.Sleep(8 * time.Second)
				if reign := s.onlyLeader().last; reign.SkippedPause() || pauseOf(reign) < 59*time.Minute {
					s.Errorf("got a pause of %v, want an hour or more", pauseOf(reign))
				}
			})
		})
	}
}

// In storage format 3 no leader lists its followers, so nobody misses the successor's report.
func TestAFrozenLeaderOfFormat3PausesForASuccessorThatDiedWithTheData(t *testing.T) {
	play(t, func(s *stage) {
		conn, _ := s.nodes[a].Connect(s.Context())
		if _, err := conn.Promise(s.Context(), quorum.Promise{1, "old"}, quorum.Cluster{Name: "a single node; format 3"}); err != nil {
			s.Fatal(err)
		}
		leader, successor := s.serve("leader"), s.serve("successor")
		leader.write(ttl(time.Hour))
		if format := leader.last.Format(); format != 3 {
			s.Fatalf("got the format %d, want 3", format)
		}
		leader.cut(a)
		time.Sleep(5 * time.Second)
		successor.write(quorum.Entry{"x", "lost"})
		successor.dies()
		s.wipe(a)
		leader.mend(a)
		s.expectLoss(time.Hour)
	})
}

// The nodes forget a term and promise it again, so the former leader's batches look newer than its successor's.
func TestARepeatedTermDoesNotHideALoss(t *testing.T) {
	for _, left := range []string{"the successor's batches", "the successor"} {
		t.Run("only "+left+" can tell", func(t *testing.T) {
			play(t, func(s *stage) {
				old := s.join("old", quorum.OpenByHand)
				old.elect()
				time.Sleep(1100 * time.Millisecond)
				for range 10 {
					old.lists()
				}
				old.cut(all...)
				s.wipe(all...)
				s.term--
				fresh := s.enter("fresh")
				fresh.Elect(s.Context(), s.term+1)
				synctest.Wait()
				fresh.write(ttl(time.Hour))
				if got, want := fresh.last.Term(), old.last.Term(); got != want {
					s.Fatalf("got the term %d, want %d again", got, want)
				}
				if left == "the successor" {
					s.wipe(all...)
				} else {
					fresh.dies()
					s.snapshot()()
				}
				old.mend(all...)
				s.term++
				old.elect()
				time.Sleep(1100 * time.Millisecond)
				if !old.leads() || pauseOf(old.last) < 59*time.Minute {
					s.Errorf("old leads: %t, with a pause of %v; want it to pause for 1h", old.leads(), pauseOf(old.last))
				}
			})
		})
	}
}

// A cold start drops the batches that the leader keeps, so it cannot look this one up among them.
func TestAStrangersOldBatchOnANodeCausesThePause(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.serve("leader")
		leader.lists()
		leader.cut(a)
		for range 100 {
			leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		}
		stranger := s.serve("stranger")
		stranger.write(quorum.Entry{"x", "lost"})
		stranger.dies()
		bringBack := s.snapshot()
		s.wipe(a)
		leader.mend(a)
		s.expectSkip(leader.player)
		bringBack()
		s.expectLoss(time.Hour)
	})
}

// hiddenLoss has a replica that the leader never knew grant a lease of two hours. The leader then skips the pause.
func (s *stage) hiddenLoss(options ...func(*quorum.Config)) (leader, follower, stranger, onlooker server) {
	leader, follower, failOver := s.pair(options...)
	leader.cut(a)
	follower.cut(a)
	stranger, onlooker = s.serve("stranger"), s.serve("onlooker")
	stranger.write(quorum.Entry{"x", "lost"}, ttl(2*time.Hour))
	s.reconnect()
	stranger.cut(a)
	onlooker.cut(a)
	failOver()
	leader.mend(a)
	follower.mend(a)
	s.expectSkip(leader.player)
	return leader, follower, stranger, onlooker
}

// meet has a replica connect to the leader, with which it exchanges the skipped pauses.
func (p server) meet(leader *player) {
	p.mend(a)
	p.MergeSkips(leader.MergeSkips(p.MergeSkips(leader.MergeSkips(nil))))
}

func TestAReplicaThatSawAHiddenLossCausesOnePause(t *testing.T) {
	for _, first := range []string{"the stranger", "its follower"} {
		t.Run(first+" comes back first", func(t *testing.T) {
			play(t, func(s *stage) {
				leader, _, early, late := s.hiddenLoss()
				if first == "its follower" {
					early, late = late, early
				}
				early.meet(leader.player)
				next := s.expectLoss(2 * time.Hour)
				next.last.EndRest()
				early.meet(next)
				late.meet(next)
				s.expectPause(0)
			})
		})
	}
}

func TestAHiddenLossCausesAPauseUnderALaterLeader(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, stranger, _ := s.hiddenLoss()
		follower.meet(leader.player)
		leader.dies()
		s.expectPause(0)
		stranger.meet(follower.player)
		s.expectLoss(2 * time.Hour)
	})
}

func TestALatePauseKeepsToTheOperatorsBound(t *testing.T) {
	play(t, func(s *stage) {
		leader, _, stranger, _ := s.hiddenLoss(func(cfg *quorum.Config) { cfg.RecoveryPauseMax = new(time.Minute) })
		stranger.meet(leader.player)
		if state := s.expectPause(time.Minute).last.State(); state[quorum.KeyIncomplete] != "" {
			s.Errorf("got the state %v, want one that keeps its budgets", state)
		}
	})
}

func TestARollingRestartAfterASkipCausesNoPause(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower, failOver := s.pair()
		failOver()
		s.expectSkip(leader.player)
		for i, old := range []server{follower, leader} {
			old.meet(s.onlyLeader())
			old.Close()
			old.dead = true
			time.Sleep(time.Second)
			restarted := s.serve(fmt.Sprint("restarted", i))
			restarted.meet(s.onlyLeader())
			if got := len(restarted.MergeSkips(nil)); got != 1 {
				s.Errorf("%s knows of %d skips, want 1", restarted.name, got)
			}
			if state := s.expectPause(0).last.State(); state[quorum.KeyIncomplete] != "" {
				s.Errorf("got the state %v, want nothing incomplete", state)
			}
		}
	})
}
