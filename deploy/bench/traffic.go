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

// trafficKinds are the semaphores that are under load during an outage. Each grants about 200 permits a second.
var trafficKinds = []struct {
	name       string
	definition client.Definition
	// thinkTime is how long a worker pauses between two requests.
	thinkTime time.Duration
}{
	{"uncontended", client.Definition{Limit: 100}, 20 * time.Millisecond},
	{"contended", client.Definition{Limit: 2}, 0},
	{"rate-limited", client.Definition{
		Limit:  100,
		Limits: &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "200/1s", Burst: 2}}},
	}, 0},
}

// traffic is a set of callers that record their pauses and errors during an outage. On each semaphore, a Go client and
// a proxy try the servers from first to last, and another Go client in reverse. A cluster also gets a REST caller.
type traffic struct {
	b *bench
	// client tries the first server first.
	client *client.Client
	// other tries the last server first.
	other *client.Client
	// held is held throughout. Its client makes no calls, and so sends no early pings that would detect the outage.
	held    *client.Lease
	stopped atomic.Bool
	workers sync.WaitGroup
	// logs has the logs of each semaphore's callers.
	logs map[string][]*callerLog
	// noWait is the log of one more caller, whose acquires fail instead of waiting.
	noWait *callerLog

	// stranded is set by countStranded.
	stranded int
}

// callerLog records the pauses and the errors of one caller on one semaphore.
type callerLog struct {
	mu   sync.Mutex
	last time.Time
	// longest is the longest time between two requests that were served.
	longest time.Duration
	errors  []error
	// failing says that the last request has failed, so that longest leaves out a pause that has not ended.
	failing bool
}

// failures returns the caller's errors, and one more if the caller has not recovered. Its workers must have ended.
func (f *callerLog) failures() []error {
	if f.failing {
		return append(f.errors, errors.New("a caller has not recovered"))
	}
	return f.errors
}

func (f *callerLog) record(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failing = err != nil
	if f.failing {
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
	reversed := strings.Join(urls, ",")
	t := &traffic{b: b, client: b.client(list), other: b.client(reversed), logs: map[string][]*callerLog{}}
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
		t.logs[kind.name] = []*callerLog{
			t.repeat(kind.thinkTime, func() error { return workWithPermit(t.client, kind.name, client.Request{}) }),
			t.repeat(kind.thinkTime, func() error { return workWithPermit(t.other, kind.name, client.Request{}) }),
			t.repeat(kind.thinkTime, func() error { return getOK(proxies[i].url) }),
		}
		if len(servers) > 1 { // a call over REST fails while all servers are down
			restLog := t.repeat(kind.thinkTime, func() error { return workOverREST(overREST, kind.name) })
			t.logs[kind.name] = append(t.logs[kind.name], restLog)
		}
	}
	t.noWait = t.repeat(workTime, func() error {
		return workWithPermit(t.client, "uncontended", client.Request{Wait: client.NoWait})
	})
	var err error
	t.held, err = b.client(list).Acquire(context.Background(), "held", client.Request{Limit: 1, TTL: heldTTL})
	b.check(err)
	time.Sleep(time.Second / 2)
	return t
}

// repeat starts a caller, whose two workers call request in a loop until the traffic stops.
func (t *traffic) repeat(thinkTime time.Duration, request func() error) *callerLog {
	f := &callerLog{}
	for range 2 {
		t.workers.Go(func() {
			for ; !t.stopped.Load(); time.Sleep(thinkTime) {
				f.record(request())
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

func workOverREST(c *client.Client, semaphore string) error {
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
	switch {
	case response.StatusCode == http.StatusOK:
		return nil
	case response.StatusCode == http.StatusServiceUnavailable && response.Header.Get("Retry-After") != "":
		// A proxy's 503 for a permit that was lost has no Retry-After.
		return fmt.Errorf("%s: %s: %w", url, response.Status, client.ErrUnavailable)
	}
	return fmt.Errorf("%s: %s", url, response.Status)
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
		markQueued := sync.OnceFunc(func() { close(queued) })
		request.Waiting = func(client.Waiting) { markQueued() }
		waiters.Go(func() {
			lease, err := c.Acquire(context.Background(), "lock", request)
			markQueued()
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

// outageResult is what the callers saw of an outage.
type outageResult struct {
	// pause is the longest pause of any caller.
	pause time.Duration
	// pauses lists the longest pause on each semaphore.
	pauses string
	// errors are those of the holder and of the callers that may wait.
	errors       []error
	noWaitErrors []error
	// stranded counts the permits that are in use afterwards, or were in use for too long.
	stranded int
}

func (t *traffic) stop() (e outageResult) {
	t.stopped.Store(true)
	t.workers.Wait()
	// Most benchmarks end before the lease could expire, so only a low validity shows that its renewals have stopped.
	if left := t.held.Validity(); left < heldTTL/2 {
		e.errors = append(e.errors, fmt.Errorf("the held lease is not renewed: %v left", left))
	}
	if err := t.held.Release(); err != nil {
		// The error is not wrapped, because no pause excuses it.
		e.errors = append(e.errors, errors.New("releasing the held lease: "+err.Error()))
	}
	time.Sleep(time.Second / 4) // the proxy releases in the background
	var pauses []string
	e.stranded = t.stranded
	for _, kind := range trafficKinds {
		var longest time.Duration
		for _, f := range t.logs[kind.name] {
			longest = max(longest, f.longest)
			e.errors = append(e.errors, f.failures()...)
		}
		s, err := t.client.Semaphore(context.Background(), kind.name)
		t.b.check(err)
		e.pause = max(e.pause, longest)
		e.stranded += s.Status.InUse
		pauses = append(pauses, fmt.Sprintf("%s %.2f s", kind.name, longest.Seconds()))
	}
	e.pauses = strings.Join(pauses, ", ")
	e.noWaitErrors = t.noWait.errors
	return e
}
