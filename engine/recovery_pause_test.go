package engine

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// newRebootWorld starts a server on one node that has saved a snapshot. The semaphore "quota" has 10 calls a month, and
// "rate" has 1,000 a second. Neither has a limit.
func newRebootWorld(t *testing.T) (*world, *server) {
	w := newWorld(t, 1)
	w.nodes = w.nodes[:1]
	w.nodes[0].Save() // From its first save on, the node is like a default Redis.
	first := w.start("first")
	for name, b := range map[string]semaphore.Budget{
		"quota": {Amount: 10, Window: "month"},
		"rate":  {Amount: 1000, Per: time.Second},
	} {
		limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"calls": b}}
		_, _, err := first.Put(t.Context(), name, Definition{Limits: limits}, Condition{}, "")
		testenv.NoError(t, err)
	}
	w.nodes[0].Save()
	return w, first
}

// consumeOne asks for one call without a wait.
func consumeOne(r *server, name string) client {
	return requestLease(r.Engine, Acquire{Wants: []Want{{Semaphore: name, Permits: 1}}, Consume: true}, notRenewed)
}

// rebootWithSlowSave stops the server and the node cleanly, and starts both again. The node does not finish the save
// that the new server asks for until mayFinish is set.
func rebootWithSlowSave(t *testing.T) (w *world, second *server, mayFinish *atomic.Bool) {
	w, first := newRebootWorld(t)
	consumeOne(first, "quota").awaitGrant(t)
	first.Close()
	w.nodes[0].Save()
	w.nodes[0].Reboot()
	mayFinish = new(atomic.Bool)
	wire := quorumtest.NewWire(w.nodes[0])
	wire.Set(func(_ context.Context, op string, deliver func() error) error {
		if op == "save" && !mayFinish.Load() {
			return nil
		}
		return deliver()
	})
	return w, &server{Engine: open(t, Config{Nodes: []Node{wire}, Now: w.now})}, mayFinish
}

func TestACallWithoutAWaitIsKeptBackForAQuickSave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, second, mayFinish := rebootWithSlowSave(t)

		call := consumeOne(second, "quota")
		consumeOne(second, "rate").awaitGrant(t)
		time.Sleep(time.Second)
		if len(call.events) > 0 {
			t.Fatalf("got %+v during the save, want no answer yet", <-call.events)
		}
		mayFinish.Store(true)

		call.awaitGrant(t)
		for range 8 {
			consumeOne(second, "quota").awaitGrant(t)
		}
		if e := <-consumeOne(second, "quota").events; e.Refused == nil || e.Refused.Obstacle.Cause != semaphore.CauseBudget {
			t.Errorf("got %+v for the eleventh call, want it refused by the quota", e)
		}
	})
}

func TestQuotasWaitForASlowSaveUntilAnOperatorResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, second, _ := rebootWithSlowSave(t)
		waiter := requestLease(second.Engine, Acquire{Wants: []Want{{Semaphore: "quota", Permits: 1}}, Wait: time.Hour}, notRenewed)

		refusal := (<-consumeOne(second, "quota").events).Refused
		if refusal == nil || !refusal.Obstacle.AwaitsSave || refusal.RetryAfter != time.Second {
			t.Errorf("got the refusal %+v, want one that names the save, and advises a retry in 1s", refusal)
		}
		if got, want := second.Recovery(), (Recovery{AwaitsSave: true}); got != want {
			t.Errorf("got the recovery %+v, want %+v", got, want)
		}
		for name, want := range map[string]bool{"quota": true, "rate": false} {
			if sem, err := second.Semaphore(t.Context(), name); err != nil || sem.Status.AwaitsSave != want {
				t.Errorf("%s awaits the save: %t, with the error %v; want %t", name, sem.Status.AwaitsSave, err, want)
			}
		}

		_, err := second.Resume(t.Context())

		testenv.NoError(t, err)
		waiter.awaitGrant(t)
	})
}

func TestAfterAPowerCutOnlyLimitsPauseForTheDefaultTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, first := newRebootWorld(t)
		mustAcquire(t, first, "lock", 30*time.Second)
		w.kill(first)
		w.nodes[0].Reboot()
		crashedAt := time.Now()
		leader, follower := w.start("second"), w.start("follower")
		time.Sleep(2 * time.Second)

		consumeOne(follower, "rate").awaitGrant(t)
		for _, r := range []*server{leader, follower} {
			if got := r.Recovery(); got.Pause == 0 || got.LimitsOnly != got.Pause {
				t.Errorf("%s shows the recovery %+v, want a pause that holds back only limits", r.name, got)
			}
		}
		requestLease(follower.Engine, mutexRequest("lock", time.Hour), notRenewed).awaitGrant(t)
		if got := time.Since(crashedAt); got < 30*time.Second || got > 35*time.Second {
			t.Errorf("the lock was granted again after %v, want 30 to 35s", got)
		}
	})
}
