// A program written for the Go client of release 0.8. Argument: the server's URL.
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
	c := must(client.New(client.Config{URL: os.Args[1], Headers: "Access-Secret: s3c"}))
	defer c.Close()
	yearly := &client.Limits{Budgets: map[string]client.Budget{"calls": {Rate: "100/8760h"}}}
	must(c.PutTemplate(ctx, "api/*", client.Definition{Limits: yearly}, 0))
	request := client.Request{Cost: map[string]int64{"calls": 75}}
	must(c.Consume(ctx, "api/acme", request))
	held := must(c.Acquire(ctx, "job", client.Request{Limit: 1, StopGrace: time.Second}))
	err := held.Release()
	expect(err == nil, err)

	remaining := map[string]int64{}
	for balance, err := range c.TemplateBalances(ctx, "api/*") {
		expect(err == nil, err)
		remaining[balance.Semaphore] = balance.Budgets["calls"].Remaining
	}
	expect(len(remaining) == 1 && remaining["api/acme"] == 25, remaining)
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
