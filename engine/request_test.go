package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// This test checks the table at the top of request.go. It brings a request for the only permit of db into a state, and
// calls one method. Each row has the expected outcomes in the order of methods. requestInState explains the states, and
// fateOfPlace and fateOfPermit explain the outcomes.
func TestEachMethodOfARequestInEachState(t *testing.T) {
	const ttl, grace = 6 * time.Second, 2 * time.Second
	methods := []struct {
		name string
		call func(*Request)
	}{
		{"Cancel", (*Request).Cancel},
		{"Withdraw", (*Request).Withdraw},
		{"Leave", func(r *Request) { r.Leave(grace) }},
		{"Undelivered", (*Request).Undelivered},
		{"Abandon", (*Request).Abandon},
	}
	for state, want := range map[string][5]string{
		"waiting":          {"gone", "gone", "gone", "gone", "waits"},
		"waiting with key": {"away", "gone", "away", "away", "waits"},
		"refused":          {"gone", "gone", "gone", "gone", "gone"},
		"committing":       {"free", "free", "free", "free", "ttl"},
		"granted":          {"free", "free", "grace", "free", "ttl"},
		"kept":             {"free", "free", "grace", "free", "ttl"},
		"attaching":        {"ttl", "ttl", "ttl", "ttl", "ttl"},
		"attached":         {"free", "free", "grace", "ttl", "ttl"},
		"moved":            {"held", "held", "held", "held", "held"},
		"invalid":          {"free", "free", "free", "free", "free"},
		"cancelled":        {"free", "free", "free", "free", "free"},
	} {
		for i, method := range methods {
			t.Run(state+"/"+method.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					wire, nodes := newWiredNode()
					e := open(t, Config{Nodes: nodes})
					db := Definition{Limit: 1, TTL: ttl}
					if _, _, err := e.Put(t.Context(), "db", db, Condition{}, "test"); err != nil {
						t.Fatal(err)
					}
					wire.Set(func(_ context.Context, _ string, deliver func() error) error {
						time.Sleep(time.Millisecond) // The delay lets the method run before a commit ends.
						return deliver()
					})
					c, queued := requestInState(t, e, state)
					method.call(c.Request)
					events := len(c.events)
					time.Sleep(100 * time.Millisecond)
					var got string
					if queued {
						got = fateOfPlace(t, e)
					} else {
						got = fateOfPermit(t, e, grace, ttl)
					}
					if got != want[i] {
						t.Errorf("got %s, want %s", got, want[i])
					}
					if late := len(c.events) - events; late > 0 {
						t.Errorf("got %d events after the method, want none", late)
					}
				})
			})
		}
	}
}

// requestInState returns a request for db in a state. queued says that somebody else had the permit first.
func requestInState(t *testing.T, e *Engine, state string) (c client, queued bool) {
	attach := func(l Lease) client {
		events := make(chan Event, 100)
		return client{e.AttachCall("db", l.Secret, false, Call{}, func(event Event) { events <- event }), events}
	}
	a := mutexRequest("db", time.Minute)
	switch state {
	case "waiting with key":
		a.Key = "job"
	case "refused":
		a.Wait = 0
	case "invalid":
		a.Wait = -1
	}
	queued = state == "waiting" || state == "waiting with key" || state == "refused"
	if queued {
		requestLease(e, mutexRequest("db", noWait), autoRenewed).awaitGrant(t)
	}
	autoRenew := state != "granted" // "kept" is like "granted", but the engine renews the lease.
	c = requestLease(e, a, autoRenew)
	switch state {
	case "committing": // The acquire is sent, and its grant is not committed yet.
	case "attaching": // The request takes over an existing lease, and has no answer yet.
		c = attach(c.awaitGrant(t))
	case "attached":
		c = attach(c.awaitGrant(t))
		c.awaitGrant(t)
	case "moved": // Another request has taken the lease over.
		attach(c.awaitGrant(t)).awaitGrant(t)
	case "cancelled":
		c.awaitGrant(t)
		c.Cancel()
	default: // The first event brings the request into each of the other states.
		<-c.events
	}
	return c, queued
}

// fateOfPlace returns what became of the only waiter of db. It is "gone", it still "waits", or it is "away", which
// means that its place is kept for its return.
func fateOfPlace(t *testing.T, e *Engine) string {
	waiters, err := e.Waiters(t.Context(), "db", 10)
	switch {
	case err != nil:
		return err.Error()
	case len(waiters) == 0:
		return "gone"
	case waiters[0].Away:
		return "away"
	}
	return "waits"
}

// fateOfPermit returns when the permit of db becomes free: it is "free" now, after the "grace" or after the "ttl", or
// it stays "held".
func fateOfPermit(t *testing.T, e *Engine, grace, ttl time.Duration) string {
	for i, wait := range []time.Duration{0, grace, ttl - grace} {
		time.Sleep(wait)
		s, err := e.Semaphore(t.Context(), "db")
		if err != nil {
			return err.Error()
		}
		if s.Status.InUse == 0 {
			return []string{"free", "grace", "ttl"}[i]
		}
	}
	return "held"
}
