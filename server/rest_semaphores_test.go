package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func TestChangesAreTold(t *testing.T) {
	t.Parallel()
	before := engine.Definition{Limit: 5, TTL: 30 * time.Second, Shadow: engine.Binding{Name: "gold"}}
	after := engine.Definition{Limit: 1, TTL: time.Minute, Policy: engine.Binding{Name: "gold"}, Description: "long", Paused: true}
	if got, want := describeChanges(&before, &after), "description none → long, limit 5 → 1, paused, policy.name none → gold, shadow.name gold → none, ttl 30s → 1m"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := describeChanges(&after, &after); got != "" {
		t.Errorf("got %q, want no changes between equal definitions", got)
	}
	s := serve(t)
	s.expectStatus(201, "PUT", "/v1/semaphores/db", "limit=5")
	s.expectStatus(200, "PUT", "/v1/semaphores/db", "limit=1")
	s.expectStatus(200, "PATCH", "/v1/semaphores/db", "paused=true")
	text := s.expectStatus(200, "GET", "/v1/events?semaphore=db", "")
	assertContains(t, text, `"reason":"limit 5 → 1"`, `"reason":"paused"`)
}

func TestADefinitionAsReadCanBePutBack(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db,
		`{"limit":3,"ttl":"90s","ttl_max":"1h30m","min_hold":"250ms","hold_max":"12h","description":"x"}`)
	var before struct{ Definition definition }
	text := s.expectStatus(200, "GET", db, "")
	mustUnmarshal(t, text, &before)
	again := s.expectStatus(200, "PUT", db, string(encode(before.Definition)))
	assertContains(t, again, `"rev":1,`,
		`"ttl":"1m30s","ttl_max":"1h30m","max_waiters":100000,"min_hold":"250ms","hold_max":"12h"`)
}

func TestAPatchChangesWhatItNames(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(404, "PATCH", db, "limit=1")
	s.expectStatus(201, "PUT", db, `{"limit":3,"ttl":"1m","max_waiters":7,"description":"x"}`)
	for _, test := range []struct{ patch, says string }{
		{`{"limit":20}`, `"limit":20,"ttl":"1m"`},
		{`{"limit":"+5"}`, `"limit":25,`},
		{"limit=-5", `"limit":20,`},
		{"limit=+1", `"limit":21,`}, // a form has a space for the plus
		{`{"paused":true,"ttl":null}`, `"limit":21,"ttl":"30s","ttl_max":"1h","max_waiters":7,"min_hold":"0s","hold_max":"0s","expires_in":"0s","share_by":"","share_max":0,"paused":true`},
		{"paused=false&description=", `"paused":false,"description":""`},
	} {
		if text := s.expectStatus(200, "PATCH", db, test.patch); !strings.Contains(text, test.says) {
			t.Errorf("%s: got %s, want %s in it", test.patch, text, test.says)
		}
	}
	for _, patch := range []string{`{"limit":0}`, `{"limit":"-21"}`, `{"limit":"5"}`, `{"limit":1.5}`, `{"limits":5}`, `{"ttl":0}`, `{"ttl_max":"0s"}`, `{"paused":"yes"}`} {
		s.expectStatus(400, "PATCH", db, patch)
	}
	for _, patch := range []string{`{"limit":1000001}`, `{"ttl":"2h"}`, `{"ttl_max":"1000h"}`} {
		if p := problemIn(t, s.expectStatus(422, "PATCH", db, patch)); p.Kind != kindInvalidDefinition || p.Field == "" {
			t.Errorf("%s: got %s for the field %q, want %s with a field", patch, p.Kind, p.Field, kindInvalidDefinition)
		}
	}
}

func TestDeclaringANameEndsNoPauseUnseen(t *testing.T) {
	t.Parallel()
	s := serveTeam(t)
	s.expectStatus(201, "PUT", "/v1/templates/*", "limit=1", ops)
	s.expectStatus(200, "POST", pathOfName("a/used")+"/acquire", "", narrow)
	s.expectStatus(200, "PATCH", "/v1/templates/*", "paused=true", ops)
	for _, c := range []struct {
		path, body, warning string
		paused              bool
	}{
		{pathOfName("a/new"), "limit=5", "a/new stays paused", true},
		{pathOfName("a/used"), "limit=5", "a/used stays paused", true},
		{pathOfName("a/new"), "limit=6", "a/new is no longer paused", false},
		{pathOfName("a/meant"), "limit=5&paused=false", "", false},
		{"/v1/templates/z%2F*", "limit=5", "the names that z/* takes from the template * are no longer paused", false},
	} {
		var got template
		mustUnmarshal(t, s.doRequest("PUT", c.path, c.body, narrow).Body.String(), &got)
		if got.Rev == 0 || got.Definition.Paused != c.paused {
			t.Errorf("%s %s: got the rev %d and paused %v, want a rev and %v",
				c.path, c.body, got.Rev, got.Definition.Paused, c.paused)
		}
		warning := strings.Join(got.Warnings, "")
		if !strings.HasPrefix(warning, c.warning) || c.warning == "" && warning != "" {
			t.Errorf("%s %s: got the warning %q, want %q", c.path, c.body, warning, c.warning)
		}
	}
}

func TestAPauseHasItsReasonInTheStatusAndTheEvents(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	const template = "/v1/templates/ci%2F*"
	s.expectStatus(201, "PUT", template, "limit=1", ops)
	for i, path := range []string{db, "/v1/semaphores/ci%2Fone", template} {
		s.expectStatus(400, "PATCH", path, "paused=false&pause_reason=repair", ops)
		s.expectStatus(400, "PATCH", path, "paused=true&pause_reason=a%0Ab", ops)
		reason := fmt.Sprint("repair ", i)
		s.expectStatus(200, "PATCH", path, "paused=true&pause_reason="+reason, ops)
		assertContains(t, s.expectStatus(200, "PATCH", path, "limit=2", ops), `"pause":{"by":"ops"`, reason)
		assertContains(t, s.expectStatus(200, "GET", "/v1/events", "", ops), "paused, reason for the pause: "+reason)
		assertLacks(t, s.expectStatus(200, "PATCH", path, "paused=false", ops), reason)
	}
}
