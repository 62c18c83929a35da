package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// This file checks that workers behind permitd use nearly all of a provider's rate limits, and never exceed them.

const (
	quotaWorkers = 200
	quotaAtOnce  = 50
	quotaLength  = 30 * time.Second
	callLength   = 500 * time.Millisecond
)

// providerBucket is a provider's own token bucket. It shares no code with permitd's budgets.
type providerBucket struct {
	perSecond, burst float64
	missing, used    float64 // missing is what the bucket lacks to be full, and used is the total of all charges.
}

// take refills the bucket and charges it. It reports whether the amount fits, with a second's slack.
func (k *providerBucket) take(elapsed time.Duration, amount float64) bool {
	k.missing = max(0, k.missing-k.perSecond*elapsed.Seconds()) + amount
	k.used += amount
	return k.missing <= k.burst+k.perSecond
}

// provider stands in for an API with a quota.
type provider struct {
	mu               sync.Mutex
	requests, tokens providerBucket
	// first and last are the times of the first and the latest call.
	first, last      time.Time
	running, refused int
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tokens, _ := strconv.ParseFloat(r.FormValue("tokens"), 64)
	p.mu.Lock()
	now := time.Now()
	if p.first.IsZero() {
		p.first, p.last = now, now
	}
	requestFits := p.requests.take(now.Sub(p.last), 1)
	tokensFit := p.tokens.take(now.Sub(p.last), tokens)
	p.last = now
	p.running++
	if !requestFits || !tokensFit || p.running > quotaAtOnce {
		p.refused++
		w.WriteHeader(http.StatusTooManyRequests)
	}
	p.mu.Unlock()
	time.Sleep(callLength)
	p.mu.Lock()
	p.running--
	p.mu.Unlock()
}

// utilization returns the fraction of k's refill that was used, not counting the initial burst. largest is the highest
// cost of one call. The time after the last call is left out, up to the time in which k refills by largest, since the
// next call may rightly have been waiting for that refill.
func (p *provider) utilization(k providerBucket, largest float64) float64 {
	seconds := max(p.last.Sub(p.first).Seconds(), quotaLength.Seconds()-largest/k.perSecond)
	return (k.used - k.burst) / (k.perSecond * seconds)
}

// quota runs two fleets, each against its own provider: one whose calls are so large that tokens run short, and one
// that runs out of requests.
func (b *bench) quota() {
	// largeCall and smallCall are the most tokens that a call of each fleet costs.
	const largeCall, smallCall = 120_000, 2_000
	c := b.client(b.startServer(b.startNodes(fsync...)...).url)
	var large, small *provider
	var both sync.WaitGroup
	both.Go(func() { large = b.fleet(c, "large", largeCall) })
	both.Go(func() { small = b.fleet(c, "small", smallCall) })
	both.Wait()
	b.atMost(0, float64(large.refused+small.refused), "answers of 429")
	b.atLeast(0.95, large.utilization(large.tokens, largeCall), "of the tokens")
	b.atLeast(0.95, small.utilization(small.requests, 1), "of the requests")
	b.note = fmt.Sprintf("%.0f large and %.0f small calls in %v", large.requests.used, small.requests.used, quotaLength)
}

// fleet has workers of five tenants call a provider. They overestimate each call by up to a quarter, and report the
// real cost when they release.
func (b *bench) fleet(c *client.Client, name string, tokensMax int64) *provider {
	p := &provider{
		requests: providerBucket{perSecond: 500.0 / 60, burst: 20},
		tokens:   providerBucket{perSecond: 2e6 / 60, burst: 2e6},
	}
	api := httptest.NewServer(p)
	defer api.Close()
	limits := &client.Limits{Budgets: map[string]client.Budget{
		"requests": {Rate: "500/1m", Burst: 20},
		"tokens":   {Rate: "2000000/1m"},
	}}
	definition := client.Definition{Limit: quotaAtOnce, ShareBy: "tenant", Limits: limits}
	_, err := c.Put(context.Background(), name, definition, 0)
	b.check(err)
	ctx, cancel := context.WithTimeout(context.Background(), quotaLength)
	defer cancel()
	runLoad(quotaWorkers, quotaLength, func(worker int) {
		estimate := 1 + rand.N(tokensMax)
		lease, err := c.Acquire(ctx, name, client.Request{
			Cost:       map[string]int64{"tokens": estimate},
			Attributes: map[string]string{"tenant": strconv.Itoa(worker % 5)},
		})
		if err != nil && ctx.Err() != nil {
			return
		}
		b.check(err)
		used := estimate - rand.N(estimate/5+1)
		reply, err := api.Client().Get(fmt.Sprintf("%s?tokens=%d", api.URL, used))
		b.check(err)
		b.check(reply.Body.Close())
		if reply.StatusCode == http.StatusTooManyRequests {
			lease.Backoff(time.Second)
		}
		lease.Settle(map[string]int64{"tokens": used})
		b.check(lease.Release())
	})
	return p
}
