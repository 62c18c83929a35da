package client_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/server/client"
)

// These tests have callers that give up, in the simulated cluster of world_test.go.

// patientCall acquires the lock "db", and gives up after a time. It returns a function that releases the lock.
type patientCall func(ctx context.Context, c *client.Client, patience time.Duration) (release func(), err error)

func acquireWithTimeout(ctx context.Context, c *client.Client, patience time.Duration) (func(), error) {
	lease, err := c.Acquire(ctx, "db", client.Request{Limit: 1, Timeout: patience})
	return func() { _ = lease.Release() }, err
}

func acquireWithDeadline(ctx context.Context, c *client.Client, patience time.Duration) (func(), error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	lease, err := c.Acquire(ctx, "db", client.Request{Limit: 1})
	return func() { _ = lease.Release() }, err
}

func grantWithDeadline(ctx context.Context, c *client.Client, patience time.Duration) (func(), error) {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	grant, err := c.Grant(limited, "db", client.Request{Limit: 1})
	return func() { _, _ = c.Release(ctx, grant.Secret, 0) }, err
}

// Callers work for 20 ms, and a handover takes about 10 ms. So the lock can serve over 30 of the 400 callers a second.
func TestCallersThatGiveUpStillGetALockWithALongQueue(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]patientCall{
		"Timeout": acquireWithTimeout, "deadline": acquireWithDeadline, "deadline over REST": grantWithDeadline,
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				c := w.client("anna", "a", nil)
				var callers calls
				var grants atomic.Int64
				arriveFor := func(d time.Duration) {
					for range d / (2500 * time.Microsecond) {
						callers.start(1, func() error {
							release, err := call(w.t.Context(), c, 300*time.Millisecond)
							if err == nil {
								grants.Add(1)
								time.Sleep(20 * time.Millisecond)
								release()
							}
							return err
						})
						time.Sleep(2500 * time.Microsecond)
					}
				}
				arriveFor(500 * time.Millisecond)
				grants.Store(0)

				arriveFor(time.Second)

				if got := grants.Load(); got < 25 {
					w.t.Errorf("got %d grants in a second, want at least 25", got)
				}
				callers.running.Wait()
			})
		})
	}
}

func TestAShortenedWaitChangesNeitherTheErrorNorItsTime(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		call    patientCall
		stopped bool
		want    error
		text    string
	}{
		"Timeout":                  {acquireWithTimeout, false, client.ErrNoPermit, "still in the queue of db after 2s"},
		"Timeout without a server": {acquireWithTimeout, true, client.ErrUnavailable, "no answer within 2s"},
		"deadline":                 {acquireWithDeadline, false, context.DeadlineExceeded, ""},
		"deadline without server":  {acquireWithDeadline, true, context.DeadlineExceeded, ""},
		"deadline over REST":       {grantWithDeadline, false, context.DeadlineExceeded, ""},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.must(w.operator.Acquire(w.t.Context(), "db", client.Request{Limit: 1}))
				if test.stopped {
					w.stop("c")
				}
				began := time.Now()

				_, err := test.call(w.t.Context(), w.client("anna", "c", nil), 2*time.Second)

				took := time.Since(began)
				if !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.text) || took != 2*time.Second {
					w.t.Errorf("got %v after %v, want %v with %q after 2s", err, took, test.want, test.text)
				}
			})
		})
	}
}

// The server extends the wait while the old holder stops, so the shorter wait does not stop that holder for nothing.
func TestASupersedingRequestIsGrantedInTheLastTenthOfItsTimeout(t *testing.T) {
	t.Parallel()
	inWorld(t, func(w *world) {
		request := client.Request{Limit: 1, Supersede: "deploy", SupersedeHolders: true, Timeout: 2 * time.Second}
		old, err := w.client("anna", "a", nil).Acquire(w.t.Context(), "db", request)
		w.must(old, err)
		time.AfterFunc(1900*time.Millisecond, func() { _ = old.Release() })

		w.must(w.client("ben", "a", nil).Acquire(w.t.Context(), "db", request))
	})
}

// The next token comes after 1 s, and the shortened wait ends after 0.945 s.
func TestALoneWaiterUsesAllOfItsTime(t *testing.T) {
	t.Parallel()
	inWorld(t, func(w *world) {
		c := w.client("anna", "a", nil)
		request := client.Request{Rate: "1/s", Wait: time.Minute, Timeout: 1050 * time.Millisecond}

		for range 4 {
			w.must(c.Consume(w.t.Context(), "sms", request))
		}
	})
}

func TestATimeoutLeavesNoPlaceForItsKey(t *testing.T) {
	t.Parallel()
	inWorld(t, func(w *world) {
		w.must(w.operator.Acquire(w.t.Context(), "db", client.Request{Limit: 1}))

		_, _ = w.client("anna", "a", nil).Acquire(w.t.Context(), "db", client.Request{Key: "job", Timeout: time.Second})
		time.Sleep(10 * latency)

		if waiters, err := w.operator.Waiters(w.t.Context(), "db"); err != nil || len(waiters) > 0 {
			w.t.Errorf("got the waiters %+v and the error %v, want none", waiters, err)
		}
	})
}
