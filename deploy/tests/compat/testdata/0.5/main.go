// A program written for the Go client of release 0.5. Argument: the server's URL.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/permitd/permitd/server/client"
)

func main() {
	ctx, c := context.Background(), must(client.New(client.Config{URL: os.Args[1]}))
	defer c.Close()
	must(c.Put(ctx, "db", client.Definition{Limit: 1, Policy: &client.Binding{Name: "builtin:size", Config: "rows 1000", Timeout: "500ms"}}, 0))
	request := client.Request{Holder: "first", Attributes: map[string]string{"rows": "400"}}
	held := must(c.Acquire(ctx, "db", request))
	decisions := 0
	for decision, err := range c.Decisions(ctx, "builtin:size", client.DecisionFilter{Semaphore: "db"}) {
		expect(err == nil && decision.Request.Holder == "first", decision)
		decisions++
	}
	expect(decisions == 1, decisions)

	waiting, cancel := context.WithCancel(ctx)
	request.Holder = "second"
	request.Waiting = func(client.Waiting) {
		go func() {
			defer cancel()
			if why, err := c.Why(waiting, "second"); waiting.Err() == nil {
				expect(err == nil && why.Matches == 1 && why.Items[0].Steps[0].Holders[0].ID == held.ID, why)
			}
		}()
	}
	_, err := c.Acquire(waiting, "db", request)
	expect(errors.Is(err, context.Canceled) && !client.IsUnavailable(err), err)

	paused := must(c.Patch(ctx, "db", map[string]any{"paused": true, "pause_reason": "disk"}))
	expect(paused.Status.Pause.Reason == "disk", paused)
	names := ""
	for s, err := range c.BriefSemaphores(ctx, "") {
		names += must(s, err).Name
	}
	expect(names == "db", names)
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
