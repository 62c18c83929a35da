package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// memoryPerRequest calls add 100,000 times over 20 connections, and reports the server's memory growth for each call.
func (b *bench) memoryPerRequest(p *process, add func(*client.Client)) {
	const count = 100_000
	clients := make([]*client.Client, 20)
	for i := range clients {
		clients[i] = b.client(p.url)
	}
	before := b.resident(p)
	inParallel(count, callers, func(i int) { add(clients[i%len(clients)]) })
	after := b.resident(p)
	b.report(float64(after-before)/count/1024, "KB each")
	b.note = fmt.Sprintf("from %d to %d MB", before>>20, after>>20)
}

func (b *bench) leaseMemory() {
	b.memoryPerRequest(b.startServer(b.startNodes()...), func(c *client.Client) {
		_, err := c.Acquire(context.Background(), "bench", client.Request{Limit: 1_000_000, TTL: 10 * time.Minute})
		b.check(err)
	})
}

func (b *bench) waiterMemory() {
	p := b.startServer(b.startNodes()...)
	_, err := b.client(p.url).Put(context.Background(), "bench", client.Definition{Limit: 1, Paused: true}, 0)
	b.check(err)
	b.memoryPerRequest(p, func(c *client.Client) { b.check(enqueue(c, "bench", client.Request{Wait: time.Hour})) })
}

// enqueue starts an acquire, and returns once it is queued, granted or refused. The waiter or the lease stays until c
// is closed. A refusal is not retried.
func enqueue(c *client.Client, semaphore string, r client.Request) error {
	queued := make(chan error, 2)
	ctx, cancel := context.WithCancel(context.Background())
	var first sync.Once
	r.Waiting = func(w client.Waiting) {
		first.Do(func() { queued <- w.Err })
		if w.Err != nil {
			cancel()
		}
	}
	go func() {
		_, err := c.Acquire(ctx, semaphore, r)
		queued <- err
	}()
	return <-queued
}
