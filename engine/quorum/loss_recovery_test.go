package quorum_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// These tests are about which state survives when most nodes lose their data, and what the operator is told. An
// election then needs every node that the operator has not "given up" as lost for good. The last leader "offers" the
// state in its memory by a report on the nodes, so that the other servers let it win.
//
// A scenario (scenario_test.go) has the nodes a, b and c, in virtual time. The server that starts first leads. wipe
// restarts nodes empty, and writing ttl(d) stands for granting a lease of d. expectPause(d) waits 6 s, checks that the
// only leader pauses grants for d, and returns that leader.

// loseAll has node a die, and the others lose their data. It returns when all election timeouts have long passed.
func (s *scenario) loseAll() {
	for _, p := range s.servers {
		p.disconnect(a)
	}
	s.wipe(b, c)
	time.Sleep(10 * time.Second)
}

// giveUp is the operator's command to go on without node a.
func (p *scriptedServer) giveUp() error {
	ctx, cancel := context.WithTimeout(p.s.Context(), 20*time.Second)
	defer cancel()
	return p.Recover(ctx, []string{"a"})
}

func (p *scriptedServer) mustGiveUp() {
	p.s.Helper()
	if err := p.giveUp(); err != nil {
		p.s.Fatal(err)
	}
}

// expectNoLeader checks that no server leads, even after several election timeouts.
func (s *scenario) expectNoLeader() {
	s.Helper()
	time.Sleep(10 * time.Second)
	for _, p := range s.servers {
		if p.isLeading() {
			s.Errorf("got the leader %s, want all to wait for node a", p.name)
		}
	}
}

// Only the leader's memory still has x=new. If the server that gets the operator's command won, x would be lost.
func TestTheSameStateSurvivesWhicheverServerGivesUpANode(t *testing.T) {
	for i, name := range []string{"leader", "follower", "fresh server"} {
		// The other servers wait five seconds for the leader, so each of these delays is short enough.
		for late := time.Duration(0); late <= 4500*time.Millisecond; late += 900 * time.Millisecond {
			t.Run(fmt.Sprintf("the %s does, and the leader is %v late", name, late), func(t *testing.T) {
				runScenario(t, func(s *scenario) {
					leader := s.startServer("leader")
					leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
					s.startServer("follower")
					s.loseAll()
					s.wipe(a) // The fresh server must see no state before it is cut off.
					s.openServer("fresh", quorum.Open).disconnect(a)
					time.Sleep(10 * time.Second)
					leader.disconnect(b, c)
					time.AfterFunc(late, func() { leader.allowReconnect(b, c) })
					s.servers[i].mustGiveUp()
					s.awaitReconnects() // Recover can return just before Config.Lead is called.
					if !leader.isLeading() {
						s.Fatal("got another leader, want the one that has the state")
					}
					s.expectOutdated(leader, time.Time{})
					s.expectNextLeaderHas("new", b, c)
				})
			})
		}
	}
}

// All nodes lose a key but stay connected, and the leader's requests for votes are held back. Its offer
// arrives after a second, shortly before the follower's election timeout. The follower must then wait a whole timeout
// again, or it would win with the damaged state.
func TestAnOfferStartsTheElectionTimeoutOver(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startServer("leader")
		s.startServer("follower")
		leader.hold("report", all...)
		leader.hold("vote", all...)
		for _, node := range s.nodes {
			node.DeleteKey(quorum.KeySecret)
		}
		time.Sleep(time.Second)
		leader.deliverHeld("report", all...)
		time.Sleep(1490 * time.Millisecond) // The shortest election timeout is 1.5 s.
		if got := record(s.T, s.nodes[a]).VotedFor.ServerID; got != "leader" {
			s.Errorf("got a vote for the %s, want it to wait for the server that offers its state", got)
		}
	})
}

func TestARecoveryGoesOnWithoutTheOfferOfADeadServer(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startServer("leader")
		leader.write(ttl(time.Hour))
		follower := s.startServer("follower")
		s.loseAll()
		leader.crash()
		follower.mustGiveUp()
		s.expectPause(time.Hour)
	})
}

func TestANodeIsGivenUpForOneRecoveryOnly(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.startServer("leader")
		follower := s.startServer("follower")
		s.loseAll()
		follower.mustGiveUp()
		s.loseAll()
		s.expectNoLeader()
	})
}

func TestARecoveryThatFailedGivesUpNothingLater(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower := s.startServer("leader"), s.startServer("follower")
		s.loseAll()
		leader.disconnect(b)
		follower.disconnect(b)
		if err := follower.giveUp(); err == nil || !strings.Contains(err.Error(), "first start an empty Redis") {
			s.Fatalf("got %v from a recovery with one node, want the advice to start another", err)
		}
		time.Sleep(4 * time.Second) // The failed command's report on node c expires in this time.
		leader.reconnect(b)
		s.expectNoLeader()
	})
}

// saveNodes returns a function that restarts all nodes with what they have now.
func (s *scenario) saveNodes() (rollBack func()) {
	var kept []quorum.Snapshot
	for _, node := range s.nodes {
		kept = append(kept, node.Snapshot())
	}
	return func() {
		for n, node := range s.nodes {
			node.Restart(kept[n])
		}
	}
}

// rotate has the leader replace the signing secret. That ends its leadership, so rotate also waits for the
// next election.
func (p *scriptedServer) rotate(secret string) {
	p.write() // This checks that the server leads, and updates lastLeadership.
	p.lastLeadership.ReplaceSecret(secret)
	time.Sleep(time.Second)
}

// The nodes roll back to the secret "stored", while the follower that takes over has seen "known". The loss must not
// undo a rotation, nor invalidate the stored leases, whose fences go up to 500. "B,A:900" means that B signs now, and
// that A signed the leases up to fence 900.
func TestTheSecretThatWasRotatedLaterSignsAfterALoss(t *testing.T) {
	for name, test := range map[string]struct{ stored, known, want string }{
		"no rotation":               {"A", "A", "A"},
		"one rotation":              {"A", "B,A:900", "B,A:900"},
		"secrets that were dropped": {"B,A:400", "D,C:1000", "D,B:1000,A:400"},
		"the state's is later":      {"C,B:450", "B,A:400", "C,B:450"},
		"the fence stood still":     {"B,A:500", "C,B:500", "C,B:500,A:500"},
		"leases after the rotation": {"X", "B,A:400", "B,X:500"},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				leader := s.startServer("leader")
				leader.write(quorum.Entry{"fence", "500"})
				leader.rotate(test.stored)
				rollBack := s.saveNodes()
				leader.rotate(test.known)
				s.startServer("follower")
				leader.crash()
				rollBack()
				if got := s.expectPause(0).lastLeadership.State()[quorum.KeySecret]; got != test.want {
					s.Errorf("got the secret %q, want %q", got, test.want)
				}
			})
		})
	}
}

// The follower saw the rotation to B, but never campaigns. If it kept B, it could not connect to the new leader.
func TestAFollowerTakesTheEarlierSecretOfAWinnerThatKnewNoOther(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startServer("leader")
		leader.rotate("A")
		rollBack := s.saveNodes()
		leader.rotate("B,A:900")
		follower := s.startManualServer("follower")
		time.Sleep(time.Second)
		leader.crash()
		rollBack()
		s.openServer("restarted", quorum.Open)
		s.expectPause(0)
		if got := follower.Secret(); got != "A" {
			s.Errorf("got the secret %q, want A", got)
		}
	})
}

// expectOutdated checks when, by the leader's account, its outdated state was last written. A zero want means that the
// state is not outdated. The tolerance is the 2 s for which a leader that is cut off goes on writing heartbeats.
func (s *scenario) expectOutdated(leader *scriptedServer, want time.Time) {
	s.Helper()
	if got := leader.lastLeadership.Outdated(); got.Sub(want).Abs() > 2*time.Second {
		s.Errorf("got a state that is outdated since %v, want %v", got, want)
	}
}

// The first server is deposed, and follows the second for a minute. Then the second dies together with all data, so
// the only state left is the one from the first leadership.
func TestOutdatedReportsTheAgeOfAFormerLeadersState(t *testing.T) {
	for name, interrupted := range map[string]bool{"at once": false, "after a reload that failed": true} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				first, second := s.startServer("first"), s.startServer("second")
				first.disconnect(all...)
				deposed := time.Now()
				time.Sleep(5 * time.Second)
				first.reconnect(all...)
				time.Sleep(time.Minute)
				second.crash()
				s.wipe(all...)
				if interrupted {
					first.hold("end", all...) // The message that would complete the copy to each node is lost.
					time.Sleep(5 * time.Second)
					first.reconnect(all...)
				}
				s.expectOutdated(s.expectPause(0), deposed)
				s.wipe(all...) // This time it has the newest state.
				s.expectOutdated(s.expectPause(0), time.Time{})
			})
		})
	}
}

// In twoLeaders, the first leader is cut off for 5 s and misses its successor's lease of an hour. Then all nodes are
// wiped. The successor reaches only two nodes, so it can offer its state, but the first server wins.
func TestAnOfferShowsAFormerLeaderThatItsStateIsOutdated(t *testing.T) {
	runScenario(t, func(s *scenario) {
		_, second := s.twoLeaders()
		deposed := time.Now().Add(-5 * time.Second)
		second.reconnect(a, b)
		s.expectOutdated(s.expectPause(time.Hour), deposed)
	})
}

// As in the test above, the first server wins with an outdated state, so it may have missed a rotation of the secret.
// At the second loss it is the last leader, and can have missed none.
func TestOnlyTheServerThatLedLastRulesOutAnOldSecret(t *testing.T) {
	runScenario(t, func(s *scenario) {
		_, second := s.twoLeaders()
		second.reconnect(a, b)
		if !s.expectPause(time.Hour).lastLeadership.SecretMayBeOld() {
			s.Error("a former leader rules out an old secret, want it to doubt a state that it knows to be outdated")
		}
		s.wipe(all...)
		if s.expectPause(time.Hour).lastLeadership.SecretMayBeOld() {
			s.Error("the last leader doubts its secret, want it to rule out an old one")
		}
	})
}

func TestAFollowerSaysFromWhenASnapshotIs(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startServer("leader")
		rollBack := s.saveNodes()
		taken := time.Now()
		time.Sleep(time.Minute)
		s.startServer("follower")
		leader.crash()
		rollBack()
		s.expectOutdated(s.expectPause(0), taken)
	})
}

// warningCounter counts the warnings that permits may be held twice.
type warningCounter struct{ lossWarnings atomic.Int64 }

// attach is an option that sends a server's log to the counter.
func (l *warningCounter) attach(cfg *quorum.Config) {
	cfg.Log = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *warningCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("permits may be held twice")) {
		l.lossWarnings.Add(1)
	}
	return len(line), nil
}

// The former leader is cut off during "meanwhile". It must warn only if another server has taken over with a state
// that lacks committed batches.
func TestAFormerLeaderWarnsOnceOfALossThatItMissed(t *testing.T) {
	for name, test := range map[string]struct {
		meanwhile func(s *scenario, rollBack func())
		want      int64
	}{
		"a failover": {func(s *scenario, _ func()) { s.startServer("next") }, 0},
		"rotations": {
			func(s *scenario, _ func()) { s.startServer("next").rotate("C,B:900") }, 0,
		},
		"a loss from which it recovers itself": {func(s *scenario, _ func()) { s.wipe(all...) }, 0},
		"a fresh start that has written more batches": {func(s *scenario, _ func()) {
			s.wipe(all...)
			s.startServer("next")
			time.Sleep(time.Minute)
		}, 1},
		"a start from a snapshot": {func(s *scenario, rollBack func()) {
			rollBack()
			s.startServer("next")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				var log warningCounter
				former := s.openServer("former", quorum.Open, log.attach)
				time.Sleep(3 * time.Second)
				rollBack := s.saveNodes()
				time.Sleep(20 * time.Second) // The snapshot falls behind by about 50 heartbeats.
				former.disconnect(all...)
				test.meanwhile(s, rollBack)
				time.Sleep(3 * time.Second)
				former.reconnect(all...)
				s.expectPause(0)
				if got := log.lossWarnings.Load(); got != test.want {
					s.Errorf("got %d warnings, want %d", got, test.want)
				}
			})
		})
	}
}
