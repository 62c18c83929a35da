package tests

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/servertest"
)

// These tests cover the fields, routes and metrics that the server keeps for clients of release 0.1.
// deploy/tests/compat compares all responses with those of the released binary.

// The rows run in order on one server, and build on each other.
func TestDeprecatedRequestsAreServedOrClearlyRefused(t *testing.T) {
	t.Parallel()
	s := servertest.ServePolicies(t)
	s.ExpectStatus(201, "PUT", "/v1/policies/gold", servertest.Gold(t))
	const issuedByOldRelease = "00000036hsrsw0000006d3khpr000000h9ach8xhq3bze000001kbycjwzm5a3nwptenhv2sk4vd3kscy3c7vv9te2d4p"
	for _, c := range []struct {
		status                   int
		method, path, body, want string
	}{
		// The field create declares a semaphore within an acquire.
		{400, "POST", db + "/acquire", "create=0", `"field":"create"`},
		{400, "POST", db + "/acquire", "create=1&limit=1", "not both"},
		{400, "POST", db + "/acquire", `{"create":{}}`, "create.limit is missing"},
		{400, "POST", db + "/acquire", `{"create":{"limit":1,"paused":true}}`, `"field":"create.paused"`},
		{400, "POST", db + "/acquire", `{"create":{"limit":1,"ttl":"2h","ttl_max":"1h"}}`, `"field":"create.ttl"`},
		{
			200, "POST", db + "/acquire", "create=9&permits=2&ttl=1h",
			`"semaphore":"db","requested":2,"weight":2,"slots":"0-1"`,
		},
		{409, "POST", db + "/hold", "create=8", "definition_conflict"},
		// A ticket is the old form of a place in the queue.
		{422, "POST", db + "/acquire", "ticket=t00", "bad_ticket"},
		{422, "POST", db + "/acquire", "ticket=t", "bad_ticket"},
		{200, "POST", db + "/acquire", "ticket=" + issuedByOldRelease, `"slots":"2"`},
		// Leases can be filtered by principal.
		{200, "GET", "/v1/leases?principal=anonymous", "", `"state":"held"`},
		{200, "GET", "/v1/leases?principal=other", "", `"items":[]`},
		// A policy can be a bare name, and its mode moves it between policy and shadow.
		{400, "PATCH", db, `{"policy":{"mode":"enforce"}}`, "policy.name is missing"},
		{400, "PATCH", db, `{"policy":{"name":"gold","mode":"loud"}}`, "enforce or shadow"},
		{400, "PATCH", db, "policy=", "the name of a policy"},
		{200, "PATCH", db, `{"policy":"gold"}`, `"policy":{"name":"gold"}`},
		{
			200, "PATCH", db, `{"policy":{"mode":"shadow","config":"x"}}`,
			`"paused":false,"shadow":{"name":"gold","config":"x"}`,
		},
		{200, "PATCH", db, `{"policy":{"mode":"enforce"}}`, `"policy":{"name":"gold","config":"x"},"description"`},
		{200, "PATCH", db, `{"policy":{"timeout":"500ms"}}`, `"timeout":"500ms"`},
		// Responses, events and metrics keep their old fields, such as a policy's generation.
		{422, "POST", db + "/acquire", "permits=5", `"requested":5,"weight":10,"limit":9`},
		{200, "POST", db + "/acquire", "", `"policy":{"name":"gold","generation":1}`},
		{409, "DELETE", "/v1/policies/gold", "", `"used_by":["db"]`},
		{200, "GET", "/v1/events", "", `"generation":1`},
		{200, "GET", "/metrics", "", `permitd_policy_generation{policy="gold"} 1`},
		{200, "GET", "/metrics", "", `permitd_policy_evaluate_seconds_count{outcome="allow",policy="gold"} 2`},
		{200, "GET", "/metrics", "", `permitd_policy_instances{policy="gold",state="busy"} 0`},
		{200, "GET", "/metrics", "", `permitd_semaphore_last_grant_timestamp_seconds{semaphore="db"} `},
		{200, "GET", "/metrics", "", "permitd_cold_starts_total 1"},
		// Other old settings and routes are still known.
		{422, "PATCH", db, "priority_step=25h", "priority_step"},
		{200, "POST", "/v1/nodes/recover", "without=0&dry_run=true", `"gives_up":["what only memory knew`},
		{409, "POST", "/v1/nodes/0/readmit", "", "not_needed"},
		{200, "GET", "/problems", "", "no_permit\tLocked\t"},
		{200, "GET", "/swagger.json", "", `"swagger": "2.0"`},
	} {
		if got := s.ExpectStatus(c.status, c.method, c.path, c.body); !strings.Contains(got, c.want) {
			t.Errorf("%s %s %s: got %.500s, want %s in it", c.method, c.path, c.body, got, c.want)
		}
	}
}

func TestMessagesAndEventsHaveTheirDeprecatedFields(t *testing.T) {
	t.Parallel()
	s := servertest.ServePolicies(t)
	tooHeavy := &engine.Error{Kind: semaphore.ErrWeight.Kind, Limit: 9}
	refused, _ := json.Marshal(new(api.Presenter).RefusalOf("1", tooHeavy))
	text := string(refused)
	if !strings.HasPrefix(text, `{"type":"refused","ref":"1"`) || !strings.Contains(text, `"limit":9`) {
		t.Errorf("got %s, want the type refused and the ref 1 first, and then the limit 9", text)
	}

	s.ExpectStatus(201, "PUT", "/v1/policies/gold", servertest.Gold(t))
	s.ExpectStatus(201, "PUT", db, `{"limit":9,"policy":{"name":"gold","timeout":"500ms"}}`)
	var held api.Grant
	assert.MustUnmarshal(t, s.ExpectStatus(200, "POST", db+"/acquire", ""), &held)
	s.ExpectStatus(200, "DELETE", db+"/leases/"+held.ID, "")
	events := s.ExpectStatus(200, "GET", "/v1/events", "")
	if !regexp.MustCompile(`"lease_broken"[^}]*"generation":1`).MatchString(events) {
		t.Errorf("got %s, want an event lease_broken with the generation 1", events)
	}
}

// A request times out, and gets a ticket. It comes back behind a later request, and must still be granted first.
func TestATicketFromTheHeaderKeepsThePlaceInLine(t *testing.T) {
	t.Parallel()
	s := servertest.Serve(t)
	held := s.MustAcquire("db", "create=1&ttl=1h")
	header := s.DoRequest("POST", db+"/acquire", "wait=10ms", "Accept: text/plain").Header().Get("Permitd-Ticket")
	ticket := regexp.MustCompile(`^[0-9a-z]*`).FindString(header) // The README of release 0.1 cut the ticket out so.
	granted := make(chan string)
	for i, form := range []string{"holder=later", "holder=first&ticket=" + ticket} {
		go func() { granted <- s.ExpectStatus(200, "POST", db+"/acquire", "wait=5m&ttl=1h&"+form) }()
		s.AwaitWaiting(i + 1)
	}

	for _, want := range []string{"first", "later"} {
		s.ExpectStatus(200, "POST", db+"/release", "lease="+held)
		var l api.Grant
		assert.MustUnmarshal(t, testenv.Receive(t, want+" is granted", granted), &l)
		held = l.Lease
		if l.Holder != want {
			t.Errorf("%s was granted, want %s", l.Holder, want)
		}
	}
}
