package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// This file starts Redis nodes, and benchmarks an engine within this process, without HTTP.

const (
	// callers is how many concurrent callers most benchmarks have.
	callers = 100
	// turns is how often the sides of a comparison alternate, so that both meet the same load on the machine.
	turns = 10
)

// startNodes starts three Redis servers with these arguments.
func (b *bench) startNodes(args ...string) (addrs []string) {
	for range 3 {
		addrs = append(addrs, redistest.Start(b, args...).Addr)
	}
	return addrs
}

func (b *bench) nodes(addrs []string, prefix string) (nodes []engine.Node) {
	for _, addr := range addrs {
		node, err := redisnode.New(redisnode.Config{Addr: addr, Prefix: prefix})
		b.check(err)
		nodes = append(nodes, node)
	}
	return nodes
}

func (b *bench) engine(nodes []engine.Node) *engine.Engine {
	e, err := engine.Open(engine.Config{Nodes: nodes})
	b.check(err)
	b.Cleanup(e.Close)
	ready, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	b.check(e.Ready(ready))
	return e
}

// acquire waits for a permit.
func (b *bench) acquire(e *engine.Engine, name string, limit int) *engine.Lease {
	granted := make(chan *engine.Lease, 1)
	request := engine.Acquire{
		Wants: []engine.Want{{Semaphore: name, Permits: 1}},
		Limit: limit,
		Wait:  time.Hour,
		TTL:   time.Hour,
	}
	const place, autoRenew = "", false
	e.Ask(request, place, autoRenew, func(event engine.Event) {
		switch {
		case event.Granted != nil:
			granted <- event.Granted
		case event.Waiting == nil:
			b.Fatalf("bench: %s was not granted: %+v", name, event)
		}
	})
	return <-granted
}

func (b *bench) release(e *engine.Engine, l *engine.Lease) {
	_, err := e.Release(context.Background(), "", l.Secret, 0)
	b.check(err)
}

const (
	waitersCount   = 100_000
	waitersPermits = 200
	waitersHold    = 50 * time.Millisecond
)

// waiters measures how long the engine takes to serve waitersCount requests that arrive at once. The control, an
// in-process semaphore, serves the same load at the same time.
func (b *bench) waiters() {
	e := b.engine(b.nodes(b.startNodes(), "permitd"))
	serveAll := func(acquire func() (release func())) time.Duration {
		m := limitChecker{limit: waitersPermits, hold: waitersHold}
		var all sync.WaitGroup
		began := time.Now()
		for range waitersCount {
			all.Go(func() {
				release := acquire()
				m.usePermit()
				release()
			})
		}
		all.Wait()
		took := time.Since(began)
		m.check(b, took)
		return took
	}
	var ours, control time.Duration
	var both sync.WaitGroup
	both.Go(func() {
		ours = serveAll(func() func() {
			l := b.acquire(e, "bench", waitersPermits)
			return func() { b.release(e, l) }
		})
	})
	both.Go(func() { control = serveAll(channelSemaphore(waitersPermits)) })
	both.Wait()
	b.report(ours.Seconds()/control.Seconds(), "x the control")
	b.checkTimeRegression(ours.Seconds()/control.Seconds(), b.baselineResult())
	b.note = fmt.Sprintf("%.2f s beside %.2f s", ours.Seconds(), control.Seconds())
}
