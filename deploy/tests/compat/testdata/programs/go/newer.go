package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

func init() {
	scenarios = append(scenarios, takeAnyOne, finishOnce, payForTheCompanyToo, relayAnExhaustedQuota)
}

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

// A member's calls also count for the company, whose refusal refunds the member.
func payForTheCompanyToo(ctx context.Context, c *client.Client) {
	members := must(limiter.New(c, "member", limiter.Options{Rate: "5/300d"}))
	companies := must(limiter.New(c, "company", limiter.Options{Rate: "1/300d"}))
	call := limiter.Call{Also: map[*limiter.Limiter]string{companies: "acme"}}
	for _, want := range []int{http.StatusOK, http.StatusTooManyRequests} {
		response := httptest.NewRecorder()
		if admission, ok := members.Admit(response, httptest.NewRequest("GET", "/", nil), "anna", call); ok {
			admission.Release()
		}
		expect(response.Code == want, response.Code)
	}
	await("the member is refunded", func() bool { return must(members.Balances(ctx, "anna"))["requests"].Remaining == 4 })
}

func relayAnExhaustedQuota(ctx context.Context, c *client.Client) {
	must(c.Patch(ctx, "metered-quota", map[string]any{"backoff_max": "24h"}))
	lease := must(c.Acquire(ctx, "metered-quota", client.Request{}))
	check(lease.RelayQuotaBackoff(24 * time.Hour))
	check(lease.Release())
	p := problem(c.Acquire(ctx, "metered-quota", client.Request{Wait: client.NoWait}))
	expect(p.Cause == "backoff", p)
}
