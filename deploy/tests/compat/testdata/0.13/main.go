// A program written for the Go client of release 0.13. Argument: the server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()
	must(c.Live(ctx))

	must(c.Acquire(ctx, "lock", client.Request{Limit: 1, Holder: "ann"}))
	_, err := c.Acquire(ctx, "lock", client.Request{Wait: client.NoWait})
	refusal, ok := errors.AsType[*client.Problem](err)
	expect(ok && refusal.HeldBy.Holder == "ann", err)

	events := must(c.EventList(ctx, ""))
	expect(events.CompleteSince.IsZero(), events)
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
