// A program written for the Go client of release 0.18. Argument: the server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx := context.Background()
	c := must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()

	held := must(c.Grant(ctx, "db", client.Request{Limit: 1, TTL: time.Hour}))
	var logged strings.Builder
	slog.New(slog.NewJSONHandler(&logged, nil)).Info("granted", "lease", held)
	expect(strings.Contains(logged.String(), held.ID) && !strings.Contains(logged.String(), held.Secret), &logged)

	_, err := c.Grant(ctx, "db", client.Request{Wait: client.NoWait})
	refusal, ok := errors.AsType[*client.Problem](err)
	expect(ok && refusal.Kind == client.KindNoPermit && refusal.Cause == client.CausePermits, err)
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
