package client_test

// This file combines faults of the client's own server, of the next server in its list, and of the node. Virtual time
// has no CPU, so only `make bench` shows what staying with a slow server gains with many clients.
//
// The cluster is that of world_test.go, with the servers a, b and c. A frozen server answers nobody, and an isolated
// one only its clients. A holder's stop grace is the validity that it needs to end its work in time.

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// outage has faults that happen together. The server a leads at first.
type outage struct {
	// servers is the client's list.
	servers string
	// own and next say what happens to the first two servers of that list.
	own, next string
	// stall is how long the node has stalled by then.
	stall time.Duration
}

// inject returns when the stall is over and the servers have failed.
func (o outage) inject(w *world) {
	w.separate("node", o.stall, w.servers...)
	time.Sleep(o.stall)
	fail := func(server, how string) {
		switch how {
		case "killed":
			w.kill(server)
		case "stopped":
			w.dying.Go(func() { w.stop(server) })
		case "frozen":
			w.freeze(server, 30*time.Second)
		case "isolated":
			w.isolate(server, 30*time.Second)
		}
	}
	servers := strings.Split(o.servers, ",")
	fail(servers[1], o.next)
	fail(servers[0], o.own)
}

const holdersPerWorld = 10

// stoppedHolders starts holders whose renewals are spread evenly, and injects the outage. It counts the holders whose
// validity falls to their stop grace.
func (o outage) stoppedHolders(w *world, request client.Request) int {
	request.Limit = holdersPerWorld
	end := time.Now().Add(o.stall + 2*request.TTL)
	var stopped atomic.Int64
	var holders sync.WaitGroup
	for range holdersPerWorld {
		lease, err := w.client("anna", o.servers, nil).Acquire(w.t.Context(), "db", request)
		w.must(lease, err)
		holders.Go(func() {
			for time.Now().Before(end) {
				spare := lease.Validity() - request.StopGrace
				if spare <= 0 {
					stopped.Add(1)
					return
				}
				time.Sleep(spare)
			}
		})
		time.Sleep(request.TTL / 3 / holdersPerWorld)
	}
	o.inject(w)
	holders.Wait()
	return int(stopped.Load())
}

// With many clients, the handshakes of those that left would overload the servers.
func TestHoldersStayWithAHealthyFollowerWhileRenewalsAreLate(t *testing.T) {
	t.Parallel()
	for _, o := range []outage{
		{servers: "b,a,c", next: "killed"},
		{servers: "b,a,c", next: "frozen"},
		{servers: "b,a,c", stall: 2 * time.Second},
	} {
		t.Run(fmt.Sprintf("%+v", o), func(t *testing.T) {
			inWorld(t, func(w *world) {
				stopped := o.stoppedHolders(w, client.Request{TTL: 10 * time.Second})
				reconnects := w.dialsOf("anna", w.servers...) - holdersPerWorld
				if stopped != 0 || reconnects != 0 {
					w.t.Errorf("got %d lost leases and %d reconnects, want none", stopped, reconnects)
				}
			})
		})
	}
}

func TestHoldersWorkOnThroughSeveralFaults(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const s = time.Second
	// A user of the library has no stop grace by default. `permitd run` stops its job when a third of the TTL is left.
	library := func(ttl time.Duration) client.Request { return client.Request{TTL: ttl} }
	run := func(ttl time.Duration) client.Request { return client.Request{TTL: ttl, StopGrace: ttl / 3} }
	for _, test := range []struct {
		request client.Request
		outage  outage
	}{
		{run(20 * s), outage{servers: "b,c,a", own: "killed", next: "frozen", stall: 4 * s}},
		{run(20 * s), outage{servers: "b,c,a", own: "stopped", next: "frozen", stall: 2 * s}},
		{run(20 * s), outage{servers: "b,c,a", own: "frozen", next: "frozen"}},
		{run(30 * s), outage{servers: "a,b,c", own: "frozen", next: "frozen", stall: 4 * s}},
		{run(30 * s), outage{servers: "b,a,c", own: "killed", next: "isolated", stall: 4 * s}},
		{run(10 * s), outage{servers: "b,c,a", own: "frozen", next: "frozen"}},
		{library(10 * s), outage{servers: "b,c,a", own: "killed", next: "frozen", stall: 4 * s}},
		{library(10 * s), outage{servers: "a,b,c", own: "frozen", next: "frozen"}},
		{library(10 * s), outage{servers: "b,c,a", own: "isolated", next: "isolated"}},
		{library(3 * s), outage{servers: "b,c,a", own: "frozen", next: "frozen"}},
	} {
		name := fmt.Sprintf("TTL %v, stop grace %v, %+v", test.request.TTL, test.request.StopGrace, test.outage)
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				if got := test.outage.stoppedHolders(w, test.request); got != 0 {
					w.t.Errorf("got %d of %d holders that had to stop, want none", got, holdersPerWorld)
				}
			})
		})
	}
}

// Anna has waited for 6 s, and Ben for 3 s at a server that stays healthy.
func TestAWaiterKeepsItsPlaceWhenTheLeaderFailsAndTheNextServerIsFrozen(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"stopped", "killed"} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, func(w *world) {
				ctx, cancel := context.WithCancel(w.t.Context())
				defer cancel()
				held, err := w.client("operator", "c", nil).Acquire(ctx, "db", client.Request{Limit: 1})
				w.must(held, err)
				served := make(chan string, 2)
				wait := func(name, servers string) {
					if _, err := w.client(name, servers, nil).Acquire(ctx, "db", client.Request{}); err == nil {
						served <- name
					}
				}
				go wait("anna", "a,b,c")
				time.Sleep(3 * time.Second)
				go wait("ben", "c")
				time.Sleep(3 * time.Second)
				outage{servers: "a,b,c", own: how, next: "frozen"}.inject(w)
				// A waiter whose leader is cut off notices that late, and has no more time than this.
				time.Sleep(2700 * time.Millisecond)
				if got := w.dialsOf("anna", "c"); got != 1 {
					w.t.Errorf("got %d handshakes with the third server, want 1", got)
				}
				w.must(nil, held.Release())
				if got := <-served; got != "anna" {
					w.t.Errorf("got %s served first, want anna", got)
				}
			})
		})
	}
}

// If the client waited for half of the lease's spare time, too little would be left for a frozen next server.
func TestAShortLeaseLeavesASilentServerWithASecondToSpare(t *testing.T) {
	t.Parallel()
	inWorld(t, func(w *world) {
		lease := w.hold("anna", "b,c,a", 3*time.Second)
		w.freeze("b", time.Minute)
		time.Sleep(lease.Validity() - time.Second)
		if got := w.dialsOf("anna", "c"); got != 1 {
			w.t.Errorf("got %d handshakes with the next server, want 1", got)
		}
	})
}
