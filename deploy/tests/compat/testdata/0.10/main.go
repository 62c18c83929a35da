// A program written for the Go client of release 0.10. Argument: the server's URL.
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
	held := must(c.Acquire(ctx, "job", client.Request{Limit: 1, TTL: time.Minute}))
	expect(!held.Expiring(), "a new lease is expiring")
	status := must(c.Semaphore(ctx, "job")).Status
	expect(status.InUse == 1 && !status.DeniesEverybody, status)

	must(c.Revoke(ctx, "job", held.ID, "test"))
	for deadline := time.Now().Add(time.Minute); !held.Expiring(); time.Sleep(10 * time.Millisecond) {
		expect(time.Now().Before(deadline), "a revoked lease is not expiring")
	}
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
