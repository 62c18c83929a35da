package engine

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// since is the clock of a test: synctest fakes it.
func since() func() time.Duration {
	start := time.Now()
	return func() time.Duration { return time.Since(start) + time.Hour }
}

// skippable is since, and a way to let minutes pass on it without all their heartbeats and polls. It is not for leases that are kept.
func skippable() (now func() time.Duration, skip func(time.Duration)) {
	var skipped atomic.Int64
	slept := since()
	return func() time.Duration { return slept() + time.Duration(skipped.Load()) }, func(d time.Duration) {
		for range d / time.Minute {
			skipped.Add(int64(time.Minute - pingEvery))
			time.Sleep(pingEvery) // which makes the leader look at the clock
		}
	}
}

func open(t *testing.T, cfg Config) *Engine {
	t.Helper()
	if cfg.Nodes == nil {
		cfg.Nodes = []Node{quorum.NewMemory("memory")}
	}
	if cfg.Now == nil {
		cfg.Now = since()
	}
	e, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	if err := e.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return e
}

// client is a request whose events a test reads.
type client struct {
	*Request
	events chan Event
}

func requestLease(e *Engine, a Acquire, keep bool) client {
	events := make(chan Event, 100) // the engine hangs when it is full; tests make thousands of them
	return client{e.Ask(a, "", keep, func(event Event) { events <- event }), events}
}

func one(semaphore string, wait time.Duration) Acquire {
	return Acquire{Wants: []Want{{Semaphore: semaphore, Permits: 1}}, Limit: 1, Wait: wait}
}

// granted waits for the lease.
func (c client) granted(t *testing.T) Lease {
	t.Helper()
	var e Event
	for {
		select {
		case e = <-c.events:
			if e.Granted != nil {
				return *e.Granted
			}
			if e.Waiting == nil {
				t.Fatalf("%+v, not a grant", e)
			}
		case <-time.After(time.Minute):
			t.Fatalf("no grant within a minute; last saw: %+v", e.Waiting)
		}
	}
}

func TestAReleaseServesTheNextInLine(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := open(t, Config{})
		first := requestLease(e, one("db", 0), false).granted(t)
		second := requestLease(e, one("db", time.Minute), false)
		synctest.Wait()
		if event := <-second.events; event.Waiting == nil || event.Waiting.Ahead != 0 {
			t.Fatalf("%+v, want it to wait", event)
		}
		released, err := e.Release(t.Context(), "db", first.Secret, 0)
		if err != nil || released.Weight != 0 {
			t.Fatalf("Release = %+v, %v, want the weight 0 and no error", released, err)
		}
		if next := second.granted(t); next.Fence <= first.Fence {
			t.Errorf("the next lease has the fence %d, want more than %d", next.Fence, first.Fence)
		}
		again, err := e.Release(t.Context(), "", first.Secret, 0)
		if err != nil || !again.Again {
			t.Errorf("%+v, %v: a repeated release answers as the first", again, err)
		}
		if s, err := e.Semaphore(context.Background(), "db"); err != nil || s.Status.InUse != 1 {
			t.Errorf("db is %+v, %v, want 1 permit in use", s, err)
		}
		if _, err := e.Release(t.Context(), "", "nobody.knows", 0); !errors.Is(err, &Error{Kind: "unknown_lease"}) {
			t.Errorf("releasing an invented lease: got %v, want unknown_lease", err)
		}
	})
}
