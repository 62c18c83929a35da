package client_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// A server pauses the connections that flood it. These tests have loads that look like a flood and are none, in the
// simulated cluster of world_test.go. Each runs at the leader a, and at the follower b.

func atLeaderAndFollower(t *testing.T, test func(w *world, c *client.Client)) {
	t.Parallel()
	for name, server := range map[string]string{"at the leader": "a", "at a follower": "b"} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) { test(w, w.client("anna", server, nil)) })
		})
	}
}

// calls runs calls in the background, and counts how they end.
type calls struct {
	running sync.WaitGroup

	mu       sync.Mutex
	outcomes map[string]int
	slowest  time.Duration
}

// start runs count calls at once.
func (c *calls) start(count int, call func() error) {
	for range count {
		c.running.Go(func() {
			began := time.Now()
			err := call()
			c.record(err, time.Since(began))
		})
	}
}

// startSteadily starts perSecond calls each second, and returns after d.
func (c *calls) startSteadily(perSecond int, d time.Duration, call func() error) {
	const every = 50 * time.Millisecond
	for range d / every {
		c.start(perSecond/int(time.Second/every), call)
		time.Sleep(every)
	}
}

func (c *calls) record(err error, took time.Duration) {
	outcome := "granted"
	if errors.Is(err, client.ErrNoPermit) {
		outcome = "no_permit"
	} else if err != nil {
		outcome = err.Error()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outcomes == nil {
		c.outcomes = map[string]int{}
	}
	c.outcomes[outcome]++
	c.slowest = max(c.slowest, took)
}

// check waits for the calls, and compares their outcomes.
func (c *calls) check(t *testing.T, want map[string]int) {
	t.Helper()
	c.running.Wait()
	if diff := cmp.Diff(want, c.outcomes); diff != "" {
		t.Errorf("the outcomes of the calls (-want +got):\n%s", diff)
	}
}

// pair returns a call that acquires a permit and releases it.
func (w *world) pair(c *client.Client, name string, request client.Request) func() error {
	return func() error {
		lease, err := c.Acquire(w.t.Context(), name, request)
		if err != nil {
			return err
		}
		return lease.Release()
	}
}

// checkWaitersThroughStall makes 2,000 calls a second while a fault stops all answers. The timeouts of 100 queued
// requests end meanwhile. Those requests get the usual refusal only if the server still answers the client's pings.
func (w *world) checkWaitersThroughStall(c *client.Client, fault func()) {
	w.must(w.operator.Acquire(w.t.Context(), "full", client.Request{Limit: 1}))
	var waiters, pairs calls
	waiters.startSteadily(100, time.Second, w.pair(c, "full", client.Request{Timeout: 3500 * time.Millisecond}))
	const busyBeforeFault = 500 * time.Millisecond

	pair := w.pair(c, "db", client.Request{Limit: 100_000})
	pairs.startSteadily(2000, busyBeforeFault, pair)
	fault()
	pairs.startSteadily(2000, 3*time.Second-busyBeforeFault, pair)

	waiters.check(w.t, map[string]int{"no_permit": 100})
	pairs.check(w.t, map[string]int{"granted": 6000})
}

func TestAStallOfTheNodesFailsNoCallOfABusyConnection(t *testing.T) {
	testenv.Long(t)
	atLeaderAndFollower(t, func(w *world, c *client.Client) {
		w.checkWaitersThroughStall(c, func() {
			for _, server := range w.servers {
				w.separate(server, 2500*time.Millisecond, "node")
			}
		})
	})
}

func TestAFrozenLeaderFailsNoCallOfABusyConnection(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	inWorld(t, func(w *world) {
		w.checkWaitersThroughStall(w.client("anna", "b,c", nil), func() { w.freeze("a", 10*time.Second) })
	})
}

// An acquire and a release each wait for up to three calls to the node: the write before, a poll, and their own write.
func TestDistantNodesAreNoOverload(t *testing.T) {
	testenv.Long(t)
	atLeaderAndFollower(t, func(w *world, c *client.Client) {
		const distance = 400 * time.Millisecond
		w.moveNodeAway(distance)
		var pairs calls

		pairs.startSteadily(1000, 4*time.Second, w.pair(c, "db", client.Request{Limit: 100_000}))

		pairs.check(w.t, map[string]int{"granted": 4000})
		if most := 6*distance + 20*latency; pairs.slowest > most {
			w.t.Errorf("the slowest pair took %v, want at most %v", pairs.slowest, most)
		}
	})
}

// burstSize returns how many requests one connection brings at once. The race detector would need minutes for the full
// size, so it gets a burst that is just enough to pause the connection.
func burstSize() int {
	if testenv.Racing() {
		return 3000
	}
	return 20_000
}

func TestNoTryOfABurstIsRefusedForLoad(t *testing.T) {
	testenv.Slow(t)
	burst := burstSize()
	atLeaderAndFollower(t, func(w *world, c *client.Client) {
		var tries calls

		tries.start(burst, w.pair(c, "db", client.Request{Limit: burst, Wait: client.NoWait}))

		tries.check(w.t, map[string]int{"granted": burst})
	})
}

func TestNoWaiterOfABurstIsRefusedForLoad(t *testing.T) {
	testenv.Slow(t)
	burst := burstSize()
	atLeaderAndFollower(t, func(w *world, c *client.Client) {
		var waiters calls

		waiters.start(burst, w.pair(c, "db", client.Request{Limit: 1000, Wait: time.Minute}))

		waiters.check(w.t, map[string]int{"granted": burst})
	})
}

func TestNoAttachOfABurstIsRefusedForLoad(t *testing.T) {
	testenv.Slow(t)
	burst := burstSize()
	atLeaderAndFollower(t, func(w *world, c *client.Client) {
		const ttl = 10 * time.Second
		var holders calls
		holders.start(burst, func() error {
			lease, err := c.Acquire(w.t.Context(), "db", client.Request{Limit: burst, TTL: ttl})
			if err != nil {
				return err
			}
			time.Sleep(ttl + 2*time.Second)
			return lease.Release() // The release of a lost lease fails.
		})
		time.Sleep(time.Second)

		w.reset("anna")

		holders.check(w.t, map[string]int{"granted": burst})
	})
}
