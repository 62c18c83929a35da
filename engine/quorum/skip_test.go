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

// These tests are about cold starts that need no pause, and about those that only seem to need none. In most, the
// replicas share one Redis whose failover loses the last writes. doc.go has the steps, under "Skipping the pause".

// nodeAddress is the one node of a replica. It leads to one of the scenario's nodes, which other replicas may reach
// too.
type nodeAddress struct {
	primary atomic.Pointer[quorum.Memory]
	left    atomic.Pointer[quorum.Memory] // left is the node that is marked as left whenever it is out.
}

// sharedConn is a connection through a nodeAddress.
type sharedConn struct {
	quorum.Conn
	quorum.Reporter
	isLeft func() bool
}

func (*nodeAddress) Name() string { return "redis" }

func (a *nodeAddress) Connect(ctx context.Context) (quorum.Conn, error) {
	primary := a.primary.Load()
	conn, err := primary.Connect(ctx)
	isLeft := func() bool { return a.left.Load() == primary }
	return sharedConn{Conn: conn, Reporter: conn.(quorum.Reporter), isLeft: isLeft}, err
}

func (c sharedConn) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	record.Left = c.isLeft() && !record.Remembers
	return markShared(record, err)
}

func (c sharedConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	return markShared(c.Conn.Promise(ctx, p, cluster))
}

// markShared makes a node in memory look like a Redis, which other replicas may reach at any time.
func markShared(record quorum.Record, err error) (quorum.Record, error) {
	record.Alone = false
	return record, err
}

// oneNodeReplica is a replica with one node.
type oneNodeReplica struct {
	*scriptedReplica
	address *nodeAddress
}

// startOnOneNode starts a replica whose only node is a, and gives it the time to lead or to see the leader.
func (s *scenario) startOnOneNode(name string, options ...func(*quorum.Config)) oneNodeReplica {
	at := new(nodeAddress)
	at.primary.Store(s.nodes[a])
	p := s.openReplica(name, quorum.Open, append(options, func(cfg *quorum.Config) {
		cfg.Nodes = []quorum.Node{quorumtest.NewWire(at)}
	})...)
	time.Sleep(3 * time.Second)
	return oneNodeReplica{scriptedReplica: p, address: at}
}

// moveTo has the replica's address lead to another node, and reconnects it.
func (p oneNodeReplica) moveTo(node int) {
	p.disconnect(a)
	p.address.primary.Store(p.s.nodes[node])
	p.s.awaitReconnects()
	p.reconnect(a)
}

// listFollowers has a leader store which replicas follow it.
func (p *scriptedReplica) listFollowers(followers ...string) {
	p.s.Helper()
	p.write(quorum.Entry{quorum.KeyFollowers, strings.Join(followers, " ")})
}

// startLeaderAndFollower starts a leader with a lease of an hour and its follower, on one node. failOver has that node
// lose the lease.
func (s *scenario) startLeaderAndFollower(
	options ...func(*quorum.Config),
) (leader, follower oneNodeReplica, failOver func()) {
	leader = s.startOnOneNode("leader", options...)
	follower = s.startOnOneNode("follower", options...)
	leader.listFollowers("follower")
	failOver = s.saveNodes()
	leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
	s.awaitReconnects()
	return leader, follower, failOver
}

// restartNodes restarts all nodes. They keep their data, but cannot prove that, so the next election is a cold start.
func (s *scenario) restartNodes() {
	rollBack := s.saveNodes()
	rollBack()
}

// expectSkippedPause waits some seconds, after which the replica must lead with its whole state.
func (s *scenario) expectSkippedPause(want *scriptedReplica) {
	s.Helper()
	leader := s.expectPause(0)
	state := leader.lastReign.State()
	if leader != want {
		s.Errorf("%s leads, want %s", leader.name, want.name)
	}
	if !leader.lastReign.SkippedPause() {
		s.Errorf("%s has skipped no pause, want it to", leader.name)
	}
	if state["x"] != "new" || state[quorum.KeyIncomplete] != "" {
		s.Errorf("%s leads with %v, want x=new and nothing incomplete", leader.name, state)
	}
}

// expectPauseAfterLoss waits until all waits for late replicas are over. The leader must then pause for about want.
func (s *scenario) expectPauseAfterLoss(want time.Duration) *scriptedReplica {
	s.Helper()
	time.Sleep(8 * time.Second)
	leader := s.onlyLeader()
	if left := pauseOf(leader.lastReign); left > want || left < want-10*time.Second {
		s.Errorf("%s pauses for %v, want %v", leader.name, left, want)
	}
	if leader.lastReign.SkippedPause() || leader.lastReign.State()[quorum.KeyIncomplete] == "" {
		s.Errorf("%s goes on with %v, want a state that is marked as incomplete", leader.name, leader.lastReign.State())
	}
	return leader
}

func TestGrantsGoOnASecondAfterTheOnlyNodeIsBack(t *testing.T) {
	for _, outage := range []time.Duration{0, 4 * time.Second, 30 * time.Second, 115 * time.Second} {
		t.Run(outage.String(), func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower, failOver := s.startLeaderAndFollower()
				for range 3 {
					leader.disconnect(a)
					follower.disconnect(a)
					time.Sleep(outage)
					failOver()
					leader.allowReconnect(a)
					follower.allowReconnect(a)
					time.Sleep(1500 * time.Millisecond)
					if !leader.isLeading() || !leader.lastReign.SkippedPause() {
						s.Fatalf("got no leader 1.5s after the node is back, want the last one: %+v", leader.Nodes())
					}
					s.expectSkippedPause(leader.scriptedReplica)
				}
			})
		})
	}
}

func TestReplicasWaitFiveSecondsForEachOtherOnOneNode(t *testing.T) {
	for _, slow := range []string{"leader", "follower"} {
		for late := 500 * time.Millisecond; late < 5*time.Second; late += 700 * time.Millisecond {
			t.Run(fmt.Sprintf("the %s is %v late", slow, late), func(t *testing.T) {
				runScenario(t, func(s *scenario) {
					leader, follower, failOver := s.startLeaderAndFollower()
					p := map[string]oneNodeReplica{"leader": leader, "follower": follower}[slow]
					p.disconnect(a)
					failOver()
					time.Sleep(late)
					p.reconnect(a)
					s.expectSkippedPause(leader.scriptedReplica)
				})
			})
		}
	}
}

func TestAnEarlyFollowerLeavesTheLeaderItsTimeForALateOne(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, _, failOver := s.startLeaderAndFollower()
		late := s.startOnOneNode("late")
		leader.listFollowers("follower", "late")
		leader.disconnect(a)
		late.disconnect(a)
		failOver()
		time.Sleep(4 * time.Second)
		leader.reconnect(a)
		time.Sleep(4 * time.Second)
		late.reconnect(a)
		s.expectSkippedPause(leader.scriptedReplica)
	})
}

func TestANewReplicaWaitsForTheLeaderOfAnEmptyNodeThatHasAReport(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, _, _ := s.startLeaderAndFollower()
		leader.disconnect(a)
		s.wipe(a)
		s.awaitReconnects()
		s.startOnOneNode("new")
		leader.reconnect(a)
		s.expectSkippedPause(leader.scriptedReplica)
	})
}

func TestACandidateStopsWaitingForPeersWhenItHasLostItsVote(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.disconnect(a)
		failOver()
		time.Sleep(1500 * time.Millisecond)
		failOver()
		s.awaitReconnects()
		follower.reconnect(a)
		time.Sleep(1200 * time.Millisecond)
		if !leader.isLeading() {
			s.Errorf("got no leader 1.8s after the second failover, want the last one: %+v", leader.Nodes())
		}
	})
}

func TestNobodyWaitsForALeaderThatHasStopped(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		leader.Close()
		leader.stopped = true
		s.restartNodes()

		next := s.startOnOneNode("next")

		if !next.isLeading() {
			s.Errorf("got no leader after 3s, want one: %+v", next.Nodes())
		}
	})
}

func TestThreeNodesThatLoseTheirDataTogetherNeedNoPause(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		s.startReplica("follower")
		leader.listFollowers("follower")
		leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		s.wipe(all...)
		s.expectSkippedPause(leader)
		s.expectNextLeaderHas("new", all...)
	})
}

func TestAPauseIsNotSkippedWithoutEveryCondition(t *testing.T) {
	for name, breakCondition := range map[string]func(s *scenario, leader, follower oneNodeReplica){
		"the leader died":   func(_ *scenario, leader, _ oneNodeReplica) { leader.crash() },
		"the follower died": func(_ *scenario, _, follower oneNodeReplica) { follower.crash() },
		"the follower left 50s ago": func(_ *scenario, leader, follower oneNodeReplica) {
			follower.crash()
			leader.listFollowers()
			time.Sleep(50 * time.Second)
		},
		"the outage took over two minutes": func(_ *scenario, leader, follower oneNodeReplica) {
			leader.disconnect(a)
			follower.disconnect(a)
			time.Sleep(121 * time.Second)
			leader.allowReconnect(a)
			follower.allowReconnect(a)
		},
		"the follower reports only before the vote": func(_ *scenario, leader, follower oneNodeReplica) {
			leader.hold("promise", a)
			time.AfterFunc(time.Second, func() {
				follower.disconnect(a)
				leader.deliverHeld("promise", a)
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower, failOver := s.startLeaderAndFollower()
				breakCondition(s, leader, follower)
				failOver()
				s.expectPauseAfterLoss(time.Hour)
			})
		})
	}
}

func TestAReplicaThatLeftOverAMinuteAgoNeedNotVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.crash()
		leader.listFollowers()
		time.Sleep(62 * time.Second)
		failOver()
		s.expectSkippedPause(leader.scriptedReplica)
	})
}

func TestAPredecessorThatFellSilentMustVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		leader.disconnect(a)
		time.Sleep(5 * time.Second)
		follower.listFollowers()
		failOver()
		s.expectPauseAfterLoss(time.Hour)
	})
}

// The leader sees the vote for a replica that it never listed, but not the batches that follow.
func TestAnUnlistedCandidateMustVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		leader.listFollowers()
		leader.write(ttl(time.Hour))
		unlisted := s.startOnOneNode("unlisted")

		// The leader is cut off until the node has voted for the unlisted replica.
		unlisted.hold("check", a)
		leader.disconnect(a)
		for record(s.T, s.nodes[a]).Promised.Replica != "unlisted" {
			time.Sleep(10 * time.Millisecond)
		}

		// It is back just long enough to see that vote.
		leader.hold("promise", a)
		leader.reconnect(a)
		leader.disconnect(a)

		// The unlisted replica wins and commits, and is then lost together with the data.
		unlisted.deliverHeld("check", a)
		unlisted.write(quorum.Entry{"x", "lost"})
		unlisted.crash()
		s.wipe(a)
		leader.reconnect(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

func TestARecoveryWithoutANodeAlwaysPauses(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		leader.listFollowers()
		leader.write(ttl(time.Hour))
		s.loseAll()
		leader.mustGiveUp()
		s.expectPauseAfterLoss(time.Hour)
	})
}

func TestAPauseThatIsRunningGoesOnThroughASkip(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.crash()
		failOver()
		s.expectPauseAfterLoss(time.Hour)
		leader.listFollowers()
		time.Sleep(10 * time.Minute)
		left := pauseOf(leader.lastReign)
		failOver()
		next := s.expectPause(left)
		if !next.lastReign.SkippedPause() {
			s.Error("got a second loss, want the first pause to go on")
		}
	})
}

func TestASkipThatIsInterruptedByASecondFailoverIsRepeated(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, _, failOver := s.startLeaderAndFollower()
		leader.hold("end", a)
		failOver()
		time.Sleep(2 * time.Second)
		failOver()
		leader.reconnect(a)
		s.expectSkippedPause(leader.scriptedReplica)
	})
}

func TestAPauseThatIsInterruptedByASecondFailoverIsNotSkipped(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.disconnect(a)
		leader.hold("end", a)
		failOver()
		time.Sleep(6 * time.Second)
		s.wipe(a)
		leader.reconnect(a)
		follower.reconnect(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

// splitAcrossTwoPrimaries has the follower grant a lease of two hours on node b, while the leader gets a higher term on
// node a.
func (s *scenario) splitAcrossTwoPrimaries() (leader, follower oneNodeReplica) {
	leader, follower, _ = s.startLeaderAndFollower()
	s.nodes[b].Restart(s.nodes[a].Snapshot())
	follower.moveTo(b)
	time.Sleep(8 * time.Second)
	follower.write(quorum.Entry{"x", "lost"}, ttl(2*time.Hour))
	leader.moveTo(a)
	time.Sleep(3 * time.Second)
	if old, current := leader.lastReign.Term(), follower.lastReign.Term(); !leader.isLeading() || old <= current {
		s.Fatalf("got the term %d on the old primary, want one above %d", old, current)
	}
	return leader, follower
}

func TestAHigherTermOnTheOldPrimaryDoesNotHideTheGrantsOnTheNewOne(t *testing.T) {
	for name, endSplit := range map[string]func(s *scenario, leader, follower oneNodeReplica){
		"both reach the new primary's data": func(s *scenario, leader, _ oneNodeReplica) {
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"both reach an empty node": func(s *scenario, leader, _ oneNodeReplica) {
			s.wipe(b)
			leader.moveTo(b)
		},
		"only the node tells": func(s *scenario, leader, follower oneNodeReplica) {
			follower.crash()
			leader.listFollowers()
			time.Sleep(62 * time.Second)
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"the other has since followed on the old primary": func(s *scenario, _, follower oneNodeReplica) {
			follower.hold("promise", a)
			follower.address.primary.Store(s.nodes[a])
			s.wipe(b)
			s.awaitReconnects()
			s.wipe(a)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, follower := s.splitAcrossTwoPrimaries()
				endSplit(s, leader, follower)
				time.Sleep(8 * time.Second)
				if reign := s.onlyLeader().lastReign; reign.SkippedPause() || pauseOf(reign) < 59*time.Minute {
					s.Errorf("got a pause of %v, want an hour or more", pauseOf(reign))
				}
			})
		})
	}
}

// In storage format 3 no leader lists its followers, so nobody misses the successor's report.
func TestAFrozenLeaderOfFormat3PausesForASuccessorThatDiedWithTheData(t *testing.T) {
	runScenario(t, func(s *scenario) {
		conn, _ := s.nodes[a].Connect(s.Context())
		format3 := quorum.Cluster{Name: "a single node; format 3"}
		if _, err := conn.Promise(s.Context(), quorum.Promise{Term: 1, Replica: "old"}, format3); err != nil {
			s.Fatal(err)
		}
		leader, successor := s.startOnOneNode("leader"), s.startOnOneNode("successor")
		leader.write(ttl(time.Hour))
		if format := leader.lastReign.Format(); format != 3 {
			s.Fatalf("got the format %d, want 3", format)
		}
		leader.disconnect(a)
		time.Sleep(5 * time.Second)
		successor.write(quorum.Entry{"x", "lost"})
		successor.crash()
		s.wipe(a)
		leader.reconnect(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

// The nodes forget a term and promise it again, so the former leader's batches look newer than its successor's.
func TestARepeatedTermDoesNotHideALoss(t *testing.T) {
	for name, loseData := range map[string]func(s *scenario, successor *scriptedReplica){
		"only the successor's batches can tell": func(s *scenario, successor *scriptedReplica) {
			successor.crash()
			s.restartNodes()
		},
		"only the successor can tell": func(s *scenario, _ *scriptedReplica) { s.wipe(all...) },
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				old := s.openReplica("old", quorum.OpenByHand)
				old.elect()
				time.Sleep(1100 * time.Millisecond)
				for range 10 {
					old.listFollowers()
				}
				old.disconnect(all...)
				s.wipe(all...)
				s.term--
				fresh := s.startManualReplica("fresh")
				fresh.Elect(s.Context(), s.term+1)
				synctest.Wait()
				fresh.write(ttl(time.Hour))
				if got, want := fresh.lastReign.Term(), old.lastReign.Term(); got != want {
					s.Fatalf("got the term %d, want %d again", got, want)
				}

				loseData(s, fresh)
				old.reconnect(all...)
				s.term++
				old.elect()
				time.Sleep(1100 * time.Millisecond)

				if !old.isLeading() || pauseOf(old.lastReign) < 59*time.Minute {
					s.Errorf("old leads: %t, with a pause of %v; want it to pause for 1h",
						old.isLeading(), pauseOf(old.lastReign))
				}
			})
		})
	}
}

// A cold start drops the batches that the leader keeps, so it cannot look this one up among them.
func TestAStrangersOldBatchOnANodeCausesThePause(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		leader.listFollowers()
		leader.disconnect(a)
		for range 100 {
			leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		}

		// Meanwhile a replica that the leader never knew commits a batch, and crashes.
		stranger := s.startOnOneNode("stranger")
		stranger.write(quorum.Entry{"x", "lost"})
		stranger.crash()
		bringBack := s.saveNodes()

		// The empty node shows nothing of that, but its old snapshot does.
		s.wipe(a)
		leader.reconnect(a)
		s.expectSkippedPause(leader.scriptedReplica)
		bringBack()
		s.expectPauseAfterLoss(time.Hour)
	})
}

// skipPauseOverHiddenLoss has a stranger, a replica that the leader never knew, grant a lease of two hours. The
// onlooker follows the stranger and sees that. Both are cut off, the node loses the lease, and the leader skips the
// pause.
func (s *scenario) skipPauseOverHiddenLoss(
	options ...func(*quorum.Config),
) (leader, follower, stranger, onlooker oneNodeReplica) {
	leader, follower, failOver := s.startLeaderAndFollower(options...)
	leader.disconnect(a)
	follower.disconnect(a)
	stranger, onlooker = s.startOnOneNode("stranger"), s.startOnOneNode("onlooker")
	stranger.write(quorum.Entry{"x", "lost"}, ttl(2*time.Hour))
	s.awaitReconnects()
	stranger.disconnect(a)
	onlooker.disconnect(a)
	failOver()
	leader.reconnect(a)
	follower.reconnect(a)
	s.expectSkippedPause(leader.scriptedReplica)
	return leader, follower, stranger, onlooker
}

// rejoin has a replica connect to the leader, with which it exchanges the skipped pauses.
func (p oneNodeReplica) rejoin(leader *scriptedReplica) {
	p.reconnect(a)
	fromLeader := leader.MergeSkips(nil)
	fromFollower := p.MergeSkips(fromLeader)
	p.MergeSkips(leader.MergeSkips(fromFollower))
}

func TestAReplicaThatSawAHiddenLossCausesOnePause(t *testing.T) {
	for _, test := range []struct {
		name          string
		followerFirst bool
	}{
		{name: "the stranger comes back first"},
		{name: "its follower comes back first", followerFirst: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader, _, early, late := s.skipPauseOverHiddenLoss()
				if test.followerFirst {
					early, late = late, early
				}

				early.rejoin(leader.scriptedReplica)
				next := s.expectPauseAfterLoss(2 * time.Hour)

				// Once the operator has ended that pause, neither replica causes another.
				next.lastReign.EndRest()
				early.rejoin(next)
				late.rejoin(next)
				s.expectPause(0)
			})
		})
	}
}

func TestAHiddenLossCausesAPauseUnderALaterLeader(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, stranger, _ := s.skipPauseOverHiddenLoss()
		follower.rejoin(leader.scriptedReplica)
		leader.crash()
		s.expectPause(0)
		stranger.rejoin(follower.scriptedReplica)
		s.expectPauseAfterLoss(2 * time.Hour)
	})
}

func TestALatePauseKeepsToTheOperatorsBound(t *testing.T) {
	runScenario(t, func(s *scenario) {
		boundPause := func(cfg *quorum.Config) { cfg.RecoveryPauseMax = new(time.Minute) }
		leader, _, stranger, _ := s.skipPauseOverHiddenLoss(boundPause)
		stranger.rejoin(leader.scriptedReplica)
		state := s.expectPause(time.Minute).lastReign.State()
		if state[quorum.KeyIncomplete] != "" {
			s.Errorf("got the state %v, want one that keeps its budgets", state)
		}
	})
}

func TestARollingRestartAfterASkipCausesNoPause(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		failOver()
		s.expectSkippedPause(leader.scriptedReplica)
		for i, old := range []oneNodeReplica{follower, leader} {
			old.rejoin(s.onlyLeader())
			old.Close()
			old.stopped = true
			time.Sleep(time.Second)
			restarted := s.startOnOneNode(fmt.Sprint("restarted", i))
			restarted.rejoin(s.onlyLeader())
			if got := len(restarted.MergeSkips(nil)); got != 1 {
				s.Errorf("%s knows of %d skips, want 1", restarted.name, got)
			}
			state := s.expectPause(0).lastReign.State()
			if state[quorum.KeyIncomplete] != "" {
				s.Errorf("got the state %v, want nothing incomplete", state)
			}
		}
	})
}
