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

// These tests are about which data survives a loss, and what the operator is told.

// loseAll has node a die, and the others lose their data. It returns when all election timeouts have long passed.
func (s *scenario) loseAll() {
	for _, p := range s.replicas {
		p.disconnect(a)
	}
	s.wipe(b, c)
	time.Sleep(10 * time.Second)
}

// giveUp is the operator's command to go on without node a.
func (p *scriptedReplica) giveUp() error {
	ctx, cancel := context.WithTimeout(p.s.Context(), 20*time.Second)
	defer cancel()
	return p.Recover(ctx, []string{"a"})
}

func (p *scriptedReplica) mustGiveUp() {
	p.s.Helper()
	if err := p.giveUp(); err != nil {
		p.s.Fatal(err)
	}
}

func (s *scenario) expectNoLeader() {
	s.Helper()
	time.Sleep(10 * time.Second)
	for _, p := range s.replicas {
		if p.isLeading() {
			s.Errorf("got the leader %s, want all to wait for node a", p.name)
		}
	}
}

func TestTheSameStateSurvivesWhicheverReplicaGivesUpANode(t *testing.T) {
	for i, name := range []string{"leader", "follower", "fresh replica"} {
		// The others wait for five seconds.
		for late := time.Duration(0); late <= 4500*time.Millisecond; late += 900 * time.Millisecond {
			t.Run(fmt.Sprintf("the %s does, and the leader is %v late", name, late), func(t *testing.T) {
				runScenario(t, func(s *scenario) {
					leader := s.startReplica("leader")
					leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
					s.startReplica("follower")
					s.loseAll()
					s.wipe(a) // The fresh replica must see no state before it is cut off.
					s.openReplica("fresh", quorum.Open).disconnect(a)
					time.Sleep(10 * time.Second)
					leader.disconnect(b, c)
					time.AfterFunc(late, func() {
						leader.gates[b].reset(false)
						leader.gates[c].reset(false)
					})
					s.replicas[i].mustGiveUp()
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

// The nodes stay connected, and the offer comes shortly before the follower's election timeout.
func TestAnOfferStartsTheElectionTimeoutOver(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		s.startReplica("follower")
		leader.hold("report", all...)
		leader.hold("promise", all...)
		for _, node := range s.nodes {
			node.DeleteKey(quorum.KeySecret)
		}
		time.Sleep(time.Second)
		leader.deliverHeld("report", all...)
		time.Sleep(1490 * time.Millisecond)
		if got := record(s.T, s.nodes[a]).Promised.Replica; got != "leader" {
			s.Errorf("got a vote for the %s, want it to wait for the replica that offers its state", got)
		}
	})
}

func TestARecoveryGoesOnWithoutTheOfferOfADeadReplica(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		leader.write(ttl(time.Hour))
		follower := s.startReplica("follower")
		s.loseAll()
		leader.crash()
		follower.mustGiveUp()
		s.expectPause(time.Hour)
	})
}

func TestANodeIsGivenUpForOneRecoveryOnly(t *testing.T) {
	runScenario(t, func(s *scenario) {
		s.startReplica("leader")
		follower := s.startReplica("follower")
		s.loseAll()
		follower.mustGiveUp()
		s.loseAll()
		s.expectNoLeader()
	})
}

func TestARecoveryThatFailedGivesUpNothingLater(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader, follower := s.startReplica("leader"), s.startReplica("follower")
		s.loseAll()
		leader.disconnect(b)
		follower.disconnect(b)
		if err := follower.giveUp(); err == nil || !strings.Contains(err.Error(), "first start an empty Redis") {
			s.Fatalf("got %v from a recovery with one node, want the advice to start another", err)
		}
		time.Sleep(4 * time.Second)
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

func (p *scriptedReplica) rotate(secret string) {
	p.write()
	p.lastReign.ReplaceSecret(secret)
	time.Sleep(time.Second)
}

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
				leader := s.startReplica("leader")
				leader.write(quorum.Entry{"fence", "500"})
				leader.rotate(test.stored)
				rollBack := s.saveNodes()
				leader.rotate(test.known)
				s.startReplica("follower")
				leader.crash()
				rollBack()
				if got := s.expectPause(0).lastReign.State()[quorum.KeySecret]; got != test.want {
					s.Errorf("got the secret %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestAFollowerTakesTheEarlierSecretOfAWinnerThatKnewNoOther(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		leader.rotate("A")
		rollBack := s.saveNodes()
		leader.rotate("B,A:900")
		follower := s.startManualReplica("follower")
		time.Sleep(time.Second)
		leader.crash()
		rollBack()
		s.openReplica("restarted", quorum.Open)
		s.expectPause(0)
		if got := follower.Secret(); got != "A" {
			s.Errorf("got the secret %q, want A", got)
		}
	})
}

// expectOutdated checks from when a leader says that its state is. It allows for the heartbeats of a leader that is cut
// off.
func (s *scenario) expectOutdated(leader *scriptedReplica, want time.Time) {
	s.Helper()
	if got := leader.lastReign.Outdated(); got.Sub(want).Abs() > 2*time.Second {
		s.Errorf("got a state that is outdated since %v, want %v", got, want)
	}
}

func TestAFormerLeaderSaysFromWhenItsOutdatedStateIs(t *testing.T) {
	for name, interrupted := range map[string]bool{"at once": false, "after a reload that failed": true} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				first, second := s.startReplica("first"), s.startReplica("second")
				first.disconnect(all...)
				deposed := time.Now()
				time.Sleep(5 * time.Second)
				first.reconnect(all...)
				time.Sleep(time.Minute)
				second.crash()
				s.wipe(all...)
				if interrupted {
					first.hold("end", all...)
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

func TestAnOfferShowsAFormerLeaderThatItsStateIsOutdated(t *testing.T) {
	runScenario(t, func(s *scenario) {
		_, second := s.twoLeaders()
		deposed := time.Now().Add(-5 * time.Second)
		second.reconnect(a, b)
		s.expectOutdated(s.expectPause(time.Hour), deposed)
	})
}

func TestOnlyTheReplicaThatLedLastRulesOutAnOldSecret(t *testing.T) {
	runScenario(t, func(s *scenario) {
		_, second := s.twoLeaders()
		second.reconnect(a, b)
		if !s.expectPause(time.Hour).lastReign.SecretMayBeOld() {
			s.Error("a former leader rules out an old secret, want it to doubt a state that it knows to be outdated")
		}
		s.wipe(all...)
		if s.expectPause(time.Hour).lastReign.SecretMayBeOld() {
			s.Error("the last leader doubts its secret, want it to rule out an old one")
		}
	})
}

func TestAFollowerSaysFromWhenASnapshotIs(t *testing.T) {
	runScenario(t, func(s *scenario) {
		leader := s.startReplica("leader")
		rollBack := s.saveNodes()
		taken := time.Now()
		time.Sleep(time.Minute)
		s.startReplica("follower")
		leader.crash()
		rollBack()
		s.expectOutdated(s.expectPause(0), taken)
	})
}

// warningCounter counts the warnings that permits may be held twice.
type warningCounter struct{ lossWarnings atomic.Int64 }

func (l *warningCounter) attach(cfg *quorum.Config) {
	cfg.Log = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *warningCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("permits may be held twice")) {
		l.lossWarnings.Add(1)
	}
	return len(line), nil
}

func TestAFormerLeaderWarnsOnceOfALossThatItMissed(t *testing.T) {
	for name, test := range map[string]struct {
		meanwhile func(s *scenario, rollBack func())
		want      int64
	}{
		"a failover":                           {func(s *scenario, _ func()) { s.startReplica("next") }, 0},
		"rotations":                            {func(s *scenario, _ func()) { s.startReplica("next").rotate("C,B:900") }, 0},
		"a loss from which it recovers itself": {func(s *scenario, _ func()) { s.wipe(all...) }, 0},
		"a fresh start that has written more batches": {func(s *scenario, _ func()) {
			s.wipe(all...)
			s.startReplica("next")
			time.Sleep(time.Minute)
		}, 1},
		"a start from a snapshot": {func(s *scenario, rollBack func()) {
			rollBack()
			s.startReplica("next")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(s *scenario) {
				var log warningCounter
				former := s.openReplica("former", quorum.Open, log.attach)
				time.Sleep(3 * time.Second)
				rollBack := s.saveNodes()
				time.Sleep(20 * time.Second)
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
