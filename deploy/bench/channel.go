package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// crowd is clients that want the permits of one semaphore all the time.
type crowd struct {
	clients, permits int
	hold             time.Duration
}

// tally is what became of them.
type tally struct {
	// rate is in grants a second.
	rate  float64
	waits times
}

// work has each client take a permit, hold it and release it, again and again.
func (c crowd) work(b *bench, acquire func(client int) (release func())) (t tally) {
	m := monitor{limit: c.permits, hold: c.hold}
	waits := make([]times, c.clients)
	began := time.Now()
	t.rate = rate(c.clients, b.length, func(i int) {
		var release func()
		waits[i].add(func() { release = acquire(i) })
		m.holds()
		release()
	})
	m.check(b, time.Since(began))
	t.waits = slices.Concat(waits...)
	return t
}

// crowd compares clients of permitd with the control, both at the same time.
func (b *bench) crowd(c crowd, replicas int) {
	addrs := b.redis()
	var clients []*client.Client
	for i := range replicas {
		url := b.permitd(addrs...).url
		for range (c.clients - i + replicas - 1) / replicas {
			clients = append(clients, b.client(url))
		}
	}
	var ours, control tally
	var both sync.WaitGroup
	both.Go(func() {
		ours = c.work(b, func(i int) func() { return b.hold(clients[i], c.permits) })
	})
	both.Go(func() {
		acquire := fair(c.permits)
		control = c.work(b, func(int) func() { return acquire() })
	})
	both.Wait()
	b.report(ours.rate/control.rate, "of the control")
	b.keepsRate(ours.rate/control.rate, b.releasedResult())
	b.report((ours.waits.at(0.99)-control.waits.at(0.99)).Seconds()*1000, "ms more at p99")
	b.note = fmt.Sprintf("%.1f of %.1f a second, p99 %v", ours.rate, control.rate, ours.waits.at(0.99))
}

// hold takes a permit over the lease channel.
func (b *bench) hold(c *client.Client, limit int) (release func()) {
	l, err := c.Acquire(context.Background(), "bench", client.Request{Limit: limit})
	b.check(err)
	return func() { b.check(l.Release()) }
}

// handover compares the time from a release to the next grant with that of the last released version.
func (b *bench) handover() {
	passOurs := b.passing(b.permitd(b.redis()...))
	passOld := b.passing(b.released(b.redis()...))
	var ours, old times
	for began := time.Now(); time.Since(began) < b.length/2; {
		passOurs(&ours)
		passOld(&old)
	}
	b.keepsTime(ours.at(0.5).Seconds(), old.at(0.5).Seconds())
	b.note = fmt.Sprintf("%v beside %v", ours.at(0.5), old.at(0.5))
}

// passing returns a function that has one of two clients pass a permit on to the other, and notes how long that took.
func (b *bench) passing(p *process) func(*times) {
	clients := []*client.Client{b.client(p.url), b.client(p.url)}
	release := b.hold(clients[0], 1)
	return func(took *times) {
		granted := make(chan func())
		go func() { granted <- b.hold(clients[(len(*took)+1)%2], 1) }()
		time.Sleep(5 * time.Millisecond) // until the other stands in line
		took.add(func() {
			go release() // which waits for its answer
			release = <-granted
		})
	}
}

// idle tells what holders cost the server that do nothing.
func (b *bench) idle() {
	const holders, atOnce = 10_000, 20
	p := b.permitd(b.redis()...)
	before := b.resident(p)
	clients := make([]*client.Client, holders)
	for i := range clients {
		c, err := client.New(client.Config{URL: p.url})
		b.check(err)
		clients[i] = c
	}
	each(holders, atOnce, func(i int) { b.hold(clients[i], holders) })
	time.Sleep(max(b.length, 10*time.Second)) // in which each lease is renewed
	cost := b.resident(p) - before
	each(holders, atOnce, func(i int) { clients[i].Close() })
	b.atMost(16, float64(cost)/holders/1024, "KB each")
}
