// A program written for the Go client of release 0.11. Argument: the server's URL.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()
	must(c.Acquire(ctx, "job", client.Request{Limit: 1, TTL: time.Minute}))
	go c.Acquire(ctx, "job", client.Request{Limit: 1})

	var waiters []client.Waiter
	for deadline := time.Now().Add(time.Minute); len(waiters) == 0; time.Sleep(10 * time.Millisecond) {
		expect(time.Now().Before(deadline), "nobody waits")
		waiters = must(c.Waiters(ctx, "job"))
	}
	promotion := must(c.Promote(ctx, "job", waiters[0].FirstID, "test"))
	expect(!promotion.Granted, promotion)
	waiters = must(c.Waiters(ctx, "job"))
	expect(waiters[0].Promoted, waiters)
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
