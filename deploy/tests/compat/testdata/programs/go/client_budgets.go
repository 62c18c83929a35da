package main

import (
	"context"
	"errors"
	"net/http/httptest"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

var acme = map[string]string{"tenant": "acme"}

// yearly returns a budget of 100 that does not refill noticeably.
func yearly(name string) map[string]client.Budget {
	return map[string]client.Budget{name: {Rate: "100/8760h"}}
}

func payAndRefund(ctx context.Context, c *client.Client) {
	limits := &client.Limits{Budgets: yearly("tokens"), Slots: []string{"a", "b"}}
	must(c.PutTemplate(ctx, "llm/*", client.Definition{ShareBy: "tenant", Limits: limits}, 0))
	request := client.Request{Wait: client.NoWait, Cost: map[string]int64{"tokens": 80, "unknown": 1}, Attributes: acme}
	first := must(c.Acquire(ctx, "llm/x", request))
	expect(first.Permits[0].SlotNames[0] == "a" && first.Permits[0].Cost["tokens"] == 80, first.Grant)
	_, err := c.Acquire(ctx, "llm/x", request)
	expect(errors.Is(err, client.ErrNoPermit), err)
	must(c.ReleaseWith(ctx, first.Secret, client.ReleaseOptions{Used: map[string]int64{"tokens": 10}}))

	must(c.Acquire(ctx, "llm/x", request))
	status := must(c.Semaphore(ctx, "llm/x")).Status
	expect(status.Template == "llm/*" && status.Balances["tokens"] == 10 && status.Shares[0].Name == "acme", status)
}

func consumeQuota(ctx context.Context, c *client.Client) {
	limits := &client.Limits{
		Budgets:      map[string]client.Budget{"monthly": {Quota: 1000, Per: "month", Counts: "tokens"}},
		ShareBudgets: map[string]map[string]client.Budget{"*": yearly("tokens")},
	}
	must(c.Put(ctx, "api", client.Definition{Limit: 1, ShareBy: "tenant", Limits: limits}, 0))
	call := client.Request{Key: "first", Cost: map[string]int64{"tokens": 80}, Attributes: acme}
	first := must(c.Consume(ctx, "api", call))
	expect(first.Cost["monthly"] == 80 && first.Budgets["monthly"].Remaining == 920 && !first.Repeated, first)
	expect(must(c.Consume(ctx, "api", call)).Repeated, "the key was charged twice")
	call.Key = ""
	p := problem(c.Consume(ctx, "api", call))
	expect(errors.Is(p, client.ErrNoPermit) && p.Kind == "no_permit", p)

	remaining := map[string]int64{}
	for balance, err := range c.Balances(ctx, "api", "") {
		check(err)
		remaining[balance.Share] = balance.Budgets["tokens"].Remaining
	}
	expect(remaining["acme"] == 20, remaining)
}

func observeAndRefill(ctx context.Context, c *client.Client) {
	daily := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "1/24h"}}}
	must(c.Put(ctx, "trial", client.Definition{ObserveOnly: true, Limits: daily}, 0))
	for _, over := range []bool{false, true} {
		consumed := must(c.Consume(ctx, "trial", client.Request{}))
		expect(consumed.OverLimit == over, consumed)
	}
	observed := must(c.Semaphore(ctx, "trial")).Status.Observed
	expect(observed.Requests == 2 && observed.OverLimit == 1 && observed.ByCause["budget"] == 1, observed)

	must(c.Refill(ctx, "trial", client.Refill{Common: true}))
	refilled := must(c.Consume(ctx, "trial", client.Request{}))
	expect(!refilled.OverLimit, refilled)
}

func listBalances(ctx context.Context, c *client.Client) {
	must(c.PutTemplate(ctx, "paid/*", client.Definition{Limits: &client.Limits{Budgets: yearly("calls")}}, 0))
	must(c.Consume(ctx, "paid/acme", client.Request{Cost: map[string]int64{"calls": 75}}))

	remaining := map[string]int64{}
	for balance, err := range c.TemplateBalances(ctx, "paid/*") {
		check(err)
		remaining[balance.Semaphore] = balance.Budgets["calls"].Remaining
	}
	expect(len(remaining) == 1 && remaining["paid/acme"] == 25, remaining)
}

// nameRate names the rate of a semaphore that nobody has declared.
func nameRate(ctx context.Context, c *client.Client) {
	request := client.Request{Rate: "5/300d,burst=1", Wait: client.NoWait}
	check(must(c.Acquire(ctx, "sms", request)).Release())
	_, err := c.Acquire(ctx, "sms", request)
	expect(errors.Is(err, client.ErrNoPermit), err)
}

// peekAndRefill names a list of rates, of which the longer allows one call.
func peekAndRefill(ctx context.Context, c *client.Client) {
	const rate = "100/300d;1/366d"
	must(c.Consume(ctx, "listed", client.Request{Rate: rate, Peek: true}))
	must(c.Consume(ctx, "listed", client.Request{Rate: rate}))
	_, err := c.Consume(ctx, "listed", client.Request{Rate: rate})
	expect(errors.Is(err, client.ErrNoPermit), err)

	must(c.Consume(ctx, "listed", client.Request{Rate: rate, Refill: true}))
	must(c.Consume(ctx, "listed", client.Request{Rate: rate}))
}

// backOff closes a semaphore that has no budget.
func backOff(ctx context.Context, c *client.Client) {
	held := must(c.Acquire(ctx, "plain", client.Request{Limit: 1}))
	check(held.Backoff(time.Minute))
	check(held.Release())
	p := problem(c.Acquire(ctx, "plain", client.Request{Limit: 1, Wait: client.NoWait}))
	expect(p.Cause == "backoff", p)
}

func limitLogins(ctx context.Context, c *client.Client) {
	logins := must(limiter.New(c, "login", limiter.Options{Rate: "5/300d"}))
	remaining := func() int64 { return must(logins.Balances(ctx, "anna"))["requests"].Remaining }
	admission, ok := logins.Admit(httptest.NewRecorder(), httptest.NewRequest("POST", "/", nil), "anna")
	expect(ok && remaining() == 4, remaining())
	admission.Release()
}
