// A program written for the Go client of release 0.6. Argument: the server's URL.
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
	daily := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "1/24h"}}}
	must(c.Put(ctx, "sms", client.Definition{ObserveOnly: true, Limits: daily}, 0))
	for _, over := range []bool{false, true} {
		consumed := must(c.Consume(ctx, "sms", client.Request{}))
		expect(consumed.OverLimit == over, consumed)
	}
	observed := must(c.Semaphore(ctx, "sms")).Status.Observed
	expect(observed.Requests == 2 && observed.OverLimit == 1 && observed.ByCause["budget"] == 1, observed)
	must(c.Refill(ctx, "sms", client.Refill{Common: true}))
	refilled := must(c.Consume(ctx, "sms", client.Request{}))
	expect(!refilled.OverLimit, refilled)

	request := client.Request{Limit: 2, Key: "nightly", ExclusiveKey: true, Wait: client.NoWait}
	held := must(c.Acquire(ctx, "job", request))
	other := must(client.New(client.Config{URL: os.Args[1]}))
	defer other.Close()
	_, err := other.Acquire(ctx, "job", request)
	problem, refused := errors.AsType[*client.Problem](err)
	expect(refused && problem.Kind == "key_in_use", err)
	err = held.Release()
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
