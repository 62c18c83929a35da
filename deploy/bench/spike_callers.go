package main

// This file measures what the callers of an application get in their own spike, with each library. The application
// is in the folder callers.

import (
	"context"
	"flag"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/server/client"
)

var oldLibraries = flag.Bool("old-libraries", false, "let the rows calls-* and timeouts-* use the release's libraries")

var callerRows = func() (rows []row) {
	for _, language := range libraries {
		tries := application{language: language, clients: 1, limit: 50, work: 50, timeout: 3000}
		manyTry, waits := tries, tries
		manyTry.clients = 32
		waits.wait = dayMillis
		rows = append(rows,
			row{"calls-" + language, "one client tries twice as often as a throttled server answers", tries.inSpike},
			row{"calls-" + language + "32", "the same with 32 clients", manyTry.inSpike},
			row{"calls-" + language + "-wait", "the same with one client whose callers wait", waits.inSpike},
			row{"timeouts-" + language, "400 callers a second give up on a lock after 1 s", func(b *bench) {
				b.timeoutsBesideWaits(language)
			}},
		)
	}
	return rows
}()

// inSpike calls at half of a server's capacity, then at twice that capacity, and then at half again. The application
// is closed in a second spike.
func (a application) inSpike(b *bench) {
	server := b.launch(&process{program: *stormProgram, env: []string{"GOMAXPROCS=1"}}, "serve",
		b.storeFlags(b.startNodes()))
	d := b.startApplication(a, b.librarySource(*oldLibraries), server.url)
	b.grantsAt(d, 800, 3*time.Second) // This warms the library up.
	b.throttle(server)
	capacity := b.triesPerSecond(server)

	calm := b.grantsAt(d, capacity/2, 3*time.Second)
	b.grantsAt(d, 2*capacity, 8*time.Second)
	late := b.grantsAt(d, 2*capacity, 4*time.Second)
	const step = 250 * time.Millisecond
	var gap, longestGap time.Duration
	for range 5 * time.Second / step {
		gap += step
		if b.grantsAt(d, capacity/2, step) > 0 {
			gap = 0
		}
		longestGap = max(longestGap, gap)
	}
	b.grantsAt(d, 2*capacity, 5*time.Second)
	b.check(d.in.Close())
	_, err := io.Copy(io.Discard, d.out) // This waits until the application has ended.
	b.check(err)
	work, err := b.clientOf(server, "").Semaphore(context.Background(), "work")
	b.check(err)

	b.atLeast(0.2, late/calm, "of the calm grants")
	b.atMost(2, longestGap.Seconds(), "s without a grant")
	b.atMost(0, float64(work.Status.InUse+work.Status.Waiting), "left")
	b.note = fmt.Sprintf("capacity %.0f calls/s; %.0f beside %.0f grants/s", capacity, late, calm)
}

// timeoutsBesideWaits compares callers that give up by their timeout with callers whose wait the server ends.
func (b *bench) timeoutsBesideWaits(language string) {
	grants := func(wait, timeout int) float64 {
		defer b.End()
		nodes := b.startNodes()
		for i := range nodes {
			nodes[i] = b.delayed(nodes[i], 3*time.Millisecond)
		}
		server := b.launch(&process{program: *stormProgram}, "serve", b.storeFlags(nodes))
		a := application{language: language, clients: 1, limit: 1, work: 20, wait: wait, timeout: timeout}
		d := b.startApplication(a, b.librarySource(*oldLibraries), server.url)
		b.grantsAt(d, 400, 3*time.Second) // The queue takes a second to fill.
		return b.grantsAt(d, 400, 3*time.Second)
	}
	withWait, withTimeout := grants(1000, 0), grants(dayMillis, 1000)
	b.atLeast(0.9, withTimeout/withWait, "x the grants with a wait")
	b.note = fmt.Sprintf("%.0f beside %.0f grants/s", withTimeout, withWait)
}

// triesPerSecond returns how many tries of a full semaphore a server answers, while each caller awaits its answer.
func (b *bench) triesPerSecond(server *process) float64 {
	const callers, sample = 500, 2 * time.Second
	c := b.clientOf(server, "")
	defer c.Close()
	ctx, stop := context.WithCancel(context.Background())
	var tries atomic.Int64
	var work sync.WaitGroup
	for range callers {
		work.Go(func() {
			for ctx.Err() == nil {
				_, _ = c.Acquire(context.Background(), "full", client.Request{Limit: 1, Wait: client.NoWait})
				tries.Add(1)
			}
		})
	}
	time.Sleep(sample / 4)
	tries.Store(0)
	time.Sleep(sample)
	perSecond := float64(tries.Load()) / sample.Seconds()
	stop()
	work.Wait()
	return perSecond
}
