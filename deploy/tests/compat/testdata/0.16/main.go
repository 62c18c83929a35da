// A program written for the Go client of release 0.16. Argument: the server's URL.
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
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()

	list := client.Chain(
		client.Binding{Name: "builtin:size", Config: "bytes 1000", Timeout: "500ms"},
		client.Binding{Name: "builtin:hours", Config: "zone Europe/Paris\nopen Mon-Sun 00:00-24:00", Timeout: "500ms"},
	)
	db := must(c.Put(ctx, "db", client.Definition{Limit: 1, Paused: true, Policy: list}, 0))
	expect(len(db.Definition.Policy.Steps()) == 2, db)

	poll := client.Request{Key: "nightly", Wait: client.NoWait, Stay: time.Minute, TTL: time.Hour}
	_, err := c.Grant(ctx, "db", poll)
	refusal, ok := errors.AsType[*client.Problem](err)
	expect(ok && refusal.StayMS > 0 && !errors.Is(err, client.ErrMayBeApplied), err)

	must(c.Patch(ctx, "db", map[string]any{"paused": false}))
	must(c.Grant(ctx, "db", poll))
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
