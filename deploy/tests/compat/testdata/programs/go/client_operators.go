package main

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

func bindPolicies(ctx context.Context, c *client.Client) {
	must(c.PutPolicy(ctx, "gold", must(os.Open(goldModule))))
	policy := must(c.Policy(ctx, "gold"))
	expect(len(policy.Versions[0].SHA256) == 64, policy)

	list := client.Chain(
		client.Binding{Name: "builtin:hours", Config: "zone Europe/Paris\nopen Mon-Sun 00:00-24:00", Timeout: "500ms"},
		client.Binding{Name: "gold", Timeout: "500ms"},
	)
	weighed := must(c.Put(ctx, "weighed", client.Definition{Limit: 9, Policy: list}, 0))
	expect(len(weighed.Definition.Policy.Steps()) == 2, weighed)
	held := must(c.Grant(ctx, "weighed", client.Request{Permits: 3}))
	expect(held.Permits[0].Weight == 6, held)
}

func explainWaiting(ctx context.Context, c *client.Client) {
	size := &client.Binding{Name: "builtin:size", Config: "rows 1000", Timeout: "500ms"}
	must(c.Put(ctx, "reports", client.Definition{Limit: 1, Policy: size}, 0))
	request := client.Request{Holder: "first", Attributes: map[string]string{"rows": "400"}}
	held := must(c.Acquire(ctx, "reports", request))
	decisions := 0
	for decision, err := range c.Decisions(ctx, "builtin:size", client.DecisionFilter{Semaphore: "reports"}) {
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
	_, err := c.Acquire(waiting, "reports", request)
	expect(errors.Is(err, context.Canceled) && !client.IsUnavailable(err), err)

	paused := must(c.Patch(ctx, "reports", map[string]any{"paused": true, "pause_reason": "disk"}))
	expect(paused.Status.Pause.Reason == "disk" && !paused.Status.DeniesEverybody, paused)
	names := ""
	for s, err := range c.BriefSemaphores(ctx, "rep") {
		names += must(s, err).Name
	}
	expect(names == "reports", names)
}

func promoteAndRevoke(ctx context.Context, c *client.Client) {
	held := must(c.Acquire(ctx, "job", client.Request{Limit: 1, TTL: time.Minute}))
	expect(!held.Expiring(), "a new lease is expiring")
	go c.Acquire(ctx, "job", client.Request{Limit: 1})
	await("somebody waits", func() bool { return len(must(c.Waiters(ctx, "job"))) > 0 })

	promotion := must(c.Promote(ctx, "job", must(c.Waiters(ctx, "job"))[0].FirstID, "test"))
	expect(!promotion.Granted, promotion)
	waiters := must(c.Waiters(ctx, "job"))
	expect(waiters[0].Promoted, waiters)

	must(c.Revoke(ctx, "job", held.ID, "test"))
	<-held.Context().Done()
	await("the revoked lease is expiring", held.Expiring)
	expect(errors.Is(held.Release(), client.ErrLost), held.Grant)
}

func freeze(ctx context.Context, c *client.Client) {
	must(c.PutTemplate(ctx, "deploy/*", client.Definition{Limit: 1}, 0))
	must(c.PauseAll(ctx, "deploy/*", "freeze"))
	_, err := c.Acquire(ctx, "deploy/web", client.Request{Wait: client.NoWait})
	expect(errors.Is(err, client.ErrNoPermit), err)

	must(c.ResumeAll(ctx, "deploy/*"))
	must(c.Acquire(ctx, "deploy/web", client.Request{Wait: client.NoWait}))
}

// undeclare checks that the limit which a request names then replaces the declared one.
func undeclare(ctx context.Context, c *client.Client) {
	must(c.Put(ctx, "declared", client.Definition{Limit: 1}, 0))
	semaphore := must(c.Undeclare(ctx, "declared"))
	expect(!semaphore.Declared, semaphore)
	check(must(c.Acquire(ctx, "declared", client.Request{Permits: 2, Limit: 2, Wait: client.NoWait})).Release())
}

func inspectServers(ctx context.Context, c *client.Client) {
	must(c.Live(ctx))
	nodes := must(c.Nodes(ctx))
	expect(nodes.Servers == 1 && nodes.Quorum == 1, nodes)
	events := must(c.EventList(ctx, ""))
	expect(events.CompleteSince.IsZero(), events)

	ready := 0
	for server, err := range c.NodesOfEach(ctx) {
		expect(err == nil && server.NotReady == "", server)
		ready++
	}
	expect(ready == 1, ready)
}
