package conformance

// This file has the scenarios about when a client leaves a server, and when it gives up a try, which is a request with
// a wait of 0. Their servers answer no_permit where a real one would decide.

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsReconnectAlike(t *testing.T) {
	t.Parallel()
	const name = " clients leave a server and give up a try at the right time"
	forActors(t, library|timed, name, func(t *testing.T, begin starter) {
		a := begin(t, newProcess)
		returnToSlowServer(t, a) // first, since a new JVM must leave a frozen server as soon as any
		late := askMuteServers(t, a)
		returnToRestartedServer(t, a)
		returnAfterBrokenConnections(t, a)
		cancelPastStall(t, a)
		if e := late.expect("failed"); !e.Unavailable {
			t.Errorf("got %+v, want an outage", e)
		}
	})
}

// peer is the server's end of a connection.
type peer struct {
	mu sync.Mutex
	ws *websocket.Conn
	// hasLeader puts a clock into the pongs. Without one, the Go client soon moves on.
	hasLeader bool
	// grantedAt is when grantAll has last granted a lease.
	grantedAt atomic.Pointer[time.Time]
}

func (p *peer) send(m message) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.ws.WriteJSON(m) // the reader notices
}

// requiredFeatures are those of release 0.25, without which a library does not use a server.
var requiredFeatures = []string{
	"revoke", "budgets", "consume", "calls", "exclusive_key", "nested_in", "release_call", "unfinished", "stay",
	"rate", "rate_list", "peek", "refill", "per_user", "deliberate", "any", "limiter", "quota_backoff",
}

func welcome() message { return message{"type": "welcome", "features": requiredFeatures} }

func (p *peer) welcome() { p.send(welcome()) }

func (p *peer) refuse(m message, status int, kind string) {
	p.send(message{"type": "refused", "ref": m["ref"], "status": status, "kind": kind})
}

// serve answers pings and cancels, and passes on acquires, until the connection ends.
func (p *peer) serve(acquire func(message)) {
	for m := (message{}); p.ws.ReadJSON(&m) == nil; m = (message{}) {
		switch m["type"] {
		case "ping":
			pong := message{"type": "pong", "ref": m["ref"]}
			if p.hasLeader {
				pong["clock_ms"] = time.Now().UnixMilli()
			}
			p.send(pong)
		case "cancel":
			p.send(message{"type": "cancelled", "ref": m["ref"]})
		default:
			acquire(m)
		}
	}
}

// requests returns the client's messages. The channel is closed when the connection ends.
func (p *peer) requests() <-chan message {
	requests := make(chan message)
	go func() {
		defer close(requests)
		for m := (message{}); p.ws.ReadJSON(&m) == nil; m = nil {
			requests <- m
		}
	}()
	return requests
}

// scriptedServer runs a function for each connection.
func scriptedServer(t *testing.T, run func(*peer)) (url string) {
	return serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		upgrader := websocket.Upgrader{
			Subprotocols: []string{"permitd.v1"}, CheckOrigin: func(*http.Request) bool { return true },
		}
		ws, err := upgrader.Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer func() { _ = ws.Close() }()
		run(&peer{ws: ws})
	})
}

// The first server misses the 2 s that it gets while another is untried, and the other is down.
func returnToSlowServer(t *testing.T, a *actor) {
	var left atomic.Bool
	down := serveHTTP(t, func(http.ResponseWriter, *http.Request) {
		left.Store(true)
		panic(http.ErrAbortHandler)
	})
	slow := scriptedServer(t, func(p *peer) {
		if left.Load() {
			p.welcome()
			p.serve(func(m message) { p.refuse(m, 423, "no_permit") })
			return
		}
		defer time.AfterFunc(10*time.Second, p.welcome).Stop()
		for m := (message{}); p.ws.ReadJSON(&m) == nil; {
			if m["type"] == "acquire" {
				p.refuse(m, 500, "waited_for_a_frozen_server")
			}
		}
	})
	a.connect("anna", slow+","+down, "")
	a.request("anna", "gpu", request{Wait: "0ms"}).failsAs("no_permit")
}

// The first server is back by the time that the second refuses.
func returnToRestartedServer(t *testing.T, a *actor) {
	a.connect("ben", restartingServers(t, 2200*time.Millisecond), "")
	a.request("ben", "gpu", request{Wait: "0ms"}).failsAs("no_permit")

	// Time is what is tested: a try waits 2 s for a server that drains, and a slow machine may need more.
	name := "finn"
	testenv.AwaitEqual(t, "a try outlasts a quick refusal", "no_permit", func() string {
		name += "+"
		a.connect(name, restartingServers(t, 0), "")
		return a.request(name, "gpu", request{Wait: "0ms"}).expect("failed").Kind
	})
}

// restartingServers returns the URLs of two servers. The first drains until the second has refused, which takes it so
// long.
func restartingServers(t *testing.T, delay time.Duration) string {
	var back atomic.Bool
	first := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.serve(func(m message) {
			if back.Load() {
				p.refuse(m, 423, "no_permit")
			} else {
				p.refuse(m, 503, "draining")
			}
		})
	})
	second := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.serve(func(m message) {
			time.AfterFunc(delay, func() {
				back.Store(true)
				p.refuse(m, 503, "no_leader")
			})
		})
	})
	return first + "," + second
}

// The first server works, although its connections break twice, and the second is down.
func returnAfterBrokenConnections(t *testing.T, a *actor) {
	var acquires atomic.Int64
	first := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.serve(func(m message) {
			if acquires.Add(1) <= 2 {
				panic(http.ErrAbortHandler)
			}
			p.refuse(m, 423, "no_permit")
		})
	})
	a.connect("emil", first+","+deadURL(t), "")
	a.request("emil", "gpu", request{Wait: "0ms"}).failsAs("no_permit")
}

// askMuteServers makes a try that is never answered. With 15 s for each of its servers, it would outlast waitTimeout.
func askMuteServers(t *testing.T, a *actor) *ask {
	mute := scriptedServer(t, func(p *peer) {
		p.welcome()
		p.serve(func(message) {})
	})
	a.connect("cleo", strings.Repeat(mute+",", 9)+mute, "")
	return a.request("cleo", "gpu", request{Wait: "0ms"})
}

// The only server answers nothing. But it is never silent for the 7 s after which any client leaves.
func cancelPastStall(t *testing.T, a *actor) {
	var asked, overtaken atomic.Bool
	a.connect("dora", scriptedServer(t, func(p *peer) {
		p.welcome()
		go func() {
			for {
				select {
				case <-time.After(6 * time.Second):
					p.send(message{"type": "alive"})
				case <-t.Context().Done():
					return
				}
			}
		}()
		stalled := false
		for m := (message{}); p.ws.ReadJSON(&m) == nil; {
			if m["type"] == "acquire" {
				stalled = true
				asked.Store(true)
			} else if m["type"] == "cancel" && !stalled {
				overtaken.Store(true)
				p.send(message{"type": "cancelled", "ref": m["ref"]})
			}
		}
	}), "")
	// Time is what is tested: on a slow machine, a call may time out before it was sent.
	testenv.AwaitEqual(t, "a call times out at the server", true, func() bool {
		a.request("dora", "gpu", request{Timeout: "300ms"}).failsAs("unavailable")
		return asked.Load()
	})
	testenv.AwaitEqual(t, "its cancel comes over a new connection", true, overtaken.Load)
}

// A busy server pauses a connection after a few requests, so an attach behind older waiters could come too late.
func TestAllClientsAttachBeforeTheirWaitersAskAgain(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	forActors(t, library, " clients attach first after a reconnect", func(t *testing.T, begin starter) {
		a := begin(t, newProcess)
		queued, granted := make(chan struct{}, 1), make(chan *peer, 1)
		resent := make(chan any, 100)
		var hungUp atomic.Bool
		a.connect("anna", scriptedServer(t, func(p *peer) {
			p.hasLeader = true
			p.welcome()
			p.serve(func(m message) {
				switch {
				case m["type"] == "release":
					p.send(message{"type": "released", "ref": m["ref"]})
				case hungUp.Load():
					resent <- m["type"]
				case m["semaphore"] == "full":
					p.send(message{"type": "waiting", "ref": m["ref"], "ahead": 0, "ahead_total": 0})
					queued <- struct{}{}
				default:
					p.send(message{
						"type": "granted", "ref": m["ref"], "lease": "a.b", "id": "a", "fence": 1, "holder": "anna",
						"clock_ms": time.Now().UnixMilli(), "ttl_ms": 600_000, "validity_ms": 500_000,
						"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
					})
					granted <- p
				}
			})
		}), "")
		a.request("anna", "full", request{Wait: "600000ms"})
		testenv.Receive(t, "the waiter is queued", queued)
		a.request("anna", "gpu", request{}).expect("granted")

		hungUp.Store(true)
		testenv.NoError(t, testenv.Receive(t, "the connection of the grant", granted).ws.Close())

		if got := testenv.Receive(t, "a message after the reconnect", resent); got != "attach" {
			t.Errorf("got %v first, want attach", got)
		}
	})
}
