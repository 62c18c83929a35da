package engine

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
)

// When the only Redis fails over and comes back empty, grants normally pause for the longest TTL in use. The leader may
// skip that pause if it has the state in memory, and all its followers vouch that nobody else has led meanwhile. These
// tests check when it does. "The skipped pause" in SAFETY.md has the rules.

// newOneNodeWorld starts a leader and a follower on one node. The semaphore "api" has a quota of 10 calls a month, and
// "long" has a lease of 20 minutes. So a pause after a loss of data lasts 20 minutes.
func newOneNodeWorld(t *testing.T) (w *world, leader, follower *server, lease Lease) {
	w = newWorld(t, 1)
	w.nodes = w.nodes[:1]
	leader, follower = w.start("leader"), w.start("follower")
	limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"calls": {Amount: 10, Window: "month"}}}
	if _, _, err := leader.Put(t.Context(), "api", Definition{Limit: 5, Limits: limits}, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	return w, leader, follower, mustAcquire(t, follower, "long", 20*time.Minute)
}

func mustAcquire(t *testing.T, r *server, name string, ttl time.Duration) Lease {
	t.Helper()
	request := mutexRequest(name, noWait)
	request.TTL = ttl
	return requestLease(r.Engine, request, notRenewed).awaitGrant(t)
}

// failOverToEmptyNode empties the only node, and gives the servers 10 s to recover. That is twice as long as they
// wait for each other.
func (w *world) failOverToEmptyNode() {
	synctest.Wait() // A poll that is due now must not come between the next two calls.
	w.nodes[0].Restart(quorum.Snapshot{})
	// Without this extra connection, the first server to come back would conclude that there are no other servers.
	_, _ = w.nodes[0].Connect(w.t.Context())
	time.Sleep(10 * time.Second)
}

// expectPause checks the pause, to the minute, and that the quota was emptied if and only if there is one.
func expectPause(t *testing.T, want time.Duration, servers ...*server) {
	t.Helper()
	for _, r := range servers {
		if got := r.RecoveryPause().Round(time.Minute); got != want {
			t.Errorf("%s pauses for %v, want %v", r.name, got, want)
		}
		if leader, _ := r.Leader(); !leader.Self {
			continue
		}
		if api, err := r.Semaphore(t.Context(), "api"); err != nil || api.Status.Emptied != (want > 0) {
			t.Errorf("the quota is emptied: %t, with the error %v; want %t", api.Status.Emptied, err, want > 0)
		}
	}
}

func TestAFailoverOfTheOnlyNodeKeepsLeasesAndQuotas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, leader, follower, lease := newOneNodeWorld(t)
		w.failOverToEmptyNode()
		expectPause(t, 0, leader, follower)
		if _, err := follower.Renew(t.Context(), "long", lease.Secret, 0); err != nil {
			t.Errorf("renewing the lease from before: got %v, want no error", err)
		}
		event := <-requestLease(follower.Engine, mutexRequest("long", noWait), notRenewed).events
		if event.Refused == nil {
			t.Errorf("a second caller got %+v, want a refusal", event)
		}
		const fencesPerTerm = 1 << 21 // After a loss of data, fences jump past any that may have been lost.
		if next := mustAcquire(t, follower, "api", time.Minute); next.Fence < lease.Fence+fencesPerTerm {
			t.Errorf("got the fence %d after %d, want a jump", next.Fence, lease.Fence)
		}
	})
}

func TestARollingRestartAfterASkippedPauseCausesNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, leader, follower, _ := newOneNodeWorld(t)
		w.failOverToEmptyNode()
		running := []*server{follower, leader}
		for i, old := range running {
			old.Close()
			running[i] = w.start(fmt.Sprint("restarted", i))
			expectPause(t, 0, running...)
		}
	})
}

// A follower that has gone cannot vouch for the leader. The pause is skipped only if the follower told the leader that
// it was stopping, and the leader could still commit a batch after that.
func TestOnlyAFollowerThatStoppedCleanlyIsNotMissedInAFailover(t *testing.T) {
	for name, test := range map[string]struct {
		before func(w *world, leader, follower *server)
		pause  time.Duration
	}{
		"it stops":   {func(*world, *server, *server) {}, 0},
		"it crashes": {func(w *world, _, follower *server) { w.freeze(follower) }, 20 * time.Minute},
		"it stops while the node is away": {func(_ *world, leader, follower *server) {
			leader.setNodeFault(quorumtest.Silence)
			follower.setNodeFault(quorumtest.Silence)
		}, 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, leader, follower, _ := newOneNodeWorld(t)
				test.before(w, leader, follower)
				follower.Close()
				w.heal(leader)
				w.failOverToEmptyNode()
				expectPause(t, test.pause, leader)
			})
		})
	}
}

func TestAFailoverRightAfterARollingDeployCausesNoPause(t *testing.T) {
	for _, first := range []string{"leader", "follower"} {
		t.Run("the "+first+" is replaced first", func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, early, late, _ := newOneNodeWorld(t)
				if first == "follower" {
					early, late = late, early
				}
				one := w.start("new-1")
				early.Close()
				other := w.start("new-2")
				late.Close()
				time.Sleep(2 * time.Second)
				w.failOverToEmptyNode()
				expectPause(t, 0, one, other)
			})
		})
	}
}

// A follower that stops notifies the leader (its "goodbye"), and waits up to flushTimeout for the answer. Here it stops
// at various points of the leader's own shutdown, when that answer may never come.
func TestAFollowerDoesNotWaitToSayGoodbyeToALeaderThatStopsToo(t *testing.T) {
	const latency = 4 * time.Millisecond
	for later := time.Millisecond; later < 3*latency; later += latency / 2 {
		synctest.Test(t, func(t *testing.T) {
			w, leader, follower, _ := newOneNodeWorld(t)
			leader.setNodeFault(slowBy(latency))
			go func() {
				leader.Close()
				w.network.cut(leader.name)
			}()
			time.Sleep(later)
			began := time.Now()
			follower.Close()
			if took := time.Since(began); took > flushTimeout/2 {
				t.Errorf("a follower that stops %v after the leader takes %v, want it to stop at once", later, took)
			}
			time.Sleep(time.Second)
		})
	}
}

// A new server finds the node empty while the old servers are frozen, so it begins without a pause. The first old
// server to return must cause the pause. Once an operator has ended it, the second must not cause another.
func TestANewServerThatTookTheEmptyNodeForAFirstStartPausesWhenTheOthersComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, leader, follower, _ := newOneNodeWorld(t)
		w.freeze(leader)
		w.freeze(follower)
		w.failOverToEmptyNode()
		fresh := w.start("fresh")
		w.heal(leader)
		time.Sleep(10 * time.Second)
		if got := fresh.RecoveryPause().Round(time.Minute); got != 20*time.Minute {
			t.Errorf("got a pause of %v, want 20m", got)
		}
		event := <-requestLease(fresh.Engine, mutexRequest("long", noWait), notRenewed).events
		if event.Refused == nil {
			t.Errorf("a second caller got %+v, want a refusal", event)
		}

		for _, r := range []*server{fresh, leader} {
			_, _ = r.Resume(t.Context()) // Only the leader can.
		}
		w.heal(follower)
		time.Sleep(10 * time.Second)
		mustAcquire(t, follower, "next", time.Minute)
	})
}

// While both servers are frozen, a third one leads and grants a lease of an hour, which the node then loses. The first
// two never saw that stranger, and skip the pause. Its return must cause a pause of an hour, but only the first time.
func TestAServerThatTheLeaderNeverKnewCausesOnePauseWhenItComesBack(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("the others restart meanwhile: ", restarts), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, leader, follower, _ := newOneNodeWorld(t)
				w.freeze(leader)
				w.freeze(follower)
				stranger := w.start("stranger")
				mustAcquire(t, stranger, "forgotten", time.Hour)
				w.freeze(stranger)
				w.failOverToEmptyNode()
				running := []*server{follower, leader}
				for _, r := range running {
					w.heal(r)
				}
				time.Sleep(10 * time.Second)
				for i := 0; restarts && i < len(running); i++ {
					running[i].Close()
					running[i] = w.start(fmt.Sprint("restarted", i))
				}
				expectPause(t, 0, running...)

				running = append(running, stranger)
				w.heal(stranger)
				time.Sleep(10 * time.Second)
				expectPause(t, time.Hour, running...)

				for _, r := range running {
					_, _ = r.Resume(t.Context()) // Only the leader can.
				}
				w.freeze(stranger)
				time.Sleep(10 * time.Second)
				w.heal(stranger)
				time.Sleep(10 * time.Second)
				mustAcquire(t, stranger, "next", time.Minute)
			})
		})
	}
}

// A follower vouches in a report that it writes to the node. Here its reports are dropped.
func TestAFollowerThatDoesNotVouchCausesThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, leader, follower, _ := newOneNodeWorld(t)
		follower.setNodeFault(dropReports)
		w.failOverToEmptyNode()
		expectPause(t, 20*time.Minute, leader, follower)
	})
}

var dropReports quorumtest.Fault = func(_ context.Context, op string, deliver func() error) error {
	if op == "report" {
		return nil
	}
	return deliver()
}
