package conformance

// This file has the scenarios for the rule by which a client stays with a slow server, or leaves it.
// Time is what they test, so a client that the machine has held up gets another try.

import (
	"crypto/rand"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsStayOrLeaveAlike(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name    string
		needs   abilities
		attempt func(*testing.T, *actor) (got string, ok bool)
	}{
		{"stay with a healthy follower while the nodes stall", library | timed, stayThroughStall},
		{"pass a frozen server while their place is kept", library | timed, waitPastFrozenServer},
		{"work on after a stall, a crash and a frozen server", timed, holdPastFrozenServer},
		{"dial all servers for a lease with little time to spare", library | timed, hurryPastFrozenServers},
	} {
		forActors(t, test.needs, " clients "+test.name, func(t *testing.T, begin starter) {
			a := begin(t)
			testenv.Await(t, "clients "+test.name, func() (string, bool) { return test.attempt(t, a) })
			a.finish()
		})
	}
}

// frozenServer never sends its welcome.
func frozenServer(t *testing.T) (url string) {
	return scriptedServer(t, func(p *peer) { _, _ = io.Copy(io.Discard, p.ws.NetConn()) })
}

// standby is a healthy server. It hangs up until it is expected to be used, so that no scenario begins there.
type standby struct {
	url     string
	open    atomic.Bool
	granted chan struct{}
}

func newStandby(t *testing.T) *standby {
	s := &standby{granted: make(chan struct{})}
	noteGrant := sync.OnceFunc(func() { close(s.granted) })
	s.url = scriptedServer(t, func(p *peer) {
		if s.open.Load() {
			p.welcome()
			p.grantAll(time.Hour, noteGrant)
		}
	})
	return s
}

// reachedWithin reports whether the client asks for its lease there in time.
func (s *standby) reachedWithin(limit time.Duration) (got string, ok bool) {
	s.open.Store(true)
	began := time.Now()
	select {
	case <-s.granted:
		return "it reached the standby after " + time.Since(began).String(), true
	case <-time.After(limit):
		return "it did not reach the standby within " + limit.String(), false
	}
}

// releaseIfHeld fails only the attempt if the lease has expired, as it does when the client reads an answer too late.
func releaseIfHeld(lease *ask) (got string, ok bool) {
	lease.actor.order(order{Do: "release", As: lease.as})
	e, ok := lease.wait("released")
	return fmt.Sprintf("the release ended with %+v", e), ok
}

// The follower answers pings, but its renewal is over 2 s late.
func stayThroughStall(t *testing.T, a *actor) (string, bool) {
	const ttl = 10 * time.Second
	last := newStandby(t)
	lease, _ := holdAtFirstServer(t, a, rand.Text(), ttl, last.url)
	got, left := last.reachedWithin(ttl/3 + 2250*time.Millisecond)
	if left {
		return got, false
	}
	return releaseIfHeld(lease)
}

// The leader gets SIGTERM, and the next leader keeps the place for 4 s.
func waitPastFrozenServer(t *testing.T, a *actor) (string, bool) {
	var leader atomic.Pointer[peer]
	first := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.hasLeader = true
		p.serve(func(m message) {
			leader.Store(p)
			p.send(message{"type": "waiting", "ref": m["ref"], "ahead": 0, "place": "first"})
		})
	})
	last := newStandby(t)
	name := rand.Text()
	a.connect(name, first+","+frozenServer(t)+","+last.url, "")
	waiter := a.request(name, "gpu", request{TTL: anHour})
	waiter.expect("waiting")
	leader.Load().send(message{"type": "draining", "reconnect_after_ms": 10})
	_ = leader.Load().ws.Close()
	got, ok := last.reachedWithin(4 * time.Second)
	waiter.expect("granted")
	waiter.release()
	return got, ok
}

// A renewal is nearly a second late when the server is killed, so less than 5 s are left for the next two servers.
func holdPastFrozenServer(t *testing.T, a *actor) (string, bool) {
	ttl := 10 * time.Second
	var stopGrace time.Duration
	if strings.Contains(t.Name(), "permitd_run") {
		ttl = 20 * time.Second
		stopGrace = ttl / 3
	}
	last := newStandby(t)
	lease, first := holdAtFirstServer(t, a, rand.Text(), ttl, frozenServer(t)+","+last.url)
	stopsAt := time.Now().Add(ttl*9/10 - stopGrace)
	time.Sleep(ttl/3 + 900*time.Millisecond)
	_ = first.ws.Close()
	killedAt := time.Now()
	got, ok := last.reachedWithin(time.Until(stopsAt) - 200*time.Millisecond)
	// Without a stop grace, over 4 s are spare. Parallel dials would then only add to the load of a crowd.
	tooEarly := stopGrace == 0 && time.Since(killedAt) < 2*time.Second
	if !ok || tooEarly {
		return got, false
	}
	return releaseIfHeld(lease)
}

// One after another, the frozen servers would use up the lease.
func hurryPastFrozenServers(t *testing.T, a *actor) (string, bool) {
	last := newStandby(t)
	others := strings.Repeat(frozenServer(t)+",", 3) + deadURL(t) + "," + last.url
	lease, first := holdAtFirstServer(t, a, rand.Text(), 4*time.Second, others)
	_ = first.ws.Close()
	got, ok := last.reachedWithin(2 * time.Second)
	if !ok {
		return got, false
	}
	return releaseIfHeld(lease)
}
