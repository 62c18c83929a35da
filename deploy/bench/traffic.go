package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/server/client"
)

const (
	workTime = 8 * time.Millisecond
	heldTTL  = 10 * time.Second
)

// trafficKinds are the semaphores of traffic. Each grants about 200 permits a second.
var trafficKinds = []struct {
	name       string
	definition client.Definition
	// rest is how long a worker pauses between two requests.
	rest time.Duration
}{
	{"uncontended", client.Definition{Limit: 100}, 20 * time.Millisecond},
	{"contended", client.Definition{Limit: 2}, 0},
	{"rate-limited", client.Definition{
		Limit:  100,
		Limits: &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "200/1s", Burst: 2}}},
	}, 0},
}

// traffic is callers that note what they see of an outage. On each semaphore there are a Go client, one that uses REST,
// and a proxy, which begin at the first server, and a Go client that begins at the last.
type traffic struct {
	b *bench
	// client begins at the first server.
	client *client.Client
	// other begins at the last server.
	other *client.Client
	// held is held throughout, by a client that is otherwise idle and so does not probe.
	held    *client.Lease
	stopped atomic.Bool
	workers sync.WaitGroup
	// flows has the flows of each semaphore.
	flows map[string][]*flow
	tries *flow

	// stranded is set by countStranded.
	stranded int
}

// flow is the requests of one caller for one semaphore.
type flow struct {
	mu   sync.Mutex
	last time.Time
	// longest is the longest time between two requests that were served.
	longest time.Duration
	errors  []error
}

func (f *flow) note(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil {
		f.errors = append(f.errors, err)
		return
	}
	if !f.last.IsZero() {
		f.longest = max(f.longest, time.Since(f.last))
	}
	f.last = time.Now()
}

func (b *bench) startTraffic(servers ...*process) *traffic {
	var urls []string
	for _, p := range servers {
		urls = append(urls, p.url)
	}
	list := strings.Join(urls, ",")
	slices.Reverse(urls)
	t := &traffic{b: b, client: b.client(list), other: b.client(strings.Join(urls, ",")), flows: map[string][]*flow{}}
	overREST := b.client(list)
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(workTime) }))
	b.Cleanup(upstream.Close)
	var proxies []*process
	for _, kind := range trafficKinds {
		_, err := t.client.Put(context.Background(), kind.name, kind.definition, 0)
		b.check(err)
		proxies = append(proxies, b.run("proxy", kind.name, "--upstream", upstream.URL, "--url", list))
	}
	for i, kind := range trafficKinds {
		t.flows[kind.name] = []*flow{
			t.repeat(kind.rest, func() error { return workWithPermit(t.client, kind.name, client.Request{}) }),
			t.repeat(kind.rest, func() error { return workWithPermit(t.other, kind.name, client.Request{}) }),
			t.repeat(kind.rest, func() error { return getOK(proxies[i].url) }),
		}
		if len(servers) > 1 { // a call over REST fails while all servers are down
			restFlow := t.repeat(kind.rest, func() error { return workWithGrant(overREST, kind.name) })
			t.flows[kind.name] = append(t.flows[kind.name], restFlow)
		}
	}
	t.tries = t.repeat(workTime, func() error {
		return workWithPermit(t.client, "uncontended", client.Request{Wait: client.NoWait})
	})
	var err error
	t.held, err = b.client(list).Acquire(context.Background(), "held", client.Request{Limit: 1, TTL: heldTTL})
	b.check(err)
	time.Sleep(time.Second / 2)
	return t
}

func (t *traffic) repeat(rest time.Duration, request func() error) *flow {
	f := &flow{}
	for range 2 {
		t.workers.Go(func() {
			for ; !t.stopped.Load(); time.Sleep(rest) {
				f.note(request())
			}
		})
	}
	return f
}

func workWithPermit(c *client.Client, semaphore string, request client.Request) error {
	lease, err := c.Acquire(context.Background(), semaphore, request)
	if err != nil {
		return err
	}
	time.Sleep(workTime)
	return lease.Release()
}

func workWithGrant(c *client.Client, semaphore string) error {
	grant, err := c.Grant(context.Background(), semaphore, client.Request{})
	if err != nil {
		return err
	}
	time.Sleep(workTime)
	_, err = c.Release(context.Background(), grant.Secret, 0)
	return err
}

func getOK(url string) error {
	response, err := http.Get(url)
	if err != nil {
		return err
	}
	_ = response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, response.Status)
	}
	return nil
}

// countStranded counts the permits that have been in use for far longer than their work takes. Call it while the fault
// lasts: a server that comes back may clean up.
func (t *traffic) countStranded() {
	for _, kind := range trafficKinds {
		overdue := client.LeaseFilter{Semaphore: kind.name, OlderThan: time.Second}
		for _, err := range t.client.Leases(context.Background(), overdue) {
			t.b.check(err)
			t.stranded++
		}
	}
}

// holdAndQueue takes a lease with release on disconnect, and queues two requests behind it. The function that it
// returns releases the lease, and fails if that was lost, or the waiters are not served in order.
func (t *traffic) holdAndQueue() (finish func() error) {
	request := client.Request{Limit: 1, ReleaseOnDisconnect: true, Timeout: time.Minute}
	holder, err := t.client.Acquire(context.Background(), "lock", request)
	t.b.check(err)
	var waiters sync.WaitGroup
	var fences [2]int64
	var errs [2]error
	for i, c := range []*client.Client{t.client, t.other} {
		queued := make(chan struct{})
		request := request
		first := sync.OnceFunc(func() { close(queued) })
		request.Waiting = func(client.Waiting) { first() }
		waiters.Go(func() {
			lease, err := c.Acquire(context.Background(), "lock", request)
			first()
			if err == nil {
				fences[i] = lease.Fence
				err = lease.Release()
			}
			errs[i] = err
		})
		<-queued
	}
	return func() error {
		err := holder.Release()
		waiters.Wait()
		if fences[0] > fences[1] {
			err = errors.Join(err, errors.New("a waiter lost its place"))
		}
		return errors.Join(err, errs[0], errs[1])
	}
}

// experience is what the callers saw.
type experience struct {
	// pause is the longest pause of any caller.
	pause time.Duration
	// pauses lists the longest pause on each semaphore.
	pauses string
	// errors are those of the holder and of the callers that may wait.
	errors []error
	tries  []error
	// stranded counts the permits that are in use afterwards, or were in use for too long.
	stranded int
}

func (t *traffic) stop() (e experience) {
	t.stopped.Store(true)
	t.workers.Wait()
	if left := t.held.Validity(); left < heldTTL/2 { // a row ends before the TTL does
		e.errors = append(e.errors, fmt.Errorf("the held lease is not renewed: %v left", left))
	}
	if err := t.held.Release(); err != nil {
		e.errors = append(e.errors, err)
	}
	time.Sleep(time.Second / 4) // the proxy releases in the background
	var pauses []string
	e.stranded = t.stranded
	for _, kind := range trafficKinds {
		var longest time.Duration
		for _, f := range t.flows[kind.name] {
			longest = max(longest, f.longest)
			e.errors = append(e.errors, f.errors...)
		}
		s, err := t.client.Semaphore(context.Background(), kind.name)
		t.b.check(err)
		e.pause = max(e.pause, longest)
		e.stranded += s.Status.InUse
		pauses = append(pauses, fmt.Sprintf("%s %.2f s", kind.name, longest.Seconds()))
	}
	e.pauses = strings.Join(pauses, ", ")
	e.tries = t.tries.errors
	return e
}
