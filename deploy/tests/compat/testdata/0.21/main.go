// A program written for the Go client of release 0.21. Argument: the server's URL.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()

	// After Undeclare, the limit that a request names replaces the declared one.
	must(c.Put(ctx, "db", client.Definition{Limit: 1}, 0))
	db := must(c.Undeclare(ctx, "db"))
	expect(!db.Declared, db)

	err := must(c.Acquire(ctx, "db", client.Request{Permits: 2, Limit: 2, Wait: client.NoWait})).Release()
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
