package middleware_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/middleware"
)

// exampleClient returns a client of an in-memory server that has one semaphore. A program calls client.New instead.
func exampleClient(semaphore string, d client.Definition) (*client.Client, func()) {
	s, stop, err := permitdtest.New()
	if err != nil {
		log.Fatal(err)
	}
	if _, err := s.Client.Put(context.Background(), semaphore, d, 0); err != nil {
		log.Fatal(err)
	}
	return s.Client, func() { _ = stop() }
}

// status returns the status code with which h answers r. A program passes h to an http.Server instead.
func status(h http.Handler, r *http.Request) int {
	response := httptest.NewRecorder()
	h.ServeHTTP(response, r)
	return response.Code
}

// report stands for the handler that is to be limited.
func report(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "the report") }

// One report runs at a time, in any number of processes. Health checks need no permit.
func ExampleLimiter_Handler() {
	c, stop := exampleClient("reports", client.Definition{Limit: 1})
	defer stop()

	limiter, err := middleware.New(middleware.Config{
		Client:    c,
		Semaphore: "reports",
		Request:   client.Request{Wait: client.NoWait}, // By default a request waits for up to a minute.
		Pass:      []string{"GET /healthz"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer limiter.Wait()
	handler := limiter.Handler(http.HandlerFunc(report))

	elsewhere, err := c.Acquire(context.Background(), "reports", client.Request{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("while another report runs:", status(handler, httptest.NewRequest(http.MethodGet, "/reports", nil)))
	fmt.Println("a health check:", status(handler, httptest.NewRequest(http.MethodGet, "/healthz", nil)))
	if err := elsewhere.Release(); err != nil {
		log.Fatal(err)
	}
	fmt.Println("afterwards:", status(handler, httptest.NewRequest(http.MethodGet, "/reports", nil)))
	// Output:
	// while another report runs: 429
	// a health check: 200
	// afterwards: 200
}

// Each tenant may make one request a day. The header X-Tenant becomes the attribute x-tenant.
func ExampleLimiter_Handler_tenants() {
	perTenant := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": {"requests": {Rate: "1/24h"}}}}
	c, stop := exampleClient("reports", client.Definition{Limit: 10, ShareBy: "x-tenant", Limits: perTenant})
	defer stop()

	limiter, err := middleware.New(middleware.Config{
		Client:    c,
		Semaphore: "reports",
		Request:   client.Request{Wait: client.NoWait},
		Headers:   []string{"X-Tenant"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer limiter.Wait()
	handler := limiter.Handler(http.HandlerFunc(report))

	for _, tenant := range []string{"acme", "acme", "beta"} {
		r := httptest.NewRequest(http.MethodGet, "/reports", nil)
		r.Header.Set("X-Tenant", tenant)
		fmt.Println(tenant, status(handler, r))
	}
	// Output:
	// acme 200
	// acme 429
	// beta 200
}

// A call to a model pays an estimate of its tokens, which the usage in the reply corrects.
func ExampleLimiter_Handler_tokens() {
	quota := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "100000/1m"}}}
	c, stop := exampleClient("llm", client.Definition{Limit: 50, Limits: quota})
	defer stop()
	model := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"usage": {"prompt_tokens": 10, "completion_tokens": 32, "total_tokens": 42}}`)
	})

	limiter, err := middleware.New(middleware.Config{
		Client:    c,
		Semaphore: "llm",
		Estimate:  map[string]string{"tokens": "llm"},
		Used:      map[string]string{"tokens": "llm"},
		Observe:   func(r middleware.Report) { fmt.Println(r.Outcome, "for", r.Cost["tokens"], "tokens") },
	})
	if err != nil {
		log.Fatal(err)
	}
	defer limiter.Wait()

	body := strings.NewReader(`{"max_tokens": 800, "messages": [{"role": "user", "content": "Hello"}]}`)
	r := httptest.NewRequest(http.MethodPost, "/v1/chat/completions", body)
	r.Header.Set("Content-Type", "application/json")
	limiter.Handler(model).ServeHTTP(httptest.NewRecorder(), r)
	// Output: served for 42 tokens
}

// While permitd cannot be reached, this process serves up to four requests at once without a permit.
func ExampleLimiter_Handler_localLimit() {
	down := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadGateway) // A load balancer answers so when no server is up.
	}))
	defer down.Close()
	c, err := client.New(client.Config{URL: down.URL})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	limiter, err := middleware.New(middleware.Config{
		Client:           c,
		Semaphore:        "reports",
		LocalLimit:       4,
		UnavailableAfter: 100 * time.Millisecond,
		Log:              slog.New(slog.DiscardHandler),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer limiter.Wait()

	code := status(limiter.Handler(http.HandlerFunc(report)), httptest.NewRequest(http.MethodGet, "/reports", nil))
	fmt.Println(code, "bypassing:", limiter.Bypassing())
	// Output: 200 bypassing: true
}

// A gateway such as nginx asks whether a request may pass. The rate limit allows two requests a day.
func ExampleLimiter_ForwardAuth() {
	rate := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "2/24h"}}}
	c, stop := exampleClient("api", client.Definition{Limits: rate})
	defer stop()

	limiter, err := middleware.New(middleware.Config{
		Client:    c,
		Semaphore: "api",
		Request:   client.Request{Wait: client.NoWait},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer limiter.Wait()
	handler, err := limiter.ForwardAuth()
	if err != nil {
		log.Fatal(err)
	}

	for range 3 {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.Header.Set("X-Forwarded-Method", http.MethodGet)
		r.Header.Set("X-Forwarded-Uri", "/orders?page=2")
		r.Header.Set("X-Forwarded-For", "192.0.2.7")
		fmt.Println(status(handler, r))
	}
	// Output:
	// 200
	// 200
	// 429
}
