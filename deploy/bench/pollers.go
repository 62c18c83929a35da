package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/permitd/permitd/server/client"
)

// absentPollers measures the memory of 10,000 requests that stay in a queue between two polls. It also compares the
// rate of another semaphore at that server with its rate at a server that has no pollers.
func (b *bench) absentPollers() {
	const count = 10_000
	ctx := context.Background()
	// Without GOGC, the garbage that any busy server keeps would hide the memory of the pollers.
	start := func() *process {
		return b.launch(&process{program: os.Args[0], env: []string{"GOGC=60"}}, "serve", b.storeFlags(b.startNodes()))
	}
	crowded, plain := start(), start()
	c := b.client(crowded.url)
	_, err := c.Grant(ctx, "full", client.Request{Limit: 1, TTL: time.Hour})
	b.check(err)

	before := b.resident(crowded)
	inParallel(count, callers, func(i int) {
		poll := client.Request{Key: fmt.Sprint("job-", i), Wait: client.NoWait, Stay: 10 * time.Minute, TTL: time.Hour}
		_, err := c.Grant(ctx, "full", poll)
		if !errors.Is(err, client.ErrNoPermit) {
			b.Fatalf("bench: a poll got %v, want no permit", err)
		}
	})
	// The server counts 1.6 KB for a poller, and lets its heap grow by 60% between collections, which makes 25 MiB. The
	// rest is for the callers' connections, and for code that runs for the first time.
	b.atMost(33, float64(b.resident(crowded)-before)/(1<<20), "MiB")

	with, without := b.alternate(b.goDriver(crowded), b.goDriver(plain))
	b.atLeast(0.9, with.rate()/without.rate(), "x for another semaphore")
	sem, err := c.Semaphore(ctx, "full")
	b.check(err)
	if sem.Status.Waiting != count {
		b.Fatalf("bench: %d pollers are in the queue, want %d", sem.Status.Waiting, count)
	}
}
