package conformance

// This file has the scenarios for the rule by which a client stays with a slow server, or leaves it.
// The servers note all times, so the time that an actor takes to start or to report does not count.
// Each scenario checks an order of events, a least time, or that the client keeps its lease or its place.

import (
	"cmp"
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
	runScenarios(t, []scenario{
		{"stay with a healthy follower while the nodes stall", library | timed, stayThroughStall},
		{"pass a frozen server while their place is kept", library | timed, waitPastFrozenServer},
		{"work on after a stall, a crash and a frozen server", timed, holdPastFrozenServer},
		{"dial all servers for a lease with little time to spare", library | timed, hurryPastFrozenServers},
		{"let no server that is too old win a parallel dial", library | timed, passOldServerInParallelDial},
	})
}

// freeze answers nothing until the client hangs up.
func (p *peer) freeze() { _, _ = io.Copy(io.Discard, p.ws.NetConn()) }

// frozenServer never sends its welcome.
func frozenServer(t *testing.T) (url string) { return scriptedServer(t, (*peer).freeze) }

// standby is a healthy server. It hangs up until it is opened, so that no scenario begins there.
type standby struct {
	url       string
	open      atomic.Bool
	grantedAt chan time.Time
	// dialledAt is when the first dial has reached the open standby.
	dialledAt atomic.Pointer[time.Time]
}

func newStandby(t *testing.T) *standby {
	s := &standby{grantedAt: make(chan time.Time, 1)}
	noteGrant := sync.OnceFunc(func() { s.grantedAt <- time.Now() })
	s.url = scriptedServer(t, func(p *peer) {
		if s.open.Load() {
			s.dialledAt.CompareAndSwap(nil, new(time.Now()))
			p.welcome()
			p.grantAll(time.Hour, noteGrant)
		}
	})
	return s
}

// awaitClient opens the standby, and returns when it has granted the client's acquire or attach.
func (s *standby) awaitClient(t *testing.T) time.Time {
	t.Helper()
	s.open.Store(true)
	return testenv.Receive(t, "the client reaches the standby", s.grantedAt)
}

// renewalDue returns when a client expects the first renewal of the last lease that grantAll has granted.
func (p *peer) renewalDue(ttl time.Duration) time.Time { return p.grantedAt.Load().Add(ttl / 3) }

// The follower answers pings, but sends no renewal.
func stayThroughStall(t *testing.T, a *actor) {
	const (
		ttl = 18 * time.Second
		// toleratedDelay is more than the tenth of the TTL that a client always allows, and less than a failover.
		toleratedDelay = 2250 * time.Millisecond
	)
	last := newStandby(t)
	lease, first := holdAtFirstServer(t, a, "anna", ttl, last.url)

	delay := last.awaitClient(t).Sub(first.renewalDue(ttl))

	if delay < toleratedDelay {
		t.Errorf("the client left when its renewal was %v late, want it to stay for %v", delay, toleratedDelay)
	}
	lease.release()
}

// The leader gets SIGTERM, and the next servers in the client's list are frozen. The client must pass each within the
// time for which a place is kept. With several, a wrong timeout adds up, but a pause of the machine does not.
func waitPastFrozenServer(t *testing.T, a *actor) {
	const (
		placeKept   = 4 * time.Second
		frozenCount = 3
	)
	var leader atomic.Pointer[peer]
	first := answeringServer(t, func(p *peer, m message) {
		leader.Store(p)
		if m["semaphore"] == "warm-up" {
			p.send(validGrant(m))
		} else {
			p.send(message{"type": "waiting", "ref": m["ref"], "ahead": 0, "ahead_total": 0, "place": "first"})
		}
	})
	last := newStandby(t)
	urls := []string{first}
	for range frozenCount {
		urls = append(urls, frozenServer(t))
	}
	a.connect("anna", strings.Join(append(urls, last.url), ","), "")
	// A runtime that starts slowly may have tried all servers by now, and would then give a frozen one 5 s. A grant
	// ends that outage.
	a.holdLock("anna", "warm-up").release()
	waiter := a.request("anna", "gpu", request{TTL: anHour})
	waiter.expect("waiting")

	leader.Load().send(message{"type": "draining", "reconnect_after_ms": 10})
	_ = leader.Load().ws.Close()
	stoppedAt := time.Now()

	if took := last.awaitClient(t).Sub(stoppedAt) / frozenCount; took > placeKept {
		t.Errorf("the client needed %v for each frozen server, want at most %v", took, placeKept)
	}
	waiter.expect("granted")
	waiter.release()
}

// A renewal is late when the server is killed, so less than the 5 s of a whole dial are left for the next two servers.
func holdPastFrozenServer(t *testing.T, a *actor) {
	const (
		renewalDelay = 700 * time.Millisecond
		// dialTimeMin is the least time that a client gives a server, unless it dials all servers in parallel.
		dialTimeMin = 2 * time.Second
		// hurryBelow is the spare time below which a client dials in parallel.
		hurryBelow = 4 * time.Second
	)
	ttl := 10 * time.Second
	var stopGrace time.Duration
	if a.hasStopGrace {
		ttl = 20 * time.Second
		stopGrace = ttl / 3
	}
	last := newStandby(t)
	var frozenDialledAt atomic.Pointer[time.Time]
	frozen := scriptedServer(t, func(p *peer) {
		frozenDialledAt.Store(new(time.Now()))
		p.freeze()
	})
	lease, first := holdAtFirstServer(t, a, "anna", ttl, frozen+","+last.url)
	workEndsAt := first.grantedAt.Load().Add(validityOf(ttl) - stopGrace)

	time.Sleep(time.Until(first.renewalDue(ttl).Add(renewalDelay)))
	frozenDialledAt.Store(nil)
	killedAt := time.Now()
	_ = first.ws.Close()

	took, spare := last.awaitClient(t).Sub(killedAt), workEndsAt.Sub(killedAt)
	if took >= spare {
		t.Errorf("the client reached the standby after %v, want that within its spare time of %v", took, spare)
	}
	// Needless parallel dials would add to the load of many clients. But a client that was held up may need them by now.
	dialledAt := cmp.Or(frozenDialledAt.Load(), last.dialledAt.Load())
	mayHurry := a.mayBeHidden || workEndsAt.Sub(*dialledAt) < hurryBelow
	if !mayHurry && took < dialTimeMin {
		t.Errorf("with %v to spare, the client moved on after %v, want at least %v", spare, took, dialTimeMin)
	}
	lease.release()
}

// One after another, the frozen servers would use up the lease.
func hurryPastFrozenServers(t *testing.T, a *actor) {
	const ttl = 4 * time.Second
	last := newStandby(t)
	var dialledInTurn atomic.Bool
	frozen := scriptedServer(t, func(p *peer) {
		afterKill := last.open.Load()
		p.freeze()
		if afterKill && last.dialledAt.Load() == nil {
			dialledInTurn.Store(true)
		}
	})
	others := strings.Repeat(frozen+",", 3) + deadURL(t) + "," + last.url
	lease, first := holdAtFirstServer(t, a, "anna", ttl, others)

	last.open.Store(true)
	_ = first.ws.Close()
	last.awaitClient(t)

	if dialledInTurn.Load() {
		t.Error("the client gave up a frozen server before it dialled the standby, want both dials in parallel")
	}
	lease.release()
}
