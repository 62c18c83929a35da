package conformance

// This file has the scenarios for single rules of "Cancelling" and "Loss and release" in PROTOCOL.md. Each plays the
// server itself, one message after another.

import (
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAllClientsEndCallsAndLeasesAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, []scenario{
		{"repeat a cancel that meets an outage", library | cancels | timed, repeatCancel},
		{"repeat an attach until its refusal is final", library | timed, repeatAttach},
		{"release a lease that has expired", library | timed, releaseExpiredLease},
		{"settle no lease that has moved", library | timed, leaveMovedLease},
	})
}

// dialogue is a server that answers only pings by itself, and no markers. Its peer is the connection of the last
// expected message.
type dialogue struct {
	*peer
	t        *testing.T
	received chan peerMessage
	// aheadMS is how far the leader's clock has jumped ahead.
	aheadMS atomic.Int64
	// firstPingMax is the longest that the client's first ping can have taken. Only beginSpike sets it.
	firstPingMax time.Duration
}

type peerMessage struct {
	from    *peer
	message message
}

// startDialogue connects the client anna to a new dialogue.
func startDialogue(t *testing.T, a *actor) *dialogue {
	d := &dialogue{t: t, received: make(chan peerMessage, 100)}
	a.connect("anna", scriptedServer(t, func(p *peer) {
		p.welcome()
		for m := range p.requests() {
			if m["type"] == "ping" && m["ref"] != "marker" {
				p.send(message{"type": "pong", "ref": m["ref"], "clock_ms": d.clockMS()})
			} else {
				d.received <- peerMessage{p, m}
			}
		}
	}), "")
	return d
}

func (d *dialogue) clockMS() int64 { return time.Now().UnixMilli() + d.aheadMS.Load() }

// expect returns the client's next message, which must have this type.
func (d *dialogue) expect(messageType string) message {
	d.t.Helper()
	next := testenv.Receive(d.t, "the client sends "+messageType, d.received)
	if next.message["type"] != messageType {
		d.t.Fatalf("the client sent %v, want the type %s", next.message, messageType)
	}
	d.peer = next.from
	return next.message
}

// grant expects an acquire, and grants it.
func (d *dialogue) grant() {
	d.t.Helper()
	acquire := d.expect("acquire")
	d.send(validGrant(acquire))
}

// refuseNext expects a message of this type, and refuses it.
func (d *dialogue) refuseNext(messageType string, status int, kind string) {
	d.t.Helper()
	m := d.expect(messageType)
	d.refuse(m, status, kind)
}

func repeatCancel(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	waiter := a.request("anna", "gpu", request{Key: "job-1"})
	acquire := server.expect("acquire")

	a.order(order{Do: "cancel", As: waiter.as})
	server.refuseNext("cancel", http.StatusServiceUnavailable, "no_leader")

	cancel := server.expect("cancel")
	if cancel["call"] != acquire["call"] || cancel["key"] != "job-1" {
		t.Errorf("got %v, want the call %v and the key job-1", cancel, acquire["call"])
	}
	server.send(message{"type": "cancelled", "ref": cancel["ref"]})
}

func repeatAttach(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	holder := a.request("anna", "gpu", request{})
	server.grant()
	holder.expect("granted")

	_ = server.ws.Close()
	server.refuseNext("attach", http.StatusInternalServerError, "internal")
	server.refuseNext("attach", http.StatusNotFound, "unknown_lease")

	holder.isLostAs("expired")
}

// The server may still be renewing the lease. A jump of the leader's clock ends the validity without a wait.
func releaseExpiredLease(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	holder := a.request("anna", "gpu", request{})
	server.grant()
	holder.expect("granted")

	server.aheadMS.Store(time.Hour.Milliseconds())
	server.send(message{"type": "renewed", "id": "another", "clock_ms": server.clockMS()})

	holder.isLostAs("expired")
	release := server.expect("release")
	server.send(message{"type": "released", "ref": release["ref"]})
}

// A release would end the lease of the new holder. If the client sent one, it would come before the next acquire.
func leaveMovedLease(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	holder := a.ask(order{Do: "acquire", Client: "anna", Semaphore: "gpu", Linger: true})
	server.grant()
	holder.expect("granted")
	server.send(message{"type": "lost", "id": "gpu", "reason": "moved"})
	holder.expect("stopping")

	a.order(order{Do: "settle", As: holder.as, Used: tokens(7)})
	a.order(order{Do: "release", As: holder.as})
	holder.isLostAs("moved")

	next := a.request("anna", "db", request{})
	server.refuseNext("acquire", http.StatusLocked, "no_permit")
	next.failsAs("no_permit")
}
