package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// memoryEach reports by how much a server grows for each of 100,000 requests that add makes over 20 connections.
func (b *bench) memoryEach(p *process, add func(*client.Client)) {
	const count = 100_000
	clients := make([]*client.Client, 20)
	for i := range clients {
		clients[i] = b.client(p.url)
	}
	before := b.resident(p)
	each(count, callers, func(i int) { add(clients[i%len(clients)]) })
	after := b.resident(p)
	b.report(float64(after-before)/count/1024, "KB each")
	b.note = fmt.Sprintf("from %d to %d MB", before>>20, after>>20)
}

func (b *bench) leaseMemory() {
	b.memoryEach(b.permitd(b.redis()...), func(c *client.Client) {
		_, err := c.Acquire(context.Background(), "bench", client.Request{Limit: 1_000_000, TTL: 10 * time.Minute})
		b.check(err)
	})
}

func (b *bench) waiterMemory() {
	p := b.permitd(b.redis()...)
	_, err := b.client(p.url).Put(context.Background(), "bench", client.Definition{Limit: 1, Paused: true}, 0)
	b.check(err)
	b.memoryEach(p, func(c *client.Client) { b.check(enqueue(c, "bench", client.Request{Wait: time.Hour})) })
}

// enqueue returns when a request waits or is granted, which lasts until the client is closed. It does not retry a
// refusal.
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
