package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// errorOf drops the result of a call.
func errorOf[T any](_ T, err error) error { return err }

// errorOfPair drops the two results of a call.
func errorOfPair[T, U any](_ T, _ U, err error) error { return err }

// stallNode holds up all calls of a node until resume is called.
func stallNode(wire *quorumtest.Wire) (resume func()) {
	resumed := make(chan struct{})
	wire.Set(func(_ context.Context, _ string, deliver func() error) error {
		<-resumed
		return deliver()
	})
	return func() { close(resumed) }
}

// holdWithWaiter takes the only permit of db and queues a second request. It returns the IDs of both.
func holdWithWaiter(t *testing.T, e *Engine) (holderID, waiterID string) {
	t.Helper()
	lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
	requestLease(e, mutexRequest("db", time.Hour), notRenewed)
	waiters, err := e.Waiters(t.Context(), "db", 1)
	testenv.NoError(t, err)
	return lease.ID, waiters[0].ID
}

// changeTo returns a function for Engine.Change that has these results.
func changeTo(err error, entries ...Entry) func(func(string) string) ([]Entry, error) {
	return func(func(string) string) ([]Entry, error) { return entries, err }
}

// An operator who has lowered a limit or paused a semaphore relies on that. A failover could undo a change that the
// nodes do not have yet.
func TestAnOperatorIsAnsweredOnlyAfterTheCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		declareQuota(t, e)
		defineBusyRates(t, e)
		holder, waiter := holdWithWaiter(t, e)
		ctx := t.Context()
		mutex := Definition{Limit: 1}
		calls := []struct {
			name string
			call func() error
		}{
			{"Put", func() error { return errorOfPair(e.Put(ctx, "new", mutex, Condition{}, "")) }},
			{"Delete", func() error { return e.DeleteIf(ctx, "new", Condition{}, false, unguarded) }},
			{"PutTemplate", func() error { return errorOfPair(e.PutTemplate(ctx, "t/*", mutex, Condition{}, "")) }},
			{"SetPaused", func() error { return errorOfPair(e.SetPausedWith(ctx, "t/a", true, "", Condition{}, "")) }},
			{"Pause", func() error { return errorOfPair(e.Pause(ctx, "t/b", true, "", Condition{}, "")) }},
			{"EnsurePause", func() error { return errorOfPair(e.EnsurePause(ctx, "t/c", true, "", "")) }},
			{"DeleteTemplate", func() error { return e.DeleteTemplate(ctx, "t/*", Condition{}) }},
			{"Refill", func() error { return errorOf(e.Refill(ctx, "api", semaphore.Refill{})) }},
			{"RefillTemplate", func() error { return errorOf(e.RefillTemplate(ctx, "rate/*", semaphore.Refill{})) }},
			{"Promote", func() error { return errorOfPair(e.Promote(ctx, "db", waiter, unguarded)) }},
			{"Revoke", func() error { return errorOf(e.RevokeIf(ctx, "db", holder, "", unguarded)) }},
			{"Break", func() error { return errorOf(e.BreakIf(ctx, "db", holder, "", unguarded)) }},
			{"Change", func() error { return e.Change(ctx, changeTo(nil, Entry{Key: "policy/p", Value: "1"})) }},
			{"Resume", func() error { return errorOf(e.Resume(ctx)) }},
			{"Snapshot", func() error { return errorOf(e.Snapshot(ctx)) }},
		}
		for _, c := range calls {
			resume := stallNode(wire)
			answered := make(chan error, 1)

			go func() { answered <- c.call() }()
			synctest.Wait()

			if len(answered) > 0 {
				t.Errorf("%s: got an answer while the node was stalled, want none", c.name)
			}
			resume()
			if err := <-answered; err != nil {
				t.Errorf("%s: got %v, want no error", c.name, err)
			}
		}
	})
}

// A holder that is told of a break does not release. If a failover undid the break, the permit would stay taken.
func TestAHolderHearsOfABreakOnlyAfterItsCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		holder := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		lease := holder.awaitGrant(t)
		resume := stallNode(wire)

		// The holder's event shows the result.
		go func() { _, _ = e.BreakIf(t.Context(), "db", lease.ID, "", unguarded) }()
		synctest.Wait()

		if len(holder.events) > 0 {
			t.Error("got an event while the node was stalled, want none")
		}
		resume()
		if event := <-holder.events; event.Lost != semaphore.EndBroken {
			t.Errorf("got %+v, want the lease broken", event)
		}
	})
}

// The server's Guard refuses an operator whose token is not for all semaphores of a lease.
func TestAGuardThatRefusesLeavesLeasesAndWaitersAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		holder, waiter := holdWithWaiter(t, e)
		forbidden := errors.New("forbidden")
		refuse := func(*semaphore.Lease) error { return forbidden }

		for name, err := range map[string]error{
			"Promote":  errorOfPair(e.Promote(t.Context(), "db", waiter, refuse)),
			"RevokeIf": errorOf(e.RevokeIf(t.Context(), "db", waiter, "", refuse)),
			"BreakIf":  errorOf(e.BreakIf(t.Context(), "db", holder, "", refuse)),
			"DeleteIf": e.DeleteIf(t.Context(), "db", Condition{}, true, refuse),
		} {
			if !errors.Is(err, forbidden) {
				t.Errorf("%s: got %v, want the guard's error", name, err)
			}
		}

		if s, err := e.Semaphore(t.Context(), "db"); err != nil || s.Status.InUse != 1 || s.Status.Waiting != 1 {
			t.Errorf("got the status %+v and the error %v, want 1 holder and 1 waiter", s.Status, err)
		}
	})
}

// Policies share the store with the leases and the signing secret. Change and Read must reach neither, also after a
// restart, and a change that fails must leave nothing.
func TestChangeStoresAllOrNothingAndReachesOnlyValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := Config{Nodes: newMemoryNodes(1), Now: newTestClock()}
		e := open(t, cfg)
		declareQuota(t, e)
		testenv.NoError(t, e.Change(t.Context(), changeTo(nil, Entry{Key: "policy/p", Value: "old"})))
		update := Entry{Key: "policy/p", Value: "new"}
		large := Entry{Key: "module/m", Value: strings.Repeat("x", BatchMax)}

		for name, err := range map[string]error{
			"a failed condition": e.Change(t.Context(), changeTo(semaphore.ErrRevMismatch, update)),
			"a semaphore's key":  e.Change(t.Context(), changeTo(nil, update, Entry{Key: "s/api"})),
			"too many bytes":     e.Change(t.Context(), changeTo(nil, update, large)),
		} {
			if err == nil {
				t.Errorf("%s: got no error, want one", name)
			}
		}
		e.Close()

		got, err := open(t, cfg).Read(t.Context(), "")
		if want := map[string]string{"policy/p": "old"}; err != nil || !maps.Equal(got, want) {
			t.Errorf("got %.40q and the error %v, want %q", got, err, want)
		}
	})
}

// A backup lacks later leases. They may be of a template that had no semaphore yet, or date from a higher ttl_max.
func TestARestoreWaitsForTheLongestLeaseThatMayBeMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		_, _, err := e.PutTemplate(t.Context(), "t/*", Definition{Limit: 1, TTLMax: 2 * time.Hour}, Condition{}, "")
		testenv.NoError(t, err)
		backup, err := e.Snapshot(t.Context())
		testenv.NoError(t, err)

		for longest, want := range map[time.Duration]time.Duration{0: 2 * time.Hour, 3 * time.Hour: 3 * time.Hour} {
			backup.State[quorum.KeyLongest] = fmt.Sprint(longest.Milliseconds())
			if got := RestoreWait(backup.State); got != want {
				t.Errorf("with a longest TTL of %v: got a wait of %v, want %v", longest, got, want)
			}
		}
	})
}
