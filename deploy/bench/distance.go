package main

// This file measures how many round trips an acquire takes on distant nodes.

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/server/client"
)

const (
	distantRoundTrip = 40 * time.Millisecond
	// arrivalsPerSecond is the mean rate of the random acquires.
	arrivalsPerSecond = 100
)

// With fewer than three nodes up, each poll of a node holds up the commits.
var distanceRows = []row{
	{"trips", "a random acquire, 40 ms to three nodes, fsync", func(b *bench) {
		ours, _ := b.randomAcquires(3, 3)
		b.atMost(1.15, ours.mean, "round trips")
		b.atMost(1.8, ours.p99, "at p99")
	}},
	{"trips-single", "the same on one node", func(b *bench) { b.checkTripsWithoutSpareNode(1, 1) }},
	{"trips-two", "the same on two nodes of three", func(b *bench) { b.checkTripsWithoutSpareNode(3, 2) }},
}

// roundTrips is the time of an acquire, in units of distantRoundTrip.
type roundTrips struct{ mean, p99 float64 }

func (b *bench) checkTripsWithoutSpareNode(listed, up int) {
	ours, old := b.randomAcquires(listed, up)
	b.atMost(1.35, ours.mean, "round trips")
	b.checkTimeRegression(ours.p99, old.p99)
}

// randomAcquires gives the checkout and the release the same load at the same time. It is light, so they do not compete
// for the CPU, and noise on the machine hits both.
func (b *bench) randomAcquires(listed, up int) (ours, old roundTrips) {
	ourClient := b.client(b.startDistant(b.startServer, listed, up).url)
	oldClient := b.client(b.startDistant(b.startBaseline, listed, up).url)
	var work sync.WaitGroup
	work.Go(func() { ours = b.acquireAtRandom(ourClient) })
	work.Go(func() { old = b.acquireAtRandom(oldClient) })
	work.Wait()
	b.note = fmt.Sprintf("mean %.2f beside %.2f; p99 %.2f beside %.2f", ours.mean, old.mean, ours.p99, old.p99)
	return ours, old
}

// startDistant starts a server on distant nodes, and then kills all but up of them.
func (b *bench) startDistant(start func(redis ...string) *process, listed, up int) *process {
	var nodes []*redistest.Server
	var addrs []string
	for range listed {
		node := redistest.Start(b, fsync...)
		nodes = append(nodes, node)
		addrs = append(addrs, b.delayed(node.Addr, distantRoundTrip))
	}
	server := start(addrs...)
	for _, node := range nodes[up:] {
		node.Kill()
	}
	return server
}

// acquireAtRandom makes pairs whose starts are a Poisson process, and times their acquires.
func (b *bench) acquireAtRandom(c *client.Client) roundTrips {
	const warmUp = time.Second
	var mu sync.Mutex
	var took timings
	var sum time.Duration
	var pairs sync.WaitGroup
	for start := time.Now(); time.Since(start) < warmUp+b.length; {
		time.Sleep(time.Duration(rand.ExpFloat64() * float64(time.Second) / arrivalsPerSecond))
		pairs.Go(func() {
			began := time.Now()
			lease, err := c.Acquire(context.Background(), "random", client.Request{Limit: 1000})
			elapsed := time.Since(began)
			b.check(err)
			b.check(lease.Release())
			mu.Lock()
			defer mu.Unlock()
			if began.Sub(start) > warmUp {
				took = append(took, elapsed)
				sum += elapsed
			}
		})
	}
	pairs.Wait()
	return roundTrips{
		mean: float64(sum) / float64(len(took)) / float64(distantRoundTrip),
		p99:  float64(took.quantile(0.99)) / float64(distantRoundTrip),
	}
}
