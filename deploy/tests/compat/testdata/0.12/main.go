// A program written for the Go client of release 0.12. Argument: the server's URL.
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
	must(c.PutTemplate(ctx, "deploy/*", client.Definition{Limit: 1}, 0))

	must(c.PauseAll(ctx, "deploy/*", "freeze"))
	_, err := c.Acquire(ctx, "deploy/web", client.Request{Wait: client.NoWait})
	expect(errors.Is(err, client.ErrNoPermit), err)

	must(c.ResumeAll(ctx, "deploy/*"))
	must(c.Acquire(ctx, "deploy/web", client.Request{Wait: client.NoWait}))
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
