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
func (s *stage) loseAll() {
	for _, p := range s.players {
		p.cut(a)
	}
	s.wipe(b, c)
	time.Sleep(10 * time.Second)
}

// giveUp is the operator's command to go on without node a.
func (p *player) giveUp() error {
	ctx, cancel := context.WithTimeout(p.s.Context(), 20*time.Second)
	defer cancel()
	return p.Recover(ctx, []string{"a"})
}

func (p *player) mustGiveUp() {
	p.s.Helper()
	if err := p.giveUp(); err != nil {
		p.s.Fatal(err)
	}
}

func (s *stage) expectNoLeader() {
	s.Helper()
	time.Sleep(10 * time.Second)
	for _, p := range s.players {
		if p.leads() {
			s.Errorf("got the leader %s, want all to wait for node a", p.name)
		}
	}
}

func TestTheSameStateSurvivesWhicheverReplicaGivesUpANode(t *testing.T) {
	for i, name := range []string{"leader", "follower", "fresh replica"} {
		for late := time.Duration(0); late <= 4500*time.Millisecond; late += 900 * time.Millisecond { // The others wait for five seconds.
			t.Run(fmt.Sprintf("the %s does, and the leader is %v late", name, late), func(t *testing.T) {
				play(t, func(s *stage) {
					leader := s.live("leader")
					leader.write(quorum.Entry{"x", "new"}, ttl(time.Hour))
					s.live("follower")
					s.loseAll()
					s.wipe(a) // The fresh replica must see no state before it is cut off.
					s.join("fresh", quorum.Open).cut(a)
					time.Sleep(10 * time.Second)
					leader.cut(b, c)
					time.AfterFunc(late, func() {
						leader.roads[b].close(false)
						leader.roads[c].close(false)
					})
					s.players[i].mustGiveUp()
					s.reconnect() // Recover can return just before Config.Lead is called.
					if !leader.leads() {
						s.Fatal("got another leader, want the one that has the state")
					}
					s.expectOutdated(leader, time.Time{})
					s.expect("new", b, c)
				})
			})
		}
	}
}

// The nodes stay connected, and the offer comes shortly before the follower's election timeout.
func TestAnOfferStartsTheElectionTimeoutOver(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		s.live("follower")
		leader.hold("report", all...)
		leader.hold("promise", all...)
		for _, node := range s.nodes {
			node.DeleteKey(quorum.KeySecret)
		}
		time.Sleep(time.Second)
		leader.let("report", all...)
		time.Sleep(1490 * time.Millisecond)
		if got := record(s.T, s.nodes[a]).Promised.Replica; got != "leader" {
			s.Errorf("got a vote for the %s, want it to wait for the replica that offers its state", got)
		}
	})
}

func TestARecoveryGoesOnWithoutTheOfferOfADeadReplica(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		leader.write(ttl(time.Hour))
		follower := s.live("follower")
		s.loseAll()
		leader.dies()
		follower.mustGiveUp()
		s.expectPause(time.Hour)
	})
}

func TestANodeIsGivenUpForOneRecoveryOnly(t *testing.T) {
	play(t, func(s *stage) {
		s.live("leader")
		follower := s.live("follower")
		s.loseAll()
		follower.mustGiveUp()
		s.loseAll()
		s.expectNoLeader()
	})
}

func TestARecoveryThatFailedGivesUpNothingLater(t *testing.T) {
	play(t, func(s *stage) {
		leader, follower := s.live("leader"), s.live("follower")
		s.loseAll()
		leader.cut(b)
		follower.cut(b)
		if err := follower.giveUp(); err == nil || !strings.Contains(err.Error(), "first start an empty Redis") {
			s.Fatalf("got %v from a recovery with one node, want the advice to start another", err)
		}
		time.Sleep(4 * time.Second)
		leader.mend(b)
		s.expectNoLeader()
	})
}

// snapshot returns a function that restarts all nodes with what they have now.
func (s *stage) snapshot() (rollBack func()) {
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

func (p *player) rotate(secret string) {
	p.write()
	p.last.ReplaceSecret(secret)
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
			play(t, func(s *stage) {
				leader := s.live("leader")
				leader.write(quorum.Entry{"fence", "500"})
				leader.rotate(test.stored)
				rollBack := s.snapshot()
				leader.rotate(test.known)
				s.live("follower")
				leader.dies()
				rollBack()
				if got := s.expectPause(0).last.State()[quorum.KeySecret]; got != test.want {
					s.Errorf("got the secret %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestAFollowerTakesTheEarlierSecretOfAWinnerThatKnewNoOther(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		leader.rotate("A")
		rollBack := s.snapshot()
		leader.rotate("B,A:900")
		follower := s.enter("follower")
		time.Sleep(time.Second)
		leader.dies()
		rollBack()
		s.join("restarted", quorum.Open)
		s.expectPause(0)
		if got := follower.Secret(); got != "A" {
			s.Errorf("got the secret %q, want A", got)
		}
	})
}

// expectOutdated checks from when a leader says that its state is. It allows for the heartbeats of a leader that is cut off.
func (s *stage) expectOutdated(leader *player, want time.Time) {
	s.Helper()
	if got := leader.last.Outdated(); got.Sub(want).Abs() > 2*time.Second {
		s.Errorf("got a state that is outdated since %v, want %v", got, want)
	}
}

func TestAFormerLeaderSaysFromWhenItsOutdatedStateIs(t *testing.T) {
	for name, interrupted := range map[string]bool{"at once": false, "after a reload that failed": true} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				first, second := s.live("first"), s.live("second")
				first.cut(all...)
				deposed := time.Now()
				time.Sleep(5 * time.Second)
				first.mend(all...)
				time.Sleep(time.Minute)
				second.dies()
				s.wipe(all...)
				if interrupted {
					first.hold("end", all...)
					time.Sleep(5 * time.Second)
					first.mend(all...)
				}
				s.expectOutdated(s.expectPause(0), deposed)
				s.wipe(all...) // This time it has the newest state.
				s.expectOutdated(s.expectPause(0), time.Time{})
			})
		})
	}
}

func TestAnOfferShowsAFormerLeaderThatItsStateIsOutdated(t *testing.T) {
	play(t, func(s *stage) {
		_, second := s.twoLeaders()
		deposed := time.Now().Add(-5 * time.Second)
		second.mend(a, b)
		s.expectOutdated(s.expectPause(time.Hour), deposed)
	})
}

func TestOnlyTheReplicaThatLedLastRulesOutAnOldSecret(t *testing.T) {
	play(t, func(s *stage) {
		_, second := s.twoLeaders()
		second.mend(a, b)
		if !s.expectPause(time.Hour).last.SecretMayBeOld() {
			s.Error("a former leader rules out an old secret, want it to doubt a state that it knows to be outdated")
		}
		s.wipe(all...)
		if s.expectPause(time.Hour).last.SecretMayBeOld() {
			s.Error("the last leader doubts its secret, want it to rule out an old one")
		}
	})
}

func TestAFollowerSaysFromWhenASnapshotIs(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.live("leader")
		rollBack := s.snapshot()
		taken := time.Now()
		time.Sleep(time.Minute)
		s.live("follower")
		leader.dies()
		rollBack()
		s.expectOutdated(s.expectPause(0), taken)
	})
}

// logbook counts the warnings that permits may be held twice.
type logbook struct{ lossWarnings atomic.Int64 }

func (l *logbook) attach(cfg *quorum.Config) {
	cfg.Log = slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *logbook) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("permits may be held twice")) {
		l.lossWarnings.Add(1)
	}
	return len(line), nil
}

func TestAFormerLeaderWarnsOnceOfALossThatItMissed(t *testing.T) {
	for name, test := range map[string]struct {
		meanwhile func(s *stage, rollBack func())
		want      int64
	}{
		"a failover":                           {func(s *stage, _ func()) { s.live("next") }, 0},
		"rotations":                            {func(s *stage, _ func()) { s.live("next").rotate("C,B:900") }, 0},
		"a loss from which it recovers itself": {func(s *stage, _ func()) { s.wipe(all...) }, 0},
		"a fresh start that has written more batches": {func(s *stage, _ func()) {
			s.wipe(all...)
			s.live("next")
			time.Sleep(time.Minute)
		}, 1},
		"a start from a snapshot": {func(s *stage, rollBack func()) {
			rollBack()
			s.live("next")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				var log logbook
				former := s.join("former", quorum.Open, log.attach)
				time.Sleep(3 * time.Second)
				rollBack := s.snapshot()
				time.Sleep(20 * time.Second)
				former.cut(all...)
				test.meanwhile(s, rollBack)
				time.Sleep(3 * time.Second)
				former.mend(all...)
				s.expectPause(0)
				if got := log.lossWarnings.Load(); got != test.want {
					s.Errorf("got %d warnings, want %d", got, test.want)
				}
			})
		})
	}
}
