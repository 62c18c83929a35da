// A program written for the Go client of release 0.7. Argument: the server's URL.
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
	yearly := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": {"calls": {Rate: "100/8760h"}}}}
	must(c.Put(ctx, "api", client.Definition{ShareBy: "tenant", Limits: yearly}, 0))
	request := client.Request{Attributes: map[string]string{"tenant": "acme"}, Cost: map[string]int64{"calls": 75}}
	must(c.Consume(ctx, "api", request))
	held := must(c.Acquire(ctx, "job", client.Request{Limit: 1, Key: "nightly", ExclusiveKey: true}))
	err := held.Release()
	expect(err == nil, err)

	remaining := map[string]int64{}
	for balance, err := range c.Balances(ctx, "api", "") {
		expect(err == nil, err)
		remaining[balance.Share] = balance.Budgets["calls"].Remaining
	}
	expect(len(remaining) == 1 && remaining["acme"] == 25, remaining)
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
