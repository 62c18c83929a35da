package conformance

// This file has the scenarios in which the path between a client and its servers stalls, loses one direction, or
// delivers late.

import (
	"flag"
	"fmt"
	"net/http"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// After a disconnect, a lease ends with its grace period unless it is attached again. Here the client reaches only a
// server that is cut off from the leader: it answers pings, but cannot attach. The grant's ttl_ms shortens the grace
// period from ten minutes to eight seconds.
func distrustUnattachedLease(t *testing.T, a *actor) {
	var cutOff atomic.Bool
	a.connect("anna", fakeServer(t, func(m message) message {
		if m["semaphore"] == "hang-up" && !cutOff.Swap(true) {
			panic(http.ErrAbortHandler)
		}
		if cutOff.Load() {
			return message{"type": "refused", "status": 503, "kind": "no_leader"}
		}
		return message{
			"type": "granted", "id": "a", "lease": "a.secret", "fence": 1, "holder": "anna",
			"ttl_ms": 8000, "validity_ms": 3_400_000, "clock_ms": 1000,
			"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
		}
	}), "")
	k := a.acquire("anna", "gpu", client.Request{})
	k.expect("granted")
	a.request("anna", "hang-up", request{Wait: "0ms"})
	k.isLostAs("expired")
}

// A client stops trusting a lease after ten minutes without a connection, but the server may keep it for a TTL of an
// hour.
func releaseLongLeaseLate(t *testing.T, a *actor) {
	var releases atomic.Int64
	a.connect("anna", fakeServer(t, func(m message) message {
		if m["type"] == "acquire" {
			return message{
				"type": "granted", "id": "a", "lease": "a.secret", "fence": 1, "holder": "anna",
				"ttl_ms": 3_600_000, "validity_ms": 4000, "clock_ms": 1000,
				"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
			}
		}
		if releases.Add(1) == 1 { // the one that is sent at the expiry
			panic(http.ErrAbortHandler)
		}
		return message{"type": "released"}
	}), "")
	k := a.acquire("anna", "gpu", client.Request{})
	k.expect("granted")
	k.isLostAs("expired")
	testenv.Await(t, "the release is repeated", func() (any, bool) { return releases.Load(), releases.Load() > 1 })
}

var outage = flag.Duration("outage", 0, "how long a frozen server stays so after the calls have timed out")

// startStrict starts a server at which a grant that is not undone keeps its permit and its cost for longer than a test
// takes.
func startStrict(t *testing.T) *permitd {
	s := start(t, "--data", ":memory:")
	limits := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "1/1h", Burst: 1000}}}
	must(s.Put(t.Context(), "llm", client.Definition{Limit: 5, TTL: "1h", MinHold: "10m", Limits: limits}, 0))
	return s
}

// takeAll asks for all permits and tokens of startStrict, in five calls. Two of them have keys of the caller's.
func (a *actor) takeAll(from, timeout string) []*ask {
	var calls []*ask
	for _, key := range []string{"", "", "", "job-1" + timeout, "job-2" + timeout} {
		calls = append(calls, a.request(from, "llm", request{Cost: tokens(200), Key: key, Timeout: timeout}))
	}
	return calls
}

// The server wakes up and reads five calls that have timed out. Five new calls succeed only if those left nothing
// taken.
func timeOutAtFrozenServer(t *testing.T, a *actor) {
	s := startStrict(t)
	a.connect("anna", s.url, "")
	// This lease keeps the connection open.
	a.request("anna", "other", request{Limit: 1, TTL: anHour}).expect("granted")
	s.signal(syscall.SIGSTOP)
	for _, k := range a.takeAll("anna", "500ms") {
		k.failsAs("unavailable")
	}
	time.Sleep(*outage)
	s.signal(syscall.SIGCONT)
	for _, k := range a.takeAll("anna", "") {
		k.expect("granted")
	}
}

// Five calls are granted over the first link, which loses the grants. The client must undo them over the second.
func cancelElsewhere(t *testing.T, a *actor) {
	s := startStrict(t)
	first, second := s.link(0), s.link(0)
	second.refuse()
	a.connect("anna", first.url+","+second.url, "")
	a.request("anna", "other", request{Limit: 1, TTL: anHour}).expect("granted")
	first.dropAnswers.Store(true)
	calls := a.takeAll("anna", "2000ms")
	s.await("llm", 5, 0)
	first.silence()
	first.refuse()
	for _, k := range calls {
		k.failsAs("unavailable")
	}
	second.restore()
	for _, k := range a.takeAll("anna", "") {
		k.expect("granted")
	}
}

// stalledCall is a request whose first attempt is kept on its way, so that the client asks again over a second link.
type stalledCall struct {
	*ask
	first, second *link
}

// stall makes a stalledCall for gpu.
func (p *permitd) stall(a *actor, r request) stalledCall {
	first, second := p.link(0), p.link(0)
	first.stalls.Store(true)
	second.refuse()
	a.connect(first.url, first.url+","+second.url, "")
	k := a.request(first.url, "gpu", r)
	first.awaitStalled(p.t, acquireSizeMin)
	first.refuse()
	second.restore()
	return stalledCall{ask: k, first: first, second: second}
}

// arrive delivers the first attempt, and waits for the server's answer to it.
func (c stalledCall) arrive() {
	c.first.deliver()
	c.first.awaitSent(c.actor.t, 1, "refused", "waiting", "granted")
}

func holdThroughStall(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	for _, key := range []string{"", "job-1"} {
		c := s.stall(a, request{Limit: 2, Key: key, TTL: anHour})
		lease := c.expect("granted")
		c.arrive()
		s.breaks("gpu", lease, "") // only the connection that still has the lease hears of that
		c.isLostAs("broken")
	}
}

func waitThroughStall(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	blocker := must(s.Acquire(t.Context(), "gpu", client.Request{Limit: 1}))
	c := s.stall(a, request{Key: "job-1"})
	// permitd run may tell its place only after 30 s, when the server has dropped the stalled connection.
	s.await("gpu", 1, 1)
	c.arrive()
	if err := blocker.Release(); err != nil {
		t.Fatal(err)
	}
	c.expect("granted")
}

// An older deployment gives up while its first attempt is stalled. When that attempt arrives, it must not supersede a
// newer deployment.
func giveUpDuringStall(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	blocker := must(s.Acquire(t.Context(), "gpu", client.Request{Limit: 1}))
	older := s.stall(a, request{Wait: "5000ms", Supersede: "main", SupersedeHolders: true})
	older.expect("failed")
	if older.second.count("refused") == 0 { // a slow client has not reached the second server in its time
		older.second.awaitSent(t, 1, "cancelled")
	}
	if err := blocker.Release(); err != nil {
		t.Fatal(err)
	}
	a.connect("newer", s.url, "")
	newer := a.request("newer", "gpu", request{Supersede: "main", SupersedeHolders: true})
	lease := newer.expect("granted")
	older.arrive()
	s.breaks("gpu", lease, "")
	newer.isLostAs("broken") // not revoked
}

func surviveOneWayCut(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	for _, requests := range []bool{true, false} {
		l := s.link(0)
		name := fmt.Sprint("requests are lost: ", requests)
		blocker := must(s.Acquire(t.Context(), "gpu", client.Request{Limit: 1}))
		a.connect(name, l.url+","+s.url, "")
		k := a.request(name, "gpu", request{TTL: anHour})
		k.expect("waiting")
		l.dropRequests.Store(requests)
		l.dropAnswers.Store(!requests)
		if err := blocker.Release(); err != nil {
			t.Fatal(err)
		}
		k.expect("granted")
		a.order(order{Do: "release", As: k.as})
		if e, ok := k.wait("released"); !ok && e.Is != "unconfirmed" { // on a slow machine
			t.Fatalf("%s: got %+v, want released or unconfirmed", name, e)
		}
		s.await("gpu", 0, 0)
	}
}

func leaveNoPlace(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	must(s.Acquire(t.Context(), "gpu", client.Request{Limit: 1}))
	a.connect("anna", s.url, "")
	a.request("anna", "gpu", request{Wait: "100ms"}).expect("failed")
	if waiters := must(s.Waiters(t.Context(), "gpu")); len(waiters) > 0 {
		t.Errorf("got the waiters %+v, want none after the wait has ended", waiters)
	}
}
