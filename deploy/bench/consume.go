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

// ampleRate is how many calls each caller may make in a minute.
const ampleRate = 1_000_000

// rateLimited returns a client of a server on which each name has a budget.
func (b *bench) rateLimited(server *process) *client.Client {
	c := b.client(server.url)
	limits := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: strconv.Itoa(ampleRate) + "/1m"}}}
	_, err := c.PutTemplate(context.Background(), "*", client.Definition{Limits: limits}, 0)
	b.check(err)
	return c
}

// consumer returns a call that consumes a name's rate on a server.
func (b *bench) consumer(server *process) func(name string) {
	c := b.rateLimited(server)
	return func(name string) {
		_, err := c.Consume(context.Background(), name, client.Request{})
		b.check(err)
	}
}

// ratesByTurns measures two calls by turns, and returns how often each is made a second. nameOf chooses the name for a
// caller's next call.
func (b *bench) ratesByTurns(
	ours, theirs func(name string), nameOf func(caller int) string,
) (ourRate, theirRate float64) {
	var rates [2]float64
	for turn := range 1 + turns {
		for i, call := range []func(string){ours, theirs} {
			r := rate(callers, b.length/turns/2, func(caller int) { call(nameOf(caller)) })
			if turn > 0 { // the first warms up
				rates[i] += r / turns
			}
		}
	}
	b.note = fmt.Sprintf("%.0f beside %.0f a second", rates[0], rates[1])
	return rates[0], rates[1]
}

func (b *bench) consumeBesidePairs() {
	c := b.rateLimited(b.permitd(b.redis(fsync...)...))
	consumes, pairs := b.ratesByTurns(b.consumer(b.permitd(b.redis(fsync...)...)), func(name string) {
		lease, err := c.Acquire(context.Background(), name, client.Request{})
		b.check(err)
		b.check(lease.Release())
	}, strconv.Itoa)
	b.atLeast(1.7, consumes/pairs, "x pairs")
}

func (b *bench) consumeBusyNames() {
	ours := b.consumer(b.permitd(b.redis(fsync...)...))
	old := b.consumer(b.released(b.redis(fsync...)...))
	b.keepsRate(b.ratesByTurns(ours, old, strconv.Itoa))
}

// consumeManyNames sends half of the calls to a few busy names, and spreads the others over all names.
func (b *bench) consumeManyNames() {
	const names, busy = 10_000, 10
	ours := b.consumer(b.permitd(b.redis(fsync...)...))
	old := b.consumer(b.released(b.redis(fsync...)...))
	each(names, callers, func(i int) {
		ours(strconv.Itoa(i))
		old(strconv.Itoa(i))
	})
	b.keepsRate(b.ratesByTurns(ours, old, func(int) string {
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
	consume := b.consumer(b.permitd("redis://" + redistest.Start(b, fsync...).Addr))
	ours, theirs := b.ratesByTurns(consume, func(name string) {
		result, err := limiter.Allow(context.Background(), name, redis_rate.PerMinute(ampleRate))
		b.check(err)
		if result.Allowed != 1 {
			b.Fatalf("bench: redis_rate refused a call")
		}
	}, strconv.Itoa)
	b.report(ours/theirs, "x redis_rate")
}
