// A program written for the Go client of release 0.19. Argument: the server's URL.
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
	held := must(c.Acquire(ctx, "db", client.Request{Limit: 1}))

	// The key of a cancelled acquire can be used again.
	request := client.Request{Key: "nightly"}
	waiting, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	_, err := c.Acquire(waiting, "db", request)
	expect(err != nil, "a second permit")

	err = held.Release()
	expect(err == nil, err)
	err = must(c.Acquire(ctx, "db", request)).Release()
	expect(err == nil, err)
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
