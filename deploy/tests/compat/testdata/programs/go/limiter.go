package main

import (
	"context"
	"net/http"
	"net/http/httptest"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

func init() { scenarios = append(scenarios, limitChats) }

// limitChats has a route that pays 1 in its middleware, and then an estimate, which it settles as 100.
func limitChats(ctx context.Context, c *client.Client) {
	chats := must(limiter.New(c, "chat", limiter.Options{Rate: "1000/300d", Concurrency: 1}))
	remaining := func() int64 { return must(chats.Balances(ctx, "anna"))["requests"].Remaining }
	chat := func(estimate int64, meanwhile func()) (status int) {
		route := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if admission, ok := chats.Admit(w, r, "anna", limiter.Call{Cost: &estimate}); ok {
				defer admission.Release()
				meanwhile()
				check(admission.Settle(100))
			}
		})
		response := httptest.NewRecorder()
		anna := func(*http.Request) string { return "anna" }
		chats.Handler(anna, route).ServeHTTP(response, httptest.NewRequest("POST", "/", nil))
		return response.Code
	}

	status := chat(800, func() {
		second := chat(1, func() {})
		expect(second == http.StatusTooManyRequests, second)
	})
	expect(status == http.StatusOK, status)
	await("the real cost is paid", func() bool { return remaining() == 899 })

	status = chat(950, func() {})
	expect(status == http.StatusTooManyRequests, status)
	check(chats.Reset(ctx, "anna"))
	expect(remaining() == 1000, remaining())
}
