package conformance

// In the scenarios of this file, the program gives up a call whose grant the library has already read.

import (
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func TestAllClientsUndoAnUnusedGrant(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, []scenario{
		{"get a refund", library | cancels, refundUnusedGrant},
		{"get a refund after a reconnect", library | cancels, refundUnusedGrantAfterReconnect},
		{"free the permit after an attach", library | cancels, freeUnusedGrantAfterAttach},
		{"leave a lease whose takeover they missed", library | cancels, leaveUnusedGrantAfterUnheardTakeover},
		{"leave it to a call that took it over", library | cancels, leaveUnusedGrantToItsNewHolder},
	})
}

// costlyJob has a TTL so long that no scenario can pass by an expiry.
var costlyJob = request{Key: "job-1", TTL: anHour, Cost: tokens(60)}

// withholdGrant returns a call for costlyJob whose grant has reached the library, but not the program.
func withholdGrant(t *testing.T, a *actor) (*permitd, *link, *ask) {
	s := startWithBudget(t)
	l := s.link(0)
	a.connect("anna", l.url, "")
	blocker := must(s.Acquire(t.Context(), "llm", client.Request{Permits: 2, Cost: tokens(0)}))
	call := a.ask(order{Do: "acquire", Client: "anna", Semaphore: "llm", Request: costlyJob, Withhold: true})
	call.expect("waiting")
	testenv.NoError(t, blocker.Release())
	l.awaitSent(t, 1, "granted")
	roundTrip(a)
	return s, l, call
}

// roundTrip returns when the client anna and its server have read each other's earlier messages.
func roundTrip(a *actor) {
	a.request("anna", "missing", request{}).failsAs("unknown_semaphore")
}

// expectFreeWith waits until all permits of llm are free, and checks its balance.
func (p *permitd) expectFreeWith(wantTokens int64) {
	p.t.Helper()
	p.await("llm", 0, 0)
	if got := p.tokensLeft(); got != wantTokens {
		p.t.Errorf("got %d tokens left, want %d", got, wantTokens)
	}
}

func refundUnusedGrant(t *testing.T, a *actor) {
	s, _, call := withholdGrant(t, a)

	a.order(order{Do: "cancel", As: call.as})

	call.expect("failed")
	s.expectFreeWith(100)

	// The key is free again, and a lease that the program has received stays charged.
	again := a.request("anna", "llm", costlyJob)
	again.expect("granted")
	again.release()
	s.expectFreeWith(40)
}

// cancelOverBrokenLink cancels a call. What the library sends is lost, so it must repeat that over a new connection.
func cancelOverBrokenLink(t *testing.T, call *ask, l *link) {
	l.stalls.Store(true)
	call.actor.order(order{Do: "cancel", As: call.as})
	l.awaitStalled(t, releaseSizeMin)
	l.cut()
	l.stalls.Store(false)
	l.restore()
}

func refundUnusedGrantAfterReconnect(t *testing.T, a *actor) {
	s, l, call := withholdGrant(t, a)

	cancelOverBrokenLink(t, call, l)

	call.expect("failed")
	s.expectFreeWith(100)
}

// The leader ignores the cancel of an attached lease. Over a third connection, only the release can free the permit.
func freeUnusedGrantAfterAttach(t *testing.T, a *actor) {
	s, l, call := withholdGrant(t, a)
	l.reset()
	l.awaitSent(t, 2, "granted")

	cancelOverBrokenLink(t, call, l)

	call.expect("failed")
	s.expectFreeWith(40)
}

// takeOverCostlyJob acquires with the key of costlyJob over another connection.
func takeOverCostlyJob(s *permitd, a *actor) *ask {
	a.connect("ben", s.link(0).url, "")
	job := costlyJob
	job.TakeOver = true
	call := a.request("ben", "llm", job)
	call.expect("granted")
	return call
}

// The library has not heard of the takeover. The leader ignores its late cancel, and refuses its late release.
func leaveUnusedGrantAfterUnheardTakeover(t *testing.T, a *actor) {
	s, l, call := withholdGrant(t, a)
	l.stalls.Store(true)
	a.order(order{Do: "cancel", As: call.as})
	l.awaitStalled(t, releaseSizeMin)
	l.cut()
	other := takeOverCostlyJob(s, a)

	l.stalls.Store(false)
	l.restore()

	call.expect("failed")
	roundTrip(a)
	s.await("llm", 1, 0)
	other.release()
	s.expectFreeWith(40)
}

func leaveUnusedGrantToItsNewHolder(t *testing.T, a *actor) {
	s, l, call := withholdGrant(t, a)
	other := takeOverCostlyJob(s, a)
	l.awaitSent(t, 1, "lost")
	roundTrip(a)

	a.order(order{Do: "cancel", As: call.as})

	call.expect("failed")
	roundTrip(a)
	s.await("llm", 1, 0)
	other.release()
	s.expectFreeWith(40)
}
