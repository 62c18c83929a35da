package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/permitd/permitd/openapi"
)

// waitsForTwo has a request wait for team/gpu, which is free, and db, which is not. It returns its connection and its id.
func waitsForTwo(t *testing.T, s *replica) (w *wire, id string) {
	t.Helper()
	s.answers(201, "PUT", "/v1/semaphores/team%2Fgpu", "limit=4", ops)
	s.answers(200, "POST", db+"/acquire", "ttl=1h&holder=backup", ops)
	w = s.open(ops)
	w.send(`{"type":"acquire","ref":"1","permits":{"team/gpu":3,"db":1},"wait":"10m","holder":"big-job","key":"k"}`)
	w.expect("waiting")
	var waiters list[waiterInfo]
	read(t, s.answers(200, "GET", db+"/waiters", "", ops), &waiters)
	return w, waiters.Items[0].ID
}

func TestRemovingAWaiterNeedsAllItsSemaphoresAndIsFinal(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	w, id := waitsForTwo(t, s)
	path := "/v1/semaphores/team%2Fgpu/leases/" + id + "/revoke"
	s.answers(403, "POST", path, "", team)
	s.answers(404, "DELETE", db+"/leases/"+id, "", ops)
	s.answers(404, "POST", "/v1/semaphores/other/leases/"+id+"/revoke", "", ops)
	contains(t, s.answers(200, "POST", path, "reason=too large", ops), `"fence":0`, `"holder":"big-job"`)
	if m := w.expect("refused"); m["kind"] != "lease_revoked" || m["reason"] != "too large" {
		t.Errorf("%v", m)
	}
	contains(t, s.answers(410, "POST", "/v1/acquire", `{"permits":{"team/gpu":3,"db":1},"wait":"10m","holder":"big-job","key":"k"}`, ops), "too large")
	contains(t, s.answers(200, "GET", db, "", ops), `"waiting":0`)
	contains(t, s.answers(200, "GET", "/v1/events?semaphore=db", "", ops), `"type":"waiter_revoked","by":"ops"`, id, `"reason":"too large"`)
}

func TestTheBlockingSemaphoreIsNamedOnlyToATokenForIt(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	_, id := waitsForTwo(t, s)
	const gpu = "/v1/semaphores/team%2Fgpu"
	for path, want := range map[string]string{gpu: `"blocked_at":"db"`, gpu + "/waiters": `"blocked_at":"db"`, "/v1/why?q=" + id: "db (1 of 1) is held by backup"} {
		contains(t, s.answers(200, "GET", path, "", ops), want)
		if narrow := s.answers(200, "GET", path, "", team); strings.Contains(narrow, `"db"`) || strings.Contains(narrow, "backup") {
			t.Errorf("%s: %s", path, narrow)
		}
	}
	w := s.open(team)
	w.send(`{"type":"watch","ref":"1","topic":"semaphore:team/gpu"}`)
	if state := fmt.Sprint(w.expect("state")); !strings.Contains(state, "big-job") || strings.Contains(state, "blocked_at") {
		t.Error(state)
	}
}

func TestWhyChecksItsRequestAndFitsItsSchema(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	waitsForTwo(t, s)
	s.answers(403, "GET", "/v1/why", "", ci)
	s.answers(400, "GET", "/v1/why?q=a%0Ab", "", ops)
	s.answers(400, "GET", "/v1/why?q="+strings.Repeat("a", 201), "", ops)
	doc, err := openapi3.NewLoader().LoadFromData(openapi.Document)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{"", "nobody"} {
		var v any
		read(t, s.answers(200, "GET", "/v1/why?q="+text, "", ops), &v)
		if err := doc.Components.Schemas["whyAnswer"].Value.VisitJSON(v); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestAPauseHasItsReasonInTheStatusAndTheEvents(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	const template = "/v1/templates/ci%2F*"
	s.answers(201, "PUT", template, "limit=1", ops)
	for i, path := range []string{db, "/v1/semaphores/ci%2Fone", template} {
		s.answers(400, "PATCH", path, "paused=false&pause_reason=repair", ops)
		s.answers(400, "PATCH", path, "paused=true&pause_reason=a%0Ab", ops)
		reason := fmt.Sprint("repair ", i)
		s.answers(200, "PATCH", path, "paused=true&pause_reason="+reason, ops)
		contains(t, s.answers(200, "PATCH", path, "limit=2", ops), `"pause":{"by":"ops"`, reason)
		contains(t, s.answers(200, "GET", "/v1/events", "", ops), "paused, reason for the pause: "+reason)
		if resumed := s.answers(200, "PATCH", path, "paused=false", ops); strings.Contains(resumed, reason) {
			t.Error(resumed)
		}
	}
}
