package client_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/server/client"
)

// A second call with the same key may take the lease over only if its holder is gone.
// These tests run in the simulated cluster of world_test.go, with the servers a, b and c. Anna holds the lease, and Ben
// wants it. w.reset breaks a client's connections, w.cut holds up traffic one way, and w.separate both ways.

func TestALiveHolderKeepsItsExclusiveKey(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(w *world){
		"while a proxy is down for both callers": func(w *world) {
			w.reset("anna")
			w.reset("ben")
			time.Sleep(latency + time.Millisecond) // the server learns of it
			w.separate("ben", 4*time.Second, "a")
			w.separate("anna", 6*time.Second, "a", "b", "c")
		},
		"while all other servers are frozen": func(w *world) {
			w.freeze("b", 20*time.Second)
			w.freeze("c", 20*time.Second)
			w.reset("anna")
		},
		"while its own server has frozen too": func(w *world) {
			w.separate("anna", 20*time.Second, "b")
			w.reset("anna")
			time.Sleep(latency + time.Millisecond) // The server learns of it.
			w.separate("anna", 20*time.Second, "a")
		},
		"while it looks for a server that answers": func(w *world) {
			w.cut("a", "anna", 18*time.Second)
			w.separate("anna", 18*time.Second, "b", "c")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				request := client.Request{Limit: 2, TTL: time.Minute, Key: "k", Wait: time.Minute}
				first := acquire(w.t, w.client("anna", "a,b,c", nil), "db", request)
				// The fault falls between Ben's first two attempts. An attempt under way could still reach the leader,
				// and rightly start the 3 s that Anna has to come back.
				time.AfterFunc(time.Second/4, func() { fault(w) })

				_, err := w.client("ben", "a", nil).Acquire(w.t.Context(), "db", request)

				if p, ok := errors.AsType[*client.Problem](err); !ok || p.Kind != "key_in_use" {
					w.t.Errorf("Ben's call: got %v, want key_in_use", err)
				}
				w.checkStillHeld(first)
			})
		})
	}
}

func TestALeaseOutlastsAResetWhileTheOtherServerIsFrozen(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]client.Request{
		"an exclusive key": {Limit: 1, Key: "k", Wait: 20 * time.Second},
		"a short TTL":      {Limit: 1, TTL: 3 * time.Second, Wait: 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				first := acquire(w.t, w.client("anna", "a,b", nil), "db", request)

				w.freeze("b", 20*time.Second)
				w.reset("anna")

				if _, err := w.client("ben", "a", nil).Acquire(w.t.Context(), "db", request); err == nil {
					w.t.Error("Ben's call: got the permit, want an error")
				}
				w.checkStillHeld(first)
			})
		})
	}
}

func TestTheLateReleaseOfAFormerHolderLeavesItsSuccessorAlone(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]time.Duration{
		"while it trusts its lease": 10 * time.Second, "after it gave its lease up": 40 * time.Second,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				request := client.Request{Limit: 1, Key: "k", Wait: time.Minute}
				first := acquire(w.t, w.client("anna", "a", nil), "db", request)
				w.reset("anna")
				time.Sleep(latency + time.Millisecond) // The server learns of it.
				w.separate("anna", outage, "a")
				second := acquire(w.t, w.client("ben", "a", nil), "db", request)
				if second.ID != first.ID {
					w.t.Fatal("the second call did not take the lease over")
				}

				first.Backoff(time.Second) // With something to report, even a lease that is lost is released.
				if first.Release() == nil {
					w.t.Error("the former holder's release was confirmed")
				}
				time.Sleep(time.Minute)

				w.checkStillHeld(second)
				w.must(nil, second.Release())
			})
		})
	}
}

// This is what permitd run does if it gets SIGTERM while it waits for its permits.
func TestAnInterruptionThatCrossesTheGrantLeavesTheKeyFree(t *testing.T) {
	t.Parallel()
	request := client.Request{Limit: 1, TTL: time.Hour, Key: "k", Wait: time.Minute}
	inWorld(t, func(w *world) {
		replacement := w.connected("anna", "b")
		// Each round is interrupted later, from before the request reaches a server until after the grant has arrived.
		granted := false
		for delay := time.Duration(0); !granted; delay += latency / 2 {
			name := "db-" + strconv.Itoa(int(delay))
			request.Key = name
			first := w.connected("anna", "a")
			ctx, interrupt := context.WithCancelCause(w.t.Context())
			time.AfterFunc(delay, func() { interrupt(nil) })
			_, err := first.Acquire(ctx, name, request)
			granted = err == nil
			<-ctx.Done()
			synctest.Wait() // The interruption must also have reached the contexts that derive from ctx.
			first.Close()

			lease, err := replacement.Acquire(w.t.Context(), name, request)
			if err != nil {
				w.t.Fatalf("the replacement of a call that was interrupted after %v: got %v, want a lease", delay, err)
			}
			w.must(nil, lease.Release())
		}
	})
}

func TestOnlyFinishedWorkKeepsTheKeyTaken(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		end      func(l *client.Lease, cancel func())
		wantFree bool
	}{
		"a release":               {func(*client.Lease, func()) {}, true},
		"a success":               {func(l *client.Lease, _ func()) { l.MarkFinished() }, false},
		"a success past a cancel": {func(l *client.Lease, cancel func()) { cancel(); l.MarkFinished() }, false},
		"a mark that is too late": {func(l *client.Lease, _ func()) { _ = l.ReleaseAsync(); l.MarkFinished() }, true},
		"a failure first":         {func(l *client.Lease, _ func()) { l.MarkUnfinished(); l.MarkFinished() }, true},
		"a failure afterwards":    {func(l *client.Lease, _ func()) { l.MarkFinished(); l.MarkUnfinished() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				anna := w.client("anna", "a", nil)
				job := client.Request{Limit: 1, Key: "k"}
				ctx, cancel := context.WithCancel(w.t.Context())
				defer cancel()
				lease, err := anna.Acquire(ctx, "db", job)
				w.must(nil, err)

				test.end(lease, cancel)
				w.must(nil, lease.Release())

				if _, err := anna.Acquire(w.t.Context(), "db", job); (err == nil) != test.wantFree {
					w.t.Errorf("the next call: got %v, want a lease: %v", err, test.wantFree)
				}
			})
		})
	}
}
