package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/server/client"
)

const (
	// adaptiveCallTime is how long the upstream waits before it answers. It dominates the time of a call.
	adaptiveCallTime = 100 * time.Millisecond
	// adaptiveHold is the value of --overload-hold that the manual advises for calls of that length.
	adaptiveHold = 200 * adaptiveCallTime
	// adaptiveCapacity is how many concurrent calls the upstream accepts at first. adaptiveLimit is far above that.
	adaptiveCapacity = 8
	adaptiveLimit    = 4 * adaptiveCapacity
)

// limitedUpstream refuses calls beyond its capacity with 503.
type limitedUpstream struct{ capacity, active, good, refused atomic.Int64 }

func (u *limitedUpstream) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	defer u.active.Add(-1)
	if u.active.Add(1) > u.capacity.Load() {
		u.refused.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	time.Sleep(adaptiveCallTime)
	u.good.Add(1)
}

// overloadHold measures how well `permitd proxy --overload-hold` adapts to an upstream of unknown capacity. Two setups
// run at the same time, with an upstream and two proxies each. The setup "adaptive" has that flag and a fixed limit
// that is too high. The setup "right" is the ideal, whose limit is always set to the capacity. The capacity halves and
// then doubles twice. The result is that of the worst phase, including the time to adapt.
func (b *bench) overloadHold() {
	server := b.startServer(b.startNodes()...)
	c := b.client(server.url)
	setLimit := func(name string, limit int) {
		_, err := c.Put(context.Background(), name, client.Definition{Limit: limit}, 0)
		b.check(err)
	}
	setLimit("adaptive", adaptiveLimit)
	setLimit("right", adaptiveCapacity)
	adaptive, right := &limitedUpstream{}, &limitedUpstream{}
	adaptive.capacity.Store(adaptiveCapacity)
	right.capacity.Store(adaptiveCapacity)
	proxies := append(
		b.twoProxies(adaptive, "adaptive", "--url", server.url, "--overload-hold", adaptiveHold.String()),
		b.twoProxies(right, "right", "--url", server.url)...)
	stopCalling := b.keepCalling(proxies, adaptiveLimit)
	defer stopCalling()

	leastGood, mostRefused := 1.0, 0.0
	var notes []string
	for _, capacity := range []int{adaptiveCapacity, adaptiveCapacity / 2, adaptiveCapacity, 2 * adaptiveCapacity} {
		adaptive.capacity.Store(int64(capacity))
		right.capacity.Store(int64(capacity))
		setLimit("right", capacity)
		time.Sleep(max(b.length, adaptiveHold))
		good, refused := float64(adaptive.good.Swap(0)), float64(adaptive.refused.Swap(0))
		goodRatio := good / float64(right.good.Swap(0))
		refusedPercent := 100 * refused / (good + refused)
		leastGood = min(leastGood, goodRatio)
		mostRefused = max(mostRefused, refusedPercent)
		notes = append(notes, fmt.Sprintf("capacity %d: %.2f x, %.1f%% refused", capacity, goodRatio, refusedPercent))
	}
	b.atLeast(0.9, leastGood, "x the good calls of the right limit")
	b.atMost(10, mostRefused, "% refused")
	b.note = strings.Join(notes, "; ")
}

// twoProxies starts an upstream with two proxies in front of it, and returns their URLs.
func (b *bench) twoProxies(upstream http.Handler, args ...string) []string {
	service := httptest.NewServer(upstream)
	b.Cleanup(service.Close)
	args = append(args, "--upstream", service.URL)
	return []string{b.run("proxy", args...).url, b.run("proxy", args...).url}
}

// keepCalling starts callers goroutines for each URL, which make one call after another until stop is called.
func (b *bench) keepCalling(urls []string, callers int) (stop func()) {
	caller := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}
	var stopped atomic.Bool
	var calling sync.WaitGroup
	for i := range callers * len(urls) {
		calling.Go(func() {
			for !stopped.Load() {
				response, err := caller.Get(urls[i%len(urls)])
				b.check(err)
				_, err = io.Copy(io.Discard, response.Body)
				b.check(errors.Join(err, response.Body.Close()))
			}
		})
	}
	return func() {
		stopped.Store(true)
		calling.Wait()
		caller.CloseIdleConnections()
	}
}
