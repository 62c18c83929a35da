package conformance

// This file has the scenarios in which ordinary calls and messages come at a bad moment.

import (
	"context"
	"net"
	"net/http"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsSurviveBadTiming(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, []scenario{
		{"keep a lease that a displaced call of the same client releases", library | timed, ignoreDisplacedRelease},
		{"ping once when messages come from the future", library | timed, pingAtMessagesFromTheFuture},
		{"keep a connection that came too late for its call", library | timed, keepLateConnection},
	})
}

// Two calls of one client share a key. The first releases after the second has taken the lease over, but before the
// client has heard of that.
func ignoreDisplacedRelease(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	url, moved := s.delayLossUntilRelease()
	a.connect("anna", url, "")
	shared := request{Limit: 1, Key: "job-1", TakeOver: true, TTL: anHour}
	first := a.request("anna", "gpu", shared)
	first.expect("granted")

	second := a.request("anna", "gpu", shared)
	testenv.Receive(t, "the lease moves to the second call", moved)
	a.order(order{Do: "release", As: first.as})

	first.isLostAs("moved")
	second.expect("granted")
	a.order(order{Do: "release", As: second.as})
	second.expect("released")
}

// delayLossUntilRelease starts a proxy. When the server says that a lease has moved, the proxy signals moved, and holds
// all messages back until the client has sent a release.
func (p *permitd) delayLossUntilRelease() (url string, moved chan struct{}) {
	moved = make(chan struct{}, 1)
	dialer := websocket.Dialer{NetDial: func(_, addr string) (net.Conn, error) { return dial(p.t, addr) }}
	return scriptedServer(p.t, func(client *peer) {
		server, _, err := dialer.Dial("ws://"+p.addr+"/v1/ws", nil)
		if err != nil {
			return
		}
		defer func() { _ = server.Close() }()
		delay, endDelay := context.WithCancel(p.t.Context())
		defer endDelay()
		go func() {
			for m := (message{}); server.ReadJSON(&m) == nil; m = nil {
				if m["reason"] == "moved" {
					moved <- struct{}{}
					<-delay.Done()
				}
				client.send(m)
			}
		}()
		for m := (message{}); client.ws.ReadJSON(&m) == nil && server.WriteJSON(m) == nil; m = nil {
			if m["type"] == "release" {
				endDelay()
			}
		}
	}), moved
}

// After a pause of its VM, a client reads messages whose clock is in its future. Here the loss of one lease follows
// them, so the test knows when they were read. The ping must then come before the next acquire.
func pingAtMessagesFromTheFuture(t *testing.T, a *actor) {
	for _, messageType := range []string{"renewed", "expiring", "of_a_later_release"} {
		peers := make(chan *peer, 10)
		var paused atomic.Bool
		var pings atomic.Int64
		a.connect(messageType, scriptedServer(t, func(p *peer) {
			peers <- p
			p.welcome()
			for m := (message{}); p.ws.ReadJSON(&m) == nil; m = nil {
				switch {
				case m["type"] == "acquire":
					p.send(validGrant(m))
				case m["type"] != "ping":
					p.send(message{"type": "released", "ref": m["ref"]})
				case paused.Load():
					pings.Add(1)
				default:
					p.send(message{"type": "pong", "ref": m["ref"], "clock_ms": time.Now().UnixMilli()})
				}
			}
		}), "")
		holder := a.request(messageType, "gpu", request{})
		holder.expect("granted")
		p := <-peers

		paused.Store(true)
		future := time.Now().Add(time.Minute).UnixMilli()
		for range 3 {
			p.send(message{"type": messageType, "id": "gpu", "clock_ms": future, "validity_ms": 500_000})
		}
		p.send(message{"type": "lost", "id": "gpu", "reason": "broken"})
		holder.isLostAs("broken")
		a.request(messageType, "db", request{}).expect("granted")

		if got := pings.Load(); got != 1 {
			t.Errorf("got %d pings after three messages of the type %s, want 1", got, messageType)
		}
		a.close(messageType)
	}
}

// A dial takes longer than the timeout of a call, and calls are rare. If the client dropped the dial or the idle
// connection, no call would ever succeed.
func keepLateConnection(t *testing.T, a *actor) {
	if regexp.MustCompile("Bun|Deno").MatchString(t.Name()) {
		t.Skip("an open connection would keep these runtimes from exiting")
	}
	var dials atomic.Int64
	url := scriptedServer(t, func(p *peer) {
		dials.Add(1)
		time.Sleep(1800 * time.Millisecond)
		p.hasLeader = true
		p.welcome()
		p.serve(func(m message) { p.refuse(m, http.StatusLocked, "no_permit") })
	})
	a.connect("anna", url, "")
	a.request("anna", "gpu", request{Timeout: "250ms"}).expect("failed")

	for range 2 {
		time.Sleep(2500 * time.Millisecond)
		a.request("anna", "gpu", request{}).failsAs("no_permit")
	}

	if got := dials.Load(); got != 1 {
		t.Errorf("three calls made %d connections, want 1", got)
	}
}
