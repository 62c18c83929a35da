package server

import (
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
)

// An operator can revoke a lease, which asks its holder to stop, and can remove or promote a waiter.
//
// serveTokens starts a server on which db has one permit. The headers ops, ci and team carry its tokens: ops may do
// everything, ci may only lease db and ci/*, and team has all scopes for team/*. waitsForTwo makes the holder big-job
// wait for team/gpu and db, with the key k.

// revocable is the header of a lease channel whose client understands the message revoked.
const revocable = "Sec-WebSocket-Protocol: permitd.v1, permitd.revoke"

// revoke revokes a lease of db with the reason "repair".
func (s *replica) revoke(id any) {
	s.t.Helper()
	response := s.expectStatus(200, "POST", fmt.Sprintf("%s/leases/%s/revoke", db, id), "reason=repair")
	assert.Contains(s.t, response, `"revoked":true`)
}

func TestARevokedHolderIsToldAndKeepsItsPermitUntilItReleases(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := awaitLeader(t, serveReplicas(t, 2))
	s := others[0]
	w := s.open(revocable)
	assert.Contains(t, fmt.Sprint(w.expect("welcome")["features"]), "revoke", "budgets")
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"1h"}`)
	granted := w.expect("granted")
	assert.Contains(t, s.expectStatus(200, "GET", db+"/leases", ""), `"kept":true`)

	s.revoke(granted["id"])
	s.revoke(granted["id"]) // A revocation can be repeated.
	revoked := w.expect("revoked")
	hasFields(t, revoked, message{"id": granted["id"], "detail": "repair"})
	assertAtLeast(t, revoked, "validity_ms", 1)
	assert.Contains(t, s.expectStatus(200, "GET", "/v1/events", ""), `"type":"lease_revoked"`, `"reason":"repair"`)

	// Under the next leader, the lease is still revoked, and still has its permit.
	failOver(t, leader, s)
	assert.Contains(t, s.expectStatus(410, "POST", "/v1/renew", fmt.Sprint("lease=", granted["lease"])), "lease_revoked")
	s.expectStatus(423, "POST", db+"/acquire", "wait=0")

	// A holder that reconnects is told again.
	w = s.open(revocable)
	w.send(`{"type":"attach","ref":"1","lease":"%s"}`, granted["lease"])
	w.expect("granted")
	w.expect("revoked")
	w.send(`{"type":"release","ref":"2","lease":"%s"}`, granted["lease"])
	w.expect("released")
	s.mustAcquire("db", "")
}

func TestAClientThatDoesNotUnderstandRevokingHearsBrokenAndItsPermitLastsForTheTTL(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveOnVirtualTime(t)
		w := s.open()
		h := s.openHoldStream("limit=2&ttl=5s")
		w.send(`{"type":"acquire","ref":"1","semaphore":"db","ttl":"5s"}`)

		for _, expect := range []func(string) message{w.expect, h.expect} {
			s.revoke(expect("granted")["id"])
			hasFields(t, expect("lost"), message{"reason": "broken", "detail": "repair"})
		}
		time.Sleep(4 * time.Second)
		s.expectStatus(423, "POST", db+"/acquire", "wait=0")

		// Both permits are free after the TTL. The ref can be used again, and the old loss is not repeated.
		w.send(`{"type":"acquire","ref":"1","semaphore":"db","permits":2}`)
		w.expect("granted")
		_ = w.Close()
	})
}

// The new request revokes the holder of its group. It waits for that holder, who has about an hour, although its own
// wait is only 1 ms.
func TestSupersedingWaitsForARevokedHoldStream(t *testing.T) {
	t.Parallel()
	s := serve(t)
	old := s.openHoldStream("limit=1&ttl=1h&supersede=main", "Permitd-Features: other, Revoke", "Accept: text/plain")
	assert.Contains(t, old.line(), "granted ")

	next := s.openHoldStream("supersede=main&supersede_holders=true&wait=1ms")
	if m := next.expect("waiting"); m["cause"] != "revoking" || m["revoking_ms"].(float64) < 3e6 {
		t.Errorf("got %v, want the cause revoking and a revoking_ms of at least 3000000", m)
	}
	assert.Contains(t, old.line(), "revoked ")

	old.leave()
	next.expect("granted")
}

func TestRevokingChecksItsRequest(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	const path = db + "/leases/none/revoke"
	s.expectStatus(403, "POST", path, "", ci)
	s.expectStatus(403, "POST", path, "", team)
	s.expectStatus(400, "POST", path, "reason=a%0Ab", ops)
	s.expectStatus(404, "POST", path, "", ops)
}

func TestACancelledRequestWithAKeyKeepsNoPlace(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=1&ttl=1h")
	w := s.open()
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","key":"k","wait":"1h"}`)
	w.expect("waiting")

	w.send(`{"type":"cancel","ref":"2","of":"1"}`)
	w.expect("cancelled")
	if st := s.status("db"); st.Waiting != 0 {
		t.Errorf("got %d waiters, want 0", st.Waiting)
	}
}

func TestRemovingAWaiterNeedsAllItsSemaphoresAndIsFinal(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	w, id := waitsForTwo(t, s)
	path := "/v1/semaphores/team%2Fgpu/leases/" + id + "/revoke"

	s.expectStatus(403, "POST", path, "", team)
	s.expectStatus(404, "DELETE", db+"/leases/"+id, "", ops)
	s.expectStatus(404, "POST", "/v1/semaphores/other/leases/"+id+"/revoke", "", ops)

	assert.Contains(t, s.expectStatus(200, "POST", path, "reason=too large", ops), `"fence":0`, `"holder":"big-job"`)
	hasFields(t, w.expect("refused"), message{"kind": "lease_revoked", "reason": "too large"})

	// A retry with the same key does not get back in line.
	const retry = `{"permits":{"team/gpu":3,"db":1},"wait":"10m","holder":"big-job","key":"k"}`
	assert.Contains(t, s.expectStatus(410, "POST", "/v1/acquire", retry, ops), "too large")
	assert.Contains(t, s.expectStatus(200, "GET", db, "", ops), `"waiting":0`)
	assert.Contains(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db", "", ops),
		`"type":"waiter_revoked","by":"ops"`, id, `"reason":"too large"`)
}

func TestPromotingNeedsOperateForAllSemaphoresAndIsLogged(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	_, id := waitsForTwo(t, s)
	path := "/v1/semaphores/team%2Fgpu/waiters/" + id + "/promote"
	s.expectStatus(403, "POST", db+"/waiters/"+id+"/promote", "", ci)
	s.expectStatus(403, "POST", path, "", team)
	s.expectStatus(400, "POST", path, "reason=a%0Ab", ops)
	s.expectStatus(404, "POST", "/v1/semaphores/other/waiters/"+id+"/promote", "", ops)
	s.expectStatus(400, "POST", db+"/acquire", `{"promoted":true}`, ci)
	assert.Lacks(t, s.expectStatus(200, "GET", db+"/waiters", "", ops), "promoted")
	assert.Lacks(t, s.expectStatus(200, "GET", "/v1/why?q=big-job", "", team), "permitd promote", "permitd revoke")

	assert.Contains(t, s.expectStatus(200, "POST", path, "reason=hotfix", ops), `"holder":"big-job","granted":false`)
	assert.Contains(t, s.expectStatus(200, "GET", db+"/waiters", "", ops), `"first_id":"`+id,
		`"priority":0,"promoted":true`)
	for _, name := range []string{"db", "team%2Fgpu"} {
		assert.Contains(t, s.expectStatus(200, "GET", "/v1/events?semaphore="+name, "", ops),
			`"type":"waiter_promoted","by":"ops"`, id, `"reason":"hotfix"`)
	}
}

func TestAPromotionThroughAFollowerSurvivesAFailover(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := awaitLeader(t, serveReplicas(t, 2))
	s := others[0]
	lease := s.mustAcquire("db", "limit=1&ttl=1h")
	backlog, urgent := s.open(), s.open()
	backlog.send(`{"type":"acquire","ref":"1","semaphore":"db","wait":"1h","priority":100}`)
	backlog.expect("waiting")
	urgent.send(`{"type":"acquire","ref":"1","semaphore":"db","wait":"1h","holder":"urgent"}`)
	urgent.expect("waiting")

	var waiters api.List[api.WaiterInfo]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", db+"/waiters", ""), &waiters)
	s.expectStatus(200, "POST", db+"/waiters/"+waiters.Items[1].FirstID+"/promote", "")

	failOver(t, leader, s)
	s.awaitWaiting(2)
	s.expectStatus(200, "POST", "/v1/release", "lease="+lease)
	s.awaitText(`"holder":"urgent"`, db+"/leases")
}

func TestOnePromotionTooManyDoesNotAdviseMaxWaiters(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=1&ttl=1h")
	w := s.open()
	for i := range 101 {
		w.send(`{"type":"acquire","ref":"%d","semaphore":"db","wait":"1h"}`, i)
	}
	s.awaitWaiting(101)
	var waiters api.List[api.WaiterInfo]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", db+"/waiters?count=101", ""), &waiters)
	for _, waiter := range waiters.Items[:100] {
		s.expectStatus(200, "POST", db+"/waiters/"+waiter.ID+"/promote", "")
	}

	refusal := s.expectStatus(429, "POST", db+"/waiters/"+waiters.Items[100].ID+"/promote", "")

	assert.Contains(t, refusal, "too_many_waiters", "100 requests are promoted already")
	assert.Lacks(t, refusal, "--max-waiters")
}
