package conformance

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// pathFaults each break the path to a server, and return how to mend it.
var pathFaults = []func(*permitd, *link) (undo func()){
	func(_ *permitd, l *link) func() {
		l.stalls.Store(true)
		return func() {
			l.deliver()
			time.Sleep(200 * time.Millisecond) // for the late attempts to do what harm they can
			l.stalls.Store(false)
			l.reset()
		}
	},
	func(_ *permitd, l *link) func() {
		l.dropAnswers.Store(true)
		return func() { l.reset(); l.restore() }
	},
	func(_ *permitd, l *link) func() {
		l.dropRequests.Store(true)
		return func() { l.reset(); l.restore() }
	},
	func(_ *permitd, l *link) func() {
		l.cut()
		return l.restore
	},
	func(s *permitd, _ *link) func() {
		s.signal(syscall.SIGSTOP)
		return func() { s.signal(syscall.SIGCONT) }
	},
}

// Callers in all languages time out and use keys of their own, while their paths fail. Leases have a TTL of an hour, so
// one that is stranded stays. With -time the faults go on for so long; without, each happens once.
func TestAllWorkIsAccountedForWhenPathsFail(t *testing.T) {
	t.Parallel()
	testenv.Need(t, node, python)
	needJava(t)
	const limit, burst = 12, 10_000_000
	const definition = `semaphores: {llm: {limit: %d, ttl: 1h, budgets: {tokens: {rate: 1/24h, burst: %d}}}}`
	declared := fmt.Sprintf(definition, limit, burst)
	s := start(t, "--data", ":memory:", "--declare", testenv.TempFile(t, declared))
	file := workFile(t)
	s.await("llm", 0, 0)
	links := []*link{s.link(0), s.link(0)}
	urls := []string{links[0].url, links[0].url + "," + links[1].url, links[1].url + "," + links[0].url}
	var all []*actor
	for _, language := range []string{"Go", "Java", "JavaScript in Node", "Python with asyncio"} {
		a := actors[language].start(t)
		for _, url := range urls {
			a.connect(url, url, "")
			// This lease keeps the connection open.
			a.request(url, "other", request{Limit: 100, TTL: anHour}).expect("granted")
		}
		all = append(all, a)
	}

	var callers sync.WaitGroup
	var over atomic.Bool
	var leases atomic.Int64
	for _, a := range all {
		for _, url := range urls {
			callers.Go(func() {
				for ; !over.Load(); time.Sleep(rand.N(400 * time.Millisecond)) {
					if a.callImpatiently(url, file) {
						leases.Add(1)
					}
				}
			})
		}
	}
	began := time.Now()
	for i := 0; i < len(pathFaults) || time.Since(began) < *length; i++ {
		time.Sleep(500 * time.Millisecond)
		undo := pathFaults[i%len(pathFaults)](s, links[i%len(links)])
		time.Sleep(2500 * time.Millisecond)
		undo()
	}
	over.Store(true)
	callers.Wait()

	s.await("llm", 0, 0)
	judgeWork(t, file, limit, int(leases.Load()))
	if charged := burst - s.tokensLeft(); charged != leases.Load() {
		t.Errorf("%d leases cost %d tokens, want one token each", leases.Load(), charged)
	}
}

// callImpatiently takes a permit of llm and works for a moment, unless the call times out first.
func (a *actor) callImpatiently(from, file string) (worked bool) {
	r := request{Timeout: fmt.Sprint(100+rand.IntN(3000), "ms")}
	if rand.IntN(2) == 0 {
		r.Key = fmt.Sprint(rand.Int64())
	}
	k := a.ask(order{Do: "acquire", Client: from, Semaphore: "llm", Request: r, Work: file})
	if e, ok := k.wait("granted"); !ok {
		if !e.Unavailable && e.Kind != "no_permit" {
			a.t.Errorf("a call through %s: got %+v, want an unavailable server or no_permit", from, e)
		}
		return false
	}
	time.Sleep(rand.N(50 * time.Millisecond))
	a.order(order{Do: "release", As: k.as})
	if e, ok := k.wait("released"); !ok && e.Is != "unconfirmed" {
		a.t.Errorf("a lease through %s: got %+v, want released or unconfirmed", from, e)
	}
	return true
}
