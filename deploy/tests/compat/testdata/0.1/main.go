// A program written for the Go client of release 0.1. Arguments: the server's URL, and gold.wasm.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx, c := context.Background(), must(client.New(client.Config{URL: os.Args[1]}))
	create := &client.Definition{Limit: 3, TTL: "20m", MaxWaiters: 7}
	ask := client.Ask{Permits: 3, Key: "nightly", Create: create}
	l := must(c.Acquire(ctx, "ci/db", ask))
	expect(l.Semaphore == "ci/db" && l.Requested == 3 && l.Weight == 3 && l.Slots == "0-2" && l.TTL == 20*time.Minute && !l.Replayed, l)
	again := must(c.Acquire(ctx, "ci/db", ask))
	expect(again.ID == l.ID && again.Replayed, again)
	s := must(c.Semaphore(ctx, "ci/db"))
	expect(!s.Declared && s.Definition.MaxWaiters == 7 && s.Status.NextExpiryMS > 0, s)
	leases := must(c.Leases(ctx, "ci/db"))
	expect(leases[0].State == "held" && leases[0].Slots == "0-2" && *leases[0].ExpiresInMS > 0, leases)

	for _, other := range []client.Definition{{Limit: 4, TTL: "20m", MaxWaiters: 7}, {Limit: 3}} {
		p := problem(c.Acquire(ctx, "ci/db", client.Ask{Create: &other, Wait: client.NoWait}))
		expect(p.Kind == "definition_conflict", p)
	}
	p := problem(c.Acquire(ctx, "ci/db", client.Ask{Ticket: "nonsense"}))
	expect(p.Kind == "bad_ticket", p)
	p = problem(c.Acquire(ctx, "ci/db", client.Ask{Wait: 500 * time.Millisecond}))
	expect(p.Kind == client.NoPermit && p.InUse == 3 && p.Ticket != "", p)
	r := must(c.Release(ctx, l.Semaphore, l.Capability, 1))
	expect(r.Held && r.Weight == 1, r)
	must(c.Acquire(ctx, "ci/db", client.Ask{Ticket: p.Ticket}))

	s.Definition.MinHold, s.Definition.PriorityStep = "1h", "1m"
	s = must(c.Put(ctx, "ci/db", s.Definition, s.Rev))
	expect(s.Definition.PriorityStep == "1m", s)
	l = must(c.Acquire(ctx, "ci/db", client.Ask{Create: &client.Definition{Limit: 99}})) // ignored, now that it is declared
	r = must(c.Release(ctx, l.Semaphore, l.Capability, 0))
	expect(r.Cooling > 30*time.Minute, r)

	ch := must(c.Dial(ctx))
	h := must(ch.Acquire(ctx, "editor", client.Ask{Create: create}))
	expect(h.Renew(ctx, time.Hour) == nil && h.Valid() > 30*time.Minute, h.Valid())
	moved := must(must(c.Dial(ctx)).Attach(ctx, h.Semaphore, h.Capability, 0))
	<-h.Lost()
	expect(h.Reason() == "moved" && moved.Replayed && moved.Release(ctx) == nil, h.Reason())

	policy := must(c.PutPolicy(ctx, "gold", must(os.Open(os.Args[2])), 0, false))
	expect(len(policy.SHA256) == 64 && policy.Report.Size > 0 && policy.Here == "ready", policy)
	must(c.Bind(ctx, "editor", &client.Binding{Name: "gold", Mode: "shadow", Timeout: "500ms"}))
	l = must(c.Acquire(ctx, "editor", client.Ask{}))
	expect(l.Weight == 1, l)
	must(c.Bind(ctx, "editor", &client.Binding{Mode: "enforce"}))
	l = must(c.Acquire(ctx, "editor", client.Ask{}))
	expect(l.Weight == 2 && l.Policy.Name == "gold", l)
}

func must[T any](v T, err error) T {
	expect(err == nil, err)
	return v
}

func expect(ok bool, got any) {
	if !ok {
		panic(fmt.Sprintf("unexpected: %+v", got))
	}
}

func problem(_ any, err error) *client.Problem {
	p, ok := errors.AsType[*client.Problem](err)
	expect(ok, err)
	return p
}
