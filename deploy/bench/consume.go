package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/server/client"
)

// This file has the benchmarks of Consume, which charges a rate limit without taking a lease.

// ampleRate is how many calls each caller may make in a minute.
const ampleRate = 1_000_000

// rateLimited gives all semaphores of a server the rate ampleRate through a template, and returns a client.
func (b *bench) rateLimited(server *process) *client.Client {
	c := b.client(server.url)
	limits := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: strconv.Itoa(ampleRate) + "/1m"}}}
	_, err := c.PutTemplate(context.Background(), "*", client.Definition{Limits: limits}, 0)
	b.check(err)
	return c
}

// consumer returns a function that calls Consume for the named semaphore on server.
func (b *bench) consumer(server *process) func(name string) {
	c := b.rateLimited(server)
	return func(name string) {
		_, err := c.Consume(context.Background(), name, client.Request{})
		b.check(err)
	}
}

// ratesByTurns runs ours and theirs in alternating periods, and returns the calls a second of each. nameOf chooses the
// semaphore for a caller's next call.
func (b *bench) ratesByTurns(
	ours, theirs func(name string), nameOf func(caller int) string,
) (ourRate, theirRate float64) {
	var rates [2]float64
	for turn := range 1 + turns {
		for i, call := range []func(string){ours, theirs} {
			r := runLoad(callers, b.length/turns/2, func(caller int) { call(nameOf(caller)) })
			if turn > 0 { // The first turn only warms up.
				rates[i] += r / turns
			}
		}
	}
	b.note = fmt.Sprintf("%.0f beside %.0f a second", rates[0], rates[1])
	return rates[0], rates[1]
}

// consumeBesidePairs compares a Consume with a pair of Acquire and Release.
func (b *bench) consumeBesidePairs() {
	c := b.rateLimited(b.startServer(b.startNodes(fsync...)...))
	consumes, pairs := b.ratesByTurns(b.consumer(b.startServer(b.startNodes(fsync...)...)), func(name string) {
		lease, err := c.Acquire(context.Background(), name, client.Request{})
		b.check(err)
		b.check(lease.Release())
	}, strconv.Itoa)
	b.atLeast(1.7, consumes/pairs, "x pairs")
}

// consumeWithNamedRate compares calls that repeat the current rate with calls for a declared rate, on one server.
func (b *bench) consumeWithNamedRate() {
	c := b.client(b.startServer(b.startNodes(fsync...)...).url)
	rate := strconv.Itoa(ampleRate) + "/1m"
	limits := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: rate}}}
	for caller := range callers {
		_, err := c.Put(context.Background(), "d"+strconv.Itoa(caller), client.Definition{Limits: limits}, 0)
		b.check(err)
	}
	consumer := func(prefix string, r client.Request) func(string) {
		return func(name string) {
			_, err := c.Consume(context.Background(), prefix+name, r)
			b.check(err)
		}
	}
	named, declared := b.ratesByTurns(
		consumer("n", client.Request{Rate: rate}), consumer("d", client.Request{}), strconv.Itoa)
	b.atLeast(0.95, named/declared, "x declared")
}

func (b *bench) consumeBusyNames() {
	ours := b.consumer(b.startServer(b.startNodes(fsync...)...))
	old := b.consumer(b.startBaseline(b.startNodes(fsync...)...))
	b.checkRateRegression(b.ratesByTurns(ours, old, strconv.Itoa))
}

// consumeManyNames sends half of the calls to a few busy names, and spreads the others over all names.
func (b *bench) consumeManyNames() {
	const names, busy = 10_000, 10
	ours := b.consumer(b.startServer(b.startNodes(fsync...)...))
	old := b.consumer(b.startBaseline(b.startNodes(fsync...)...))
	inParallel(names, callers, func(i int) {
		ours(strconv.Itoa(i))
		old(strconv.Itoa(i))
	})
	b.checkRateRegression(b.ratesByTurns(ours, old, func(int) string {
		if rand.N(2) == 0 {
			return strconv.Itoa(rand.N(busy))
		}
		return strconv.Itoa(rand.N(names))
	}))
}

func (b *bench) consumeBesideRedisRate() {
	// Each caller has a connection, so that all share an fsync.
	node := redis.NewClient(&redis.Options{Addr: redistest.Start(b, fsync...).Addr, PoolSize: callers})
	b.Cleanup(func() { _ = node.Close() })
	limiter := redis_rate.NewLimiter(node)
	consume := b.consumer(b.startServer("redis://" + redistest.Start(b, fsync...).Addr))
	ours, theirs := b.ratesByTurns(consume, func(name string) {
		result, err := limiter.Allow(context.Background(), name, redis_rate.PerMinute(ampleRate))
		b.check(err)
		if result.Allowed != 1 {
			b.Fatalf("bench: redis_rate refused a call")
		}
	}, strconv.Itoa)
	b.report(ours/theirs, "x redis_rate")
}
