package engine

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// oneRedis is a world with one node, whose first replica leads. It has a quota of 10 calls a month, and a lease of 20 minutes.
func oneRedis(t *testing.T) (w *world, leader, follower *replica, lease Lease) {
	w = newWorld(t, 1)
	w.nodes = w.nodes[:1]
	leader, follower = w.start("leader"), w.start("follower")
	limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"calls": {Amount: 10, Window: "month"}}}
	if _, _, err := leader.Put(t.Context(), "api", Definition{Limit: 5, Limits: limits}, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	return w, leader, follower, hold(t, follower, "long", 20*time.Minute)
}

func hold(t *testing.T, r *replica, name string, ttl time.Duration) Lease {
	t.Helper()
	request := mutexRequest(name, 0)
	request.TTL = ttl
	return requestLease(r.Engine, request, false).awaitGrant(t)
}

// failOver empties the only node, and waits until every wait for a late replica is over.
func (w *world) failOver() {
	w.nodes[0].Restart(quorum.Snapshot{})
	// With this connection, the first replica to come back does not take the node for its own.
	_, _ = w.nodes[0].Connect(w.t.Context())
	time.Sleep(10 * time.Second)
}

// expectPause checks the pause, to the minute, and that the quota was emptied if and only if there is one.
func expectPause(t *testing.T, want time.Duration, replicas ...*replica) {
	t.Helper()
	for _, r := range replicas {
		if got := r.Resting().Round(time.Minute); got != want {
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
	testenv.VirtualTime(t, func(t *testing.T) {
		w, leader, follower, lease := oneRedis(t)
		w.failOver()
		expectPause(t, 0, leader, follower)
		if _, err := follower.Renew(t.Context(), "long", lease.Secret, 0); err != nil {
			t.Errorf("renewing the lease from before: got %v, want no error", err)
		}
		if event := <-requestLease(follower.Engine, mutexRequest("long", 0), false).events; event.Refused == nil {
			t.Errorf("a second caller got %+v, want a refusal", event)
		}
		if next := hold(t, follower, "api", time.Minute); next.Fence < lease.Fence+1<<21 {
			t.Errorf("got the fence %d after %d, want a jump", next.Fence, lease.Fence)
		}
	})
}

func TestARollingRestartAfterASkippedPauseCausesNone(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w, leader, follower, _ := oneRedis(t)
		w.failOver()
		running := []*replica{follower, leader}
		for i, old := range running {
			old.Close()
			running[i] = w.start(fmt.Sprint("restarted", i))
			expectPause(t, 0, running...)
		}
	})
}

func TestOnlyAFollowerThatStoppedCleanlyIsNotMissedInAFailover(t *testing.T) {
	for name, test := range map[string]struct {
		before func(w *world, leader, follower *replica)
		pause  time.Duration
	}{
		"it stops":   {func(*world, *replica, *replica) {}, 0},
		"it crashes": {func(w *world, _, follower *replica) { w.freeze(follower) }, 20 * time.Minute},
		"it stops while the node is away": {func(_ *world, leader, follower *replica) {
			leader.setWires(quorumtest.Silence)
			follower.setWires(quorumtest.Silence)
		}, 20 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				w, leader, follower, _ := oneRedis(t)
				test.before(w, leader, follower)
				follower.Close()
				w.heal(leader)
				w.failOver()
				expectPause(t, test.pause, leader)
			})
		})
	}
}

func TestAFailoverRightAfterARollingDeployCausesNoPause(t *testing.T) {
	for _, first := range []string{"leader", "follower"} {
		t.Run("the "+first+" is replaced first", func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				w, early, late, _ := oneRedis(t)
				if first == "follower" {
					early, late = late, early
				}
				one := w.start("new-1")
				early.Close()
				other := w.start("new-2")
				late.Close()
				time.Sleep(2 * time.Second)
				w.failOver()
				expectPause(t, 0, one, other)
			})
		})
	}
}

func TestAFollowerDoesNotWaitToSayGoodbyeToALeaderThatStopsToo(t *testing.T) {
	const latency = 4 * time.Millisecond
	for later := time.Millisecond; later < 3*latency; later += latency / 2 {
		testenv.VirtualTime(t, func(t *testing.T) {
			w, leader, follower, _ := oneRedis(t)
			leader.setWires(slowBy(latency))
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

func TestANewServerThatTookTheEmptyNodeForAFirstStartPausesWhenTheOthersComeBack(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w, leader, follower, _ := oneRedis(t)
		w.freeze(leader)
		w.freeze(follower)
		w.failOver()
		fresh := w.start("fresh")
		w.heal(leader)
		time.Sleep(10 * time.Second)
		if got := fresh.Resting().Round(time.Minute); got != 20*time.Minute {
			t.Errorf("got a pause of %v, want 20m", got)
		}
		if event := <-requestLease(fresh.Engine, mutexRequest("long", 0), false).events; event.Refused == nil {
			t.Errorf("a second caller got %+v, want a refusal", event)
		}

		for _, r := range []*replica{fresh, leader} {
			_, _ = r.Resume(t.Context()) // Only the leader can.
		}
		w.heal(follower)
		time.Sleep(10 * time.Second)
		hold(t, follower, "next", time.Minute)
	})
}

func TestAServerThatTheLeaderNeverKnewCausesOnePauseWhenItComesBack(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprint("the others restart meanwhile: ", restarts), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				w, leader, follower, _ := oneRedis(t)
				w.freeze(leader)
				w.freeze(follower)
				stranger := w.start("stranger")
				hold(t, stranger, "forgotten", time.Hour)
				w.freeze(stranger)
				w.failOver()
				running := []*replica{follower, leader}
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
				hold(t, stranger, "next", time.Minute)
			})
		})
	}
}

func TestStorageFormat3PausesBecauseItListsNoFollowers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 1)
		w.nodes = w.nodes[:1]
		conn, _ := w.nodes[0].Connect(t.Context())
		if _, err := conn.Promise(t.Context(), quorum.Promise{Term: 1}, quorum.Cluster{Name: "a single node; format 3"}); err != nil {
			t.Fatal(err)
		}
		leader, successor := w.start("leader"), w.start("successor")
		hold(t, leader, "long", time.Hour)
		w.freeze(leader)
		time.Sleep(5 * time.Second)
		hold(t, successor, "forgotten", time.Hour)
		w.kill(successor)
		w.failOver()
		w.heal(leader)
		time.Sleep(10 * time.Second)
		if got := leader.Resting(); got < 59*time.Minute || leader.Format() != 3 {
			t.Errorf("got a pause of %v in format %d, want 1h in format 3", got, leader.Format())
		}
	})
}

// A replica of release 0.9 reports, but names no witness. This one does not get through with its reports at all.
func TestAFollowerThatDoesNotVouchCausesThePause(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w, leader, follower, _ := oneRedis(t)
		follower.setWires(dropReports)
		w.failOver()
		expectPause(t, 20*time.Minute, leader, follower)
	})
}

var dropReports quorumtest.Fault = func(_ context.Context, op string, deliver func() error) error {
	if op == "report" {
		return nil
	}
	return deliver()
}
