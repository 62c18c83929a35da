package conformance

// This file has the scenarios in which a holder's server ends, and many others reconnect at the same time.

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsSpareBusyServersAlike(t *testing.T) {
	t.Parallel()
	const title = " clients do not overload the servers when they reconnect"
	forActors(t, library|timed, title, func(t *testing.T, begin starter) {
		a := begin(t, newProcess)
		// Time is what is tested, so a client that the machine has held up gets another try.
		name := "anna"
		testenv.AwaitEqual(t, "the handshakes with servers that are slow to welcome and to answer", 1, func() int64 {
			name += "+"
			return moveToBusyServer(t, a, name)
		})
		testenv.AwaitEqual(t, "a short lease is attached beside a frozen server", true, func() bool {
			name += "+"
			return passFrozenServer(t, a, name)
		})
		delayAfterShutdown(t, a)
	})
}

// validityOf returns the validity that grantAll gives a lease.
func validityOf(ttl time.Duration) time.Duration { return ttl * 9 / 10 }

// grant answers the acquire or the attach m with a lease of gpu.
func (p *peer) grant(m message, ttl time.Duration) {
	p.grantedAt.Store(new(time.Now()))
	p.send(message{
		"type": "granted", "ref": m["ref"], "id": "id", "lease": "id.secret", "fence": 1, "holder": "anna",
		"permits":  []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
		"clock_ms": time.Now().UnixMilli(), "ttl_ms": ttl.Milliseconds(),
		"validity_ms": validityOf(ttl).Milliseconds(),
	})
}

// grantAll grants each acquire and attach with a TTL, and confirms each release.
func (p *peer) grantAll(ttl time.Duration, granted func()) {
	p.hasLeader = true
	p.serve(func(m message) {
		if m["type"] == "release" {
			p.send(message{"type": "released", "ref": m["ref"]})
			return
		}
		p.grant(m, ttl)
		granted()
	})
}

// holdAtFirstServer has a client take a lease at a server that then accepts no more connections.
// Until then, a client that the machine has held up may reconnect. It returns the server's end of the connection.
func holdAtFirstServer(t *testing.T, a *actor, name string, ttl time.Duration, otherServers string) (*ask, *peer) {
	var used atomic.Pointer[peer]
	var held atomic.Bool
	first := scriptedServer(t, func(p *peer) {
		if held.Load() {
			panic(http.ErrAbortHandler)
		}
		p.welcome()
		p.grantAll(ttl, func() { used.Store(p) })
	})
	a.connect(name, first+","+otherServers, "")
	lease := a.request(name, "gpu", request{TTL: anHour})
	lease.expect("granted")
	held.Store(true)
	testenv.AwaitEqual(t, "the first server has granted", true, func() bool { return used.Load() != nil })
	return lease, used.Load()
}

// moveToBusyServer returns how many handshakes a client needs. At other times, each of the two delays would make it
// move on.
//
// The server is busy only until it has answered the attach. The order to release can reach the client before that
// answer does. The client then rightly reconnects, and with both delays again its release would time out.
func moveToBusyServer(t *testing.T, a *actor, name string) int64 {
	const delay = 3 * time.Second
	attached := make(chan struct{})
	noteAttach := sync.OnceFunc(func() { close(attached) })
	delayWhileBusy := func() {
		select {
		case <-time.After(delay):
		case <-attached:
		}
	}
	var closed atomic.Bool
	var handshakes atomic.Int64
	busy := scriptedServer(t, func(p *peer) {
		if !closed.Load() {
			return
		}
		handshakes.Add(1)
		delayWhileBusy()
		p.welcome()
		delayWhileBusy()
		p.grantAll(time.Hour, noteAttach)
	})
	lease, first := holdAtFirstServer(t, a, name, time.Hour, busy+","+busy)

	closed.Store(true)
	_ = first.ws.Close()
	testenv.Receive(t, "the lease is attached", attached)
	lease.release()
	return handshakes.Load()
}

// passFrozenServer reports whether a lease that is shorter than the client's patience reaches the third server.
func passFrozenServer(t *testing.T, a *actor, name string) bool {
	const ttl = 4 * time.Second
	attached := make(chan struct{})
	noteAttach := sync.OnceFunc(func() { close(attached) })
	working := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.grantAll(time.Hour, noteAttach)
	})
	_, first := holdAtFirstServer(t, a, name, ttl, frozenServer(t)+","+working)
	_ = first.ws.Close()
	select {
	case <-attached:
		return true
	case <-time.After(ttl):
		return false
	}
}

// The delay that the server asks for is longer than the test waits for the release.
func delayAfterShutdown(t *testing.T, a *actor) {
	var draining, dialled atomic.Bool
	lease, first := holdAtFirstServer(t, a, "ben", time.Hour, scriptedServer(t, func(p *peer) {
		if draining.Load() {
			dialled.Store(true)
			p.welcome()
			p.grantAll(time.Hour, func() {})
		}
	}))
	draining.Store(true)
	first.send(message{"type": "draining", "reconnect_after_ms": 60_000})
	_ = first.ws.Close()
	time.Sleep(time.Second)
	if dialled.Load() {
		t.Error("got a handshake within a second, want none until the release")
	}
	lease.release()
}
