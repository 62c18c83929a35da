// A program written for the Go client of release 0.4. Argument: the server's URL.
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
	defer c.Close()
	limits := &client.Limits{
		Budgets:      map[string]client.Budget{"monthly": {Quota: 1000, Per: "month", Counts: "tokens"}},
		ShareBudgets: map[string]map[string]client.Budget{"*": {"tokens": {Rate: "100/8760h"}}},
	}
	must(c.Put(ctx, "api", client.Definition{Limit: 1, ShareBy: "tenant", Limits: limits}, 0))
	call := client.Request{Key: "first", Cost: map[string]int64{"tokens": 80}, Attributes: map[string]string{"tenant": "acme"}}
	first := must(c.Consume(ctx, "api", call))
	expect(first.Cost["monthly"] == 80 && first.Budgets["monthly"].Remaining == 920 && !first.Repeated, first)
	expect(must(c.Consume(ctx, "api", call)).Repeated, "the key was charged twice")
	call.Key = ""
	_, err := c.Consume(ctx, "api", call)
	refusal, ok := errors.AsType[*client.Problem](err)
	expect(ok && errors.Is(err, client.ErrNoPermit) && refusal.Kind == "no_permit", err)

	held := must(c.Acquire(ctx, "db", client.Request{Limit: 1, ReleaseOnDisconnect: true}))
	_, err = c.Acquire(ctx, "db", client.Request{Timeout: 300 * time.Millisecond})
	expect(errors.Is(err, client.ErrNoPermit) || errors.Is(err, client.ErrUnavailable), err) // the latter on a slow machine
	expect(held.Release() == nil, "the release failed")
	next := must(c.Acquire(ctx, "db", client.Request{Wait: 10 * time.Second})) // the call that gave up has left nothing behind
	expect(next.Fence > held.Fence, next.Grant)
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
