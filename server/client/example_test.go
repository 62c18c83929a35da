package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// exampleClient returns a client of an in-memory server. A program calls client.New instead.
func exampleClient() (*client.Client, func()) {
	s, stop, err := permitdtest.New()
	if err != nil {
		log.Fatal(err)
	}
	return s.Client, func() { _ = stop() }
}

// With several servers, leases and places in the queue move to the next one when one fails.
func ExampleNew() {
	c, err := client.New(client.Config{
		URL: "https://permitd-a.example:7707,https://permitd-b.example:7707", Token: "…",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// At most five exports run at once.
func ExampleClient_Acquire() {
	c, stop := exampleClient()
	defer stop()

	lease, err := c.Acquire(context.Background(), "exports", client.Request{Limit: 5})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("exporting in slot", lease.Permits[0].Slots[0]) // real work gets lease.Context()
	if err := lease.Release(); errors.Is(err, client.ErrLost) {
		fmt.Println("the export was not protected until its end")
	}
	// Output: exporting in slot 0
}

// A job that is still running is not started again.
func ExampleClient_Acquire_try() {
	c, stop := exampleClient()
	defer stop()

	for range 2 {
		_, err := c.Acquire(context.Background(), "backup", client.Request{Limit: 1, Wait: client.NoWait})
		switch {
		case errors.Is(err, client.ErrNoPermit):
			fmt.Println("skipped")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println("started")
		}
	}
	// Output:
	// started
	// skipped
}

// The work stops when its lease ends, here by an operator.
func ExampleLease_Context() {
	c, stop := exampleClient()
	defer stop()

	lease, err := c.Acquire(context.Background(), "db", client.Request{Limit: 1})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Break(context.Background(), "db", lease.ID, "maintenance"); err != nil {
		log.Fatal(err)
	}
	<-lease.Context().Done()
	fmt.Println(context.Cause(lease.Context()))
	// Output: the lease was lost: broken: maintenance
}

// A call to a provider is charged by its estimate, and corrected after the reply.
func ExampleLease_Settle() {
	c, stop := exampleClient()
	defer stop()
	callModel := func(context.Context) (tokens int64, retryAfter time.Duration) { return 9_000, 0 }

	quota := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "2000000/1m"}}}
	if _, err := c.Put(context.Background(), "llm", client.Definition{Limit: 50, Limits: quota}, 0); err != nil {
		log.Fatal(err)
	}
	lease, err := c.Acquire(context.Background(), "llm", client.Request{Cost: map[string]int64{"tokens": 12_000}})
	if err != nil {
		log.Fatal(err)
	}
	used, retryAfter := callModel(lease.Context())
	lease.Settle(map[string]int64{"tokens": used})
	lease.Backoff(retryAfter) // after a 429, all workers pause
	fmt.Println(lease.Permits[0].Cost, lease.Release())
	// Output: map[tokens:12000] <nil>
}

// An idle semaphore has no tenants.
func ExampleStatus_Detail() {
	c, stop := exampleClient()
	defer stop()

	s, err := c.Put(context.Background(), "llm", client.Definition{Limit: 50, ShareBy: "tenant"}, 0)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(s.Status.Detail().Shares, s.Definition.Lists().Budgets)
	// Output: [] map[]
}

// A job takes two GPUs and the licence together, and holds nothing while it waits.
func ExampleClient_Acquire_several() {
	c, stop := exampleClient()
	defer stop()

	gpus := &client.Limits{Slots: []string{"cuda:0", "cuda:1", "cuda:2"}}
	if _, err := c.Put(context.Background(), "gpu", client.Definition{Limits: gpus}, 0); err != nil {
		log.Fatal(err)
	}
	if _, err := c.Put(context.Background(), "licence", client.Definition{Limit: 1}, 0); err != nil {
		log.Fatal(err)
	}
	lease, err := c.Acquire(context.Background(), "gpu", client.Request{Permits: 2, Also: map[string]int{"licence": 1}})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lease.Release() }()
	for _, p := range lease.Permits {
		fmt.Println(p.Semaphore, p.Weight, p.SlotNames)
	}
	// Output:
	// gpu 2 [cuda:0 cuda:1]
	// licence 1 []
}

// A caller waits for up to ten minutes, and learns why.
func ExampleClient_Acquire_waiting() {
	c, stop := exampleClient()
	defer stop()

	first, err := c.Acquire(context.Background(), "db", client.Request{Limit: 1})
	if err != nil {
		log.Fatal(err)
	}
	queued := make(chan client.Waiting, 1)
	go func() {
		fmt.Println("waiting for", (<-queued).Cause)
		_ = first.Release()
	}()
	second, err := c.Acquire(context.Background(), "db", client.Request{
		Wait: 10 * time.Minute,
		Waiting: func(w client.Waiting) {
			select {
			case queued <- w:
			default: // The callback must not block.
			}
		},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = second.Release() }()
	fmt.Println("granted")
	// Output:
	// waiting for permits
	// granted
}

// No tenant holds more than two of the ten permits.
func ExampleClient_Acquire_tenants() {
	c, stop := exampleClient()
	defer stop()

	definition := client.Definition{Limit: 10, ShareBy: "tenant", ShareMax: 2}
	if _, err := c.Put(context.Background(), "exports", definition, 0); err != nil {
		log.Fatal(err)
	}
	for _, tenant := range []string{"acme", "acme", "acme", "beta"} {
		request := client.Request{Attributes: map[string]string{"tenant": tenant}, Wait: client.NoWait}
		_, err := c.Acquire(context.Background(), "exports", request)
		switch {
		case errors.Is(err, client.ErrNoPermit):
			fmt.Println(tenant, "is refused")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println(tenant, "is granted")
		}
	}
	// Output:
	// acme is granted
	// acme is granted
	// acme is refused
	// beta is granted
}

// A policy makes each 1,000,000 bytes of an upload weigh one permit.
func ExampleClient_Acquire_policy() {
	c, stop := exampleClient()
	defer stop()

	bySize := &client.Binding{Name: "builtin:size", Config: "bytes 1000000", Timeout: "500ms"}
	if _, err := c.Put(context.Background(), "uploads", client.Definition{Limit: 100, Policy: bySize}, 0); err != nil {
		log.Fatal(err)
	}
	request := client.Request{Attributes: map[string]string{"bytes": "2500000"}}
	lease, err := c.Acquire(context.Background(), "uploads", request)
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lease.Release() }()
	fmt.Println(lease.Permits[0].Weight, "permits")
	// Output: 3 permits
}

// A rate limit allows two mails a day. There is nothing to release.
func ExampleClient_Consume() {
	c, stop := exampleClient()
	defer stop()

	rate := &client.Limits{Budgets: map[string]client.Budget{"mails": {Rate: "2/24h"}}}
	if _, err := c.Put(context.Background(), "mail", client.Definition{Limits: rate}, 0); err != nil {
		log.Fatal(err)
	}
	for range 3 {
		consumed, err := c.Consume(context.Background(), "mail", client.Request{})
		problem, refused := errors.AsType[*client.Problem](err)
		switch {
		case refused && problem.Kind == client.KindNoPermit:
			fmt.Println("try again in", problem.RetryAfter.Round(time.Hour))
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println("sent,", consumed.Budgets["mails"].Remaining, "left")
		}
	}
	// Output:
	// sent, 1 left
	// sent, 0 left
	// try again in 12h0m0s
}

// A lease outlives the program that took it. Whoever has its Secret renews and releases it.
func ExampleClient_Grant() {
	c, stop := exampleClient()
	defer stop()

	grant, err := c.Grant(context.Background(), "staging", client.Request{Limit: 1, TTL: 10 * time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := c.Renew(context.Background(), grant.Secret, 30*time.Minute); err != nil {
		log.Fatal(err)
	}
	released, err := c.Release(context.Background(), grant.Secret, 0)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(released.State)
	// Output: released
}

// Each host gets a semaphore of its own when it is first used.
func ExampleClient_PutTemplate() {
	c, stop := exampleClient()
	defer stop()

	if _, err := c.PutTemplate(context.Background(), "hosts/*", client.Definition{Limit: 2}, 0); err != nil {
		log.Fatal(err)
	}
	for _, host := range []string{"a.example", "a.example", "b.example"} {
		if _, err := c.Acquire(context.Background(), "hosts/"+host, client.Request{}); err != nil {
			log.Fatal(err)
		}
	}
	for s, err := range c.Semaphores(context.Background(), "hosts/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(s.Name, "uses", s.Status.InUse, "of", s.Definition.Limit)
	}
	// Output:
	// hosts/a.example uses 2 of 2
	// hosts/b.example uses 1 of 2
}

// A program fails open: it works without a permit if permitd cannot be reached within its Timeout. A spike of its own
// calls can look like an outage too, so a local limit caps the work that has no permit.
func ExampleIsUnavailable() {
	down := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusBadGateway) // A load balancer answers so when no server is up.
	}))
	defer down.Close()
	c, err := client.New(client.Config{URL: down.URL})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	const localLimit = 1
	withoutPermit := make(chan struct{}, localLimit)
	export := func(work func()) error {
		request := client.Request{Limit: 5, Timeout: 100 * time.Millisecond}
		lease, err := c.Acquire(context.Background(), "exports", request)
		switch {
		case client.IsUnavailable(err):
			select {
			case withoutPermit <- struct{}{}:
				defer func() { <-withoutPermit }()
			default:
				return err
			}
		case err != nil:
			return err
		default:
			defer func() { _ = lease.Release() }()
		}
		work()
		return nil
	}

	err = export(func() {
		fmt.Println("the first export runs")
		if err := export(func() { fmt.Println("a second export runs too") }); err != nil {
			fmt.Println("a second export is refused meanwhile")
		}
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// the first export runs
	// a second export is refused meanwhile
}
