package main

import (
	"context"

	"github.com/permitd/permitd/server/client"
)

func init() { scenarios = append(scenarios, takeAnyOne, finishOnce) }

func takeAnyOne(ctx context.Context, c *client.Client) {
	must(c.Acquire(ctx, "key/a", client.Request{Limit: 1}))
	lease := must(c.AcquireAny(ctx, []string{"key/a", "key/b"}, client.Request{Limit: 1}))
	expect(lease.Semaphore() == "key/b", lease.Grant)
}

func finishOnce(ctx context.Context, c *client.Client) {
	request := client.Request{Limit: 1, Key: "once"}
	lease := must(c.Acquire(ctx, "once", request))
	lease.MarkFinished()
	check(lease.Release())
	p := problem(c.Acquire(ctx, "once", request))
	expect(p.Kind == "lease_released", p)
}
