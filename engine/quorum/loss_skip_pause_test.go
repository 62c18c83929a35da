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

// After the nodes have lost data, the election is a "cold start", and grants pause until the lost leases have expired.
// The last leader may skip that pause if each server that it knows "vouches", by a report on the nodes, that nobody
// else has led. A wrong skip grants permits twice. SAFETY.md has the steps, under "The skipped pause".
//
// A scenario (scenario_test.go) has the nodes a, b and c, in virtual time. Most tests here use only node a, as one
// Redis whose failover loses the last writes. The server that starts first leads.
//
//   - wipe restarts nodes empty. saveNodes returns a function that rolls them back to what they have now.
//   - Writing ttl(d) stands for granting a lease of d.
//   - A state that is marked as incomplete loses its budgets' balances.
//   - expectPause(d) waits 6 s, checks that the only leader pauses grants for d, and returns that leader.
//   - hold delays one kind of message: "vote" asks for a vote, "check" confirms the vote, and "end" completes the
//     copy of the winner's state to a node.

// nodeAddress plays the host name of a managed Redis, as one server resolves it. It leads to the node in primary.
type nodeAddress struct {
	primary atomic.Pointer[quorum.Memory]
	// left is an old primary from which the address has moved. While it has lost data, its Record.Left is set.
	left atomic.Pointer[quorum.Memory]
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
	record.Left = c.isLeft() && !record.Intact
	return markShared(record, err)
}

func (c sharedConn) RequestVote(ctx context.Context, v quorum.Vote, cluster quorum.Cluster) (quorum.Record, error) {
	return markShared(c.Conn.RequestVote(ctx, v, cluster))
}

// markShared makes a node in memory look like a Redis, which other servers may reach at any time.
func markShared(record quorum.Record, err error) (quorum.Record, error) {
	record.Alone = false
	return record, err
}

// oneNodeServer is a server with one node. In disconnect and hold, that node is always a, wherever the address leads.
type oneNodeServer struct {
	*scriptedServer
	address *nodeAddress
}

// startOnOneNode starts a server whose only node is a, and gives it the time to lead or to see the leader.
func (s *scenario) startOnOneNode(name string, options ...func(*quorum.Config)) oneNodeServer {
	at := new(nodeAddress)
	at.primary.Store(s.nodes[a])
	p := s.openServer(name, quorum.Open, append(options, func(cfg *quorum.Config) {
		cfg.Nodes = []quorum.Node{quorumtest.NewWire(at)}
	})...)
	time.Sleep(3 * time.Second)
	return oneNodeServer{scriptedServer: p, address: at}
}

// moveTo has the server's address lead to another node, and reconnects it.
func (p oneNodeServer) moveTo(node int) {
	p.disconnect(a)
	p.address.primary.Store(p.s.nodes[node])
	p.s.awaitReconnects()
	p.reconnect(a)
}

// listFollowers has a leader store which servers follow it.
func (p *scriptedServer) listFollowers(followers ...string) {
	p.s.Helper()
	p.write(quorum.Entry{quorum.KeyFollowers, strings.Join(followers, " ")})
}

// startLeaderAndFollower starts a leader with a lease of an hour and its follower, on one node. failOver has that node
// lose the lease.
func (s *scenario) startLeaderAndFollower(
	options ...func(*quorum.Config),
) (leader, follower oneNodeServer, failOver func()) {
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

// expectSkippedPause waits some seconds, after which the server want must lead with x=new and without a pause.
func (s *scenario) expectSkippedPause(want *scriptedServer) {
	s.Helper()
	leader := s.expectPause(0)
	state := leader.lastLeadership.State()
	if leader != want {
		s.Errorf("%s leads, want %s", leader.name, want.name)
	}
	if !leader.lastLeadership.SkippedPause() {
		s.Errorf("%s has skipped no pause, want it to", leader.name)
	}
	if state["x"] != "new" || state[quorum.KeyIncomplete] != "" {
		s.Errorf("%s leads with %v, want x=new and nothing incomplete", leader.name, state)
	}
}

// expectPauseAfterLoss waits until all waits for late servers are over. The leader must then pause for about want.
func (s *scenario) expectPauseAfterLoss(want time.Duration) *scriptedServer {
	s.Helper()
	time.Sleep(8 * time.Second)
	leader := s.onlyLeader()
	if left := pauseOf(leader.lastLeadership); left > want || left < want-10*time.Second {
		s.Errorf("%s pauses for %v, want %v", leader.name, left, want)
	}
	if leader.lastLeadership.SkippedPause() || leader.lastLeadership.State()[quorum.KeyIncomplete] == "" {
		s.Errorf("%s goes on with %v, want a state that is marked as incomplete",
			leader.name, leader.lastLeadership.State())
	}
	return leader
}

// The longest outage is just under the two minutes after which a leader may no longer skip the pause.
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
					if !leader.isLeading() || !leader.lastLeadership.SkippedPause() {
						s.Fatalf("got no leader 1.5s after the node is back, want the last one: %+v", leader.Nodes())
					}
					s.expectSkippedPause(leader.scriptedServer)
				}
			})
		})
	}
}

func TestServersWaitFiveSecondsForEachOtherOnOneNode(t *testing.T) {
	for _, slow := range []string{"leader", "follower"} {
		for late := 500 * time.Millisecond; late < 5*time.Second; late += 700 * time.Millisecond {
			t.Run(fmt.Sprintf("the %s is %v late", slow, late), func(t *testing.T) {
				runScenario(t, func(s *scenario) {
					leader, follower, failOver := s.startLeaderAndFollower()
					p := map[string]oneNodeServer{"leader": leader, "follower": follower}[slow]
					p.disconnect(a)
					failOver()
					time.Sleep(late)
					p.reconnect(a)
					s.expectSkippedPause(leader.scriptedServer)
				})
			})
		}
	}
}

// One follower is back at once, the leader after 4 s, and the other follower after 8 s. The early follower's own wait
// of 5 s ends meanwhile, but it must not campaign while the leader waits for the late follower.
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
		s.expectSkippedPause(leader.scriptedServer)
	})
}

// The follower's report is the new server's only sign that the empty node is not a new cluster.
func TestANewServerWaitsForTheLeaderOfAnEmptyNodeThatHasAReport(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, _, _ := s.startLeaderAndFollower()
		leader.disconnect(a)
		s.wipe(a)
		s.awaitReconnects()
		s.startOnOneNode("new")
		leader.reconnect(a)
		s.expectSkippedPause(leader.scriptedServer)
	})
}

// The second failover erases the vote while the leader waits for its follower. The leader must campaign again at once,
// instead of waiting out the 5 s.
func TestACandidateStopsWaitingForKnownServersWhenItHasLostItsVote(t *testing.T) {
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
		leader := s.startServer("leader")
		s.startServer("follower")
		leader.listFollowers("follower")
		leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		s.wipe(all...)
		s.expectSkippedPause(leader)
		s.expectNextLeaderHas("new", all...)
	})
}

func TestAPauseIsNotSkippedWithoutEveryCondition(t *testing.T) {
	for name, breakCondition := range map[string]func(s *scenario, leader, follower oneNodeServer){
		"the leader died":   func(_ *scenario, leader, _ oneNodeServer) { leader.crash() },
		"the follower died": func(_ *scenario, _, follower oneNodeServer) { follower.crash() },
		// A former follower must vouch for a minute.
		"the follower left 50s ago": func(_ *scenario, leader, follower oneNodeServer) {
			follower.crash()
			leader.listFollowers()
			time.Sleep(50 * time.Second)
		},
		"the outage took over two minutes": func(_ *scenario, leader, follower oneNodeServer) {
			leader.disconnect(a)
			follower.disconnect(a)
			time.Sleep(121 * time.Second)
			leader.allowReconnect(a)
			follower.allowReconnect(a)
		},
		"the follower reports only before the vote": func(_ *scenario, leader, follower oneNodeServer) {
			leader.hold("vote", a)
			time.AfterFunc(time.Second, func() {
				follower.disconnect(a)
				leader.deliverHeld("vote", a)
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

func TestAServerThatLeftOverAMinuteAgoNeedNotVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.crash()
		leader.listFollowers()
		time.Sleep(62 * time.Second)
		failOver()
		s.expectSkippedPause(leader.scriptedServer)
	})
}

// The follower takes over and lists no followers. After the loss it must still pause, because the silent leader that it
// replaced may have led again.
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

// The leader sees the vote for a server that it never listed, but not the batches that follow.
func TestAnUnlistedCandidateMustVouch(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		leader.listFollowers()
		leader.write(ttl(time.Hour))
		unlisted := s.startOnOneNode("unlisted")

		// The leader is cut off until the node has voted for the unlisted server.
		unlisted.hold("check", a)
		leader.disconnect(a)
		s.awaitVoteFor(unlisted)

		// The leader is back just long enough to see that vote, and cannot replace it with a vote for itself.
		leader.allowReconnect(a)
		leader.hold("vote", a)
		s.awaitReconnects()
		leader.disconnect(a)

		// The unlisted server wins and commits, and is then lost together with the data.
		unlisted.deliverHeld("check", a)
		unlisted.mustCommit(quorum.Entry{"x", "lost"})
		unlisted.crash()
		s.wipe(a)
		leader.reconnect(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

// loseElectionTo has a leader see the node's vote for a rival, which makes that rival one of its known servers. The
// rival then leads, and the former leader follows it.
func (p oneNodeServer) loseElectionTo(rival oneNodeServer) {
	rival.hold("check", a)
	p.disconnect(a)
	p.s.awaitVoteFor(rival)
	p.allowReconnect(a)
	p.hold("vote", a)
	p.s.awaitReconnects()
	rival.deliverHeld("check", a)
	rival.listFollowers(p.name)
	p.disconnect(a)
	p.reconnect(a)
}

func (s *scenario) awaitVoteFor(candidate oneNodeServer) {
	for record(s.T, s.nodes[a]).VotedFor.ServerID != candidate.name {
		time.Sleep(10 * time.Millisecond)
	}
}

// The first leader loses an election, and leads again within a minute. The winner has stopped meanwhile, as in a
// rolling deploy, so it cannot vouch and need not.
func TestTheWinnerOfAnElectionNeedNotVouchAfterItHasStoppedCleanly(t *testing.T) {
	runScenario(t, func(s *scenario) {
		first, winner := s.startOnOneNode("first"), s.startOnOneNode("winner")
		first.listFollowers()
		first.loseElectionTo(winner)
		winner.Close()
		time.Sleep(time.Second)
		first.listFollowers()
		first.mustCommit(quorum.Entry{"x", "new"}, ttl(time.Hour))

		s.wipe(a)

		s.expectSkippedPause(first.scriptedServer)
	})
}

// The first leader leads again after its successor has stopped cleanly. The state that it reads does not name the
// stray server, which is only cut off. That server then leads unseen, and is lost together with the data.
func TestAServerThatHasNotStoppedMustVouchAfterAnotherOneHas(t *testing.T) {
	for name, strayThenStop := range map[string]func(s *scenario, first, stray oneNodeServer){
		"it was a follower": func(s *scenario, first, stray oneNodeServer) {
			first.listFollowers("stray")
			stray.disconnect(a)
			first.listFollowers()
			successor := s.startOnOneNode("successor")
			first.loseElectionTo(successor)
			successor.Close()
		},
		"it has led": func(s *scenario, first, stray oneNodeServer) {
			first.loseElectionTo(stray)
			first.disconnect(a)
			stray.disconnect(a)
			successor := s.startOnOneNode("successor")
			successor.listFollowers()
			successor.Close()
			first.reconnect(a)
		},
		"it campaigns after the stop": func(s *scenario, first, stray oneNodeServer) {
			first.listFollowers("stray")
			stray.disconnect(a)
			first.listFollowers()
			successor := s.startOnOneNode("successor")
			first.loseElectionTo(successor)
			first.hold("vote", a) // It sees the stop, but cannot take over yet.
			successor.Close()
			s.awaitReconnects()
			first.disconnect(a)
			stray.allowReconnect(a)
			stray.hold("check", a)
			s.awaitVoteFor(stray)
			stray.disconnect(a)
			first.reconnect(a)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				first, stray := s.startOnOneNode("first"), s.startOnOneNode("stray")
				first.listFollowers()
				strayThenStop(s, first, stray)
				time.Sleep(5 * time.Second)
				first.listFollowers()
				first.mustCommit(ttl(time.Hour))

				first.disconnect(a)
				stray.reconnect(a)
				time.Sleep(5 * time.Second)
				stray.mustCommit(quorum.Entry{"x", "lost"})
				stray.crash()
				s.wipe(a)
				first.reconnect(a)

				s.expectPauseAfterLoss(time.Hour)
			})
		})
	}
}

func TestARecoveryWithoutANodeAlwaysPauses(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startServer("leader")
		leader.listFollowers()
		leader.write(ttl(time.Hour))
		s.loseAll()         // Node a dies, and the others are wiped.
		leader.mustGiveUp() // The operator recovers without node a, which may have had another leader's batches.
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
		time.Sleep(10 * time.Minute) // The dead follower no longer has to vouch, so the second failover adds no pause.
		left := pauseOf(leader.lastLeadership)
		failOver()
		next := s.expectPause(left)
		if !next.lastLeadership.SkippedPause() {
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
		s.expectSkippedPause(leader.scriptedServer)
	})
}

// The leader decides on a pause, but has not stored it when the node is wiped. That the follower vouches in the second
// election must not undo that decision.
func TestAPauseThatIsInterruptedByASecondFailoverIsNotSkipped(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		follower.disconnect(a)
		leader.hold("end", a)
		failOver()
		time.Sleep(6 * time.Second) // The leader stops waiting for the follower after 5 s.
		s.wipe(a)
		leader.reconnect(a)
		follower.reconnect(a)
		s.expectPauseAfterLoss(time.Hour)
	})
}

// splitAcrossTwoPrimaries has the follower grant a lease of two hours on node b, while the leader gets a higher term on
// node a.
func (s *scenario) splitAcrossTwoPrimaries() (leader, follower oneNodeServer) {
	leader, follower, _ = s.startLeaderAndFollower()
	s.nodes[b].Restart(s.nodes[a].Snapshot())
	follower.moveTo(b)
	time.Sleep(8 * time.Second) // The follower waits 5 s for the leader, and then leads on b.
	follower.write(quorum.Entry{"x", "lost"}, ttl(2*time.Hour))
	leader.moveTo(a) // After a reconnect, the leader takes a new term.
	time.Sleep(3 * time.Second)
	old, current := leader.lastLeadership.Term(), follower.lastLeadership.Term()
	if !leader.isLeading() || old <= current {
		s.Fatalf("got the term %d on the old primary, want one above %d", old, current)
	}
	return leader, follower
}

// By its term, the leader's state looks like the newest. In each case, the follower's report or its batches on node b
// must still reveal that the follower has led.
func TestAHigherTermOnTheOldPrimaryDoesNotHideTheGrantsOnTheNewOne(t *testing.T) {
	for name, endSplit := range map[string]func(s *scenario, leader, follower oneNodeServer){
		"both reach the new primary's data": func(s *scenario, leader, _ oneNodeServer) {
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"both reach an empty node": func(s *scenario, leader, _ oneNodeServer) {
			s.wipe(b)
			leader.moveTo(b)
		},
		"only the node tells": func(s *scenario, leader, follower oneNodeServer) {
			follower.crash()
			leader.listFollowers()
			time.Sleep(62 * time.Second) // The dead follower no longer has to vouch.
			s.nodes[b].Restart(s.nodes[b].Snapshot())
			leader.moveTo(b)
		},
		"the other has since followed on the old primary": func(s *scenario, _, follower oneNodeServer) {
			follower.hold("vote", a)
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
				leadership := s.onlyLeader().lastLeadership
				if leadership.SkippedPause() || pauseOf(leadership) < 59*time.Minute {
					s.Errorf("got a pause of %v, want an hour or more", pauseOf(leadership))
				}
			})
		})
	}
}

// A leader that has yet to upgrade storage format 3 has no list of followers, so nobody misses the successor's report.
func TestAFrozenLeaderOfFormat3PausesForASuccessorThatDiedWithTheData(t *testing.T) {
	runScenario(t, func(s *scenario) {
		conn, _ := s.nodes[a].Connect(s.Context())
		format3 := quorum.Cluster{Name: "a single node; format 3"}
		if _, err := conn.RequestVote(s.Context(), quorum.Vote{Term: 1, ServerID: "old"}, format3); err != nil {
			s.Fatal(err)
		}
		leader, successor := s.startOnOneNode("leader"), s.startOnOneNode("successor")
		leader.write(ttl(time.Hour))
		if format := leader.lastLeadership.Format(); format != 3 {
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

// The nodes forget a term and vote in it again. The former leader has written ten batches in that term, so its state
// looks newer than its successor's. Both servers campaign only when the test says so.
func TestARepeatedTermDoesNotHideALoss(t *testing.T) {
	for name, loseData := range map[string]func(s *scenario, successor *scriptedServer){
		"only the successor's batches can tell": func(s *scenario, successor *scriptedServer) {
			successor.crash()
			s.restartNodes()
		},
		"only the successor can tell": func(s *scenario, _ *scriptedServer) { s.wipe(all...) },
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				old := s.openServer("old", quorum.OpenByHand)
				old.elect()
				time.Sleep(1100 * time.Millisecond) // A cold start waits a second for reports.
				for range 10 {
					old.listFollowers()
				}
				old.disconnect(all...)
				s.wipe(all...)
				s.term-- // The next election repeats the last term.
				fresh := s.startManualServer("fresh")
				fresh.Elect(s.Context(), s.term+1)
				synctest.Wait()
				fresh.write(ttl(time.Hour))
				if got, want := fresh.lastLeadership.Term(), old.lastLeadership.Term(); got != want {
					s.Fatalf("got the term %d, want %d again", got, want)
				}

				loseData(s, fresh)
				old.reconnect(all...)
				s.term++ // Unlike elect, Elect has not counted the repeated term.
				old.elect()
				time.Sleep(1100 * time.Millisecond)

				if !old.isLeading() || pauseOf(old.lastLeadership) < 59*time.Minute {
					s.Errorf("old leads: %t, with a pause of %v; want it to pause for 1h",
						old.isLeading(), pauseOf(old.lastLeadership))
				}
			})
		})
	}
}

// A cold start clears the leader's list of recent batches, so the leader cannot look up the stranger's batch there. It
// must still notice that another server wrote that batch.
func TestAStrangersOldBatchOnANodeCausesThePause(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startOnOneNode("leader")
		leader.listFollowers()
		leader.disconnect(a)
		for range 100 { // These uncommitted batches put the leader's batch number far ahead of the stranger's.
			leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
		}

		// Meanwhile a server that the leader never knew commits a batch, and crashes.
		stranger := s.startOnOneNode("stranger")
		stranger.write(quorum.Entry{"x", "lost"})
		stranger.crash()
		bringBack := s.saveNodes()

		// The empty node shows nothing of that, but its old snapshot does.
		s.wipe(a)
		leader.reconnect(a)
		s.expectSkippedPause(leader.scriptedServer)
		bringBack()
		s.expectPauseAfterLoss(time.Hour)
	})
}

// skipPauseOverHiddenLoss has a stranger, a server that the leader never knew, grant a lease of two hours. The
// onlooker follows the stranger and sees that. Both are cut off, the node loses the lease, and the leader skips the
// pause.
func (s *scenario) skipPauseOverHiddenLoss(
	options ...func(*quorum.Config),
) (leader, follower, stranger, onlooker oneNodeServer) {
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
	s.expectSkippedPause(leader.scriptedServer)
	return leader, follower, stranger, onlooker
}

// rejoin has a server connect to the leader, with which it exchanges its recovery events.
func (p oneNodeServer) rejoin(leader *scriptedServer) {
	p.reconnect(a)
	fromLeader := leader.MergeRecoveryEvents(nil)
	fromFollower := p.MergeRecoveryEvents(fromLeader)
	p.MergeRecoveryEvents(leader.MergeRecoveryEvents(fromFollower))
}

func TestAServerThatSawAHiddenLossCausesOnePause(t *testing.T) {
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

				early.rejoin(leader.scriptedServer)
				next := s.expectPauseAfterLoss(2 * time.Hour)

				// Once the operator has ended that pause, neither server causes another.
				next.lastLeadership.EndRecoveryPause()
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
		follower.rejoin(leader.scriptedServer)
		leader.crash()
		s.expectPause(0)
		stranger.rejoin(follower.scriptedServer)
		s.expectPauseAfterLoss(2 * time.Hour)
	})
}

func TestALatePauseKeepsToTheOperatorsBound(t *testing.T) {
	runScenario(t, func(s *scenario) {
		boundPause := func(cfg *quorum.Config) { cfg.RecoveryPauseMax = new(time.Minute) }
		leader, _, stranger, _ := s.skipPauseOverHiddenLoss(boundPause)
		stranger.rejoin(leader.scriptedServer)
		state := s.expectPause(time.Minute).lastLeadership.State()
		if state[quorum.KeyIncomplete] != "" {
			s.Errorf("got the state %v, want one that keeps its budgets", state)
		}
	})
}

func TestARollingRestartAfterASkipCausesNoPause(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower, failOver := s.startLeaderAndFollower()
		failOver()
		s.expectSkippedPause(leader.scriptedServer)
		// Each new server learns of the skipped pause, and must not take the later commits that it sees for a
		// hidden loss.
		for i, old := range []oneNodeServer{follower, leader} {
			old.rejoin(s.onlyLeader())
			old.Close()
			old.stopped = true
			time.Sleep(time.Second)
			restarted := s.startOnOneNode(fmt.Sprint("restarted", i))
			restarted.rejoin(s.onlyLeader())
			if got := len(restarted.MergeRecoveryEvents(nil)); got != 1 {
				s.Errorf("%s knows of %d recovery events, want 1", restarted.name, got)
			}
			state := s.expectPause(0).lastLeadership.State()
			if state[quorum.KeyIncomplete] != "" {
				s.Errorf("got the state %v, want nothing incomplete", state)
			}
		}
	})
}
