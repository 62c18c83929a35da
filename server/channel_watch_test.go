package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// awaitState reads states until done accepts one, and returns it.
func (w *wsClient) awaitState(what string, done func(message) bool) message {
	w.t.Helper()
	return testenv.Await(w.t, what, func() (message, bool) {
		m := w.expect("state")
		return m, done(m)
	})
}

func TestWatchingTellsWhatThereIsAndThenWhatChanges(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, "limit=2")
	s.expectStatus(201, "PUT", "/v1/semaphores/idle", "limit=2")
	w := s.open()
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	full := w.expect("state")
	hasFields(t, full, message{"full": true, "ref": "w"})
	assertEqual(t, "semaphores in the first state", len(full["semaphores"].([]any)), 2)

	s.mustAcquire("db", "")
	change := w.expect("state")
	hasFields(t, change, message{"full": false})
	changed := change["semaphores"].([]any)
	if len(changed) != 1 {
		t.Fatalf("got %v, want only the semaphore that changed", change)
	}
	hasFields(t, changed[0].(message)["status"].(message), message{"in_use": 1.0})

	s.expectStatus(204, "DELETE", "/v1/semaphores/idle", "")
	if m := w.awaitState("one is gone", func(m message) bool { return m["gone"] != nil }); fmt.Sprint(m["gone"]) != "[idle]" {
		t.Errorf("got %v as gone, want [idle]", m["gone"])
	}
	w.send(`{"type":"unwatch","ref":"u","topic":"semaphores"}`)
	w.expect("unwatched")
}

// The readings of a large topic are seconds apart.
func TestTimeAloneChangesNoWatchedSemaphore(t *testing.T) {
	now := time.Now()
	read := func(after time.Duration, nextEndMS int64) *topicItem {
		var v semaphore
		v.Status.NextEndMS = nextEndMS
		return semaphoreItem(v, now.Add(after))
	}
	if read(5*time.Second, 0).differs(read(0, 0)) {
		t.Error("an idle semaphore has changed")
	}
	if read(5*time.Second, 25_000).differs(read(0, 30_000)) {
		t.Error("a semaphore has changed whose lease only got older")
	}
	if !read(5*time.Second, 30_000).differs(read(0, 30_000)) {
		t.Error("a renewal is no change")
	}
}

func TestWatchingASemaphoreTellsWhoHoldsAndWhoWaits(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := awaitLeader(t, serveReplicas(t, 2))
	for _, s := range []*replica{leader, others[0]} {
		held := s.mustAcquire("db", "limit=1&holder=anna")
		w := s.open()
		w.send(`{"type":"watch","ref":"w","topic":"semaphore:db"}`)
		if m := w.expect("state"); m["leases"].([]any)[0].(message)["holder"] != "anna" || len(m["semaphores"].([]any)) != 1 {
			t.Errorf("got %v, want one semaphore, and anna's lease first", m)
		}
		go s.doRequest("POST", db+"/acquire", "wait=1m&holder=bert&ttl=1s")
		m := w.awaitState("it has waiters", func(m message) bool { return m["waiters"] != nil })
		hasFields(t, m["waiters"].([]any)[0].(message), message{"holder": "bert", "ahead": 0.0})
		s.expectStatus(200, "POST", "/v1/release", "lease="+held)
		s.awaitFree()
	}
}

func TestNodesAndEventsAreWatchedByThoseWhoMay(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	w := s.open(ops)
	w.send(`{"type":"watch","ref":"n","topic":"nodes"}`)
	if m := w.expect("state"); m["nodes"].(message)["quorum"] != 1.0 {
		t.Errorf("got %v, want nodes with the quorum 1", m)
	}
	w.send(`{"type":"watch","ref":"e","topic":"events"}`)
	w.expect("state")
	s.expectStatus(200, "PATCH", db, "limit=7", ops)
	m := w.awaitState("an event comes", func(m message) bool { return m["topic"] == "events" })
	if m["events"].([]any)[0].(message)["type"] != "semaphore_changed" {
		t.Errorf("got %v, want semaphore_changed as the first event", m)
	}
	other := s.open(ci)
	other.send(`{"type":"watch","ref":"w","topic":"nodes"}`)
	hasFields(t, other.expect("refused"), message{"kind": "forbidden"})
}

func TestATokenHearsNothingOfSemaphoresThatItIsNotFor(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	s.expectStatus(201, "PUT", "/v1/semaphores/secret", "limit=1", ops)
	page := s.expectStatus(200, "POST", "/v1/tokens", "semaphores=db&scopes=read", ops, "Accept: text/plain")
	w := s.open("Authorization: Bearer " + page)
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	w.expect("state")
	operator := s.open(ops)
	operator.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	operator.expect("state")
	s.expectStatus(204, "DELETE", "/v1/semaphores/secret", "", ops)
	operator.awaitState("the deletion is published", func(m message) bool { return m["gone"] != nil })
	s.expectStatus(200, "PATCH", db, "limit=7", ops)
	if m := w.expect("state"); m["gone"] != nil || len(m["semaphores"].([]any)) != 1 {
		t.Errorf("got %v, want one semaphore, and none that is gone", m)
	}
	s.expectStatus(201, "PUT", "/v1/semaphores/secret", "limit=1", ops)
	both := `{"permits":{"db":1,"secret":1},"wait":"1m"}`
	s.expectStatus(200, "POST", "/v1/acquire", both, ops)
	go s.doRequest("POST", "/v1/acquire", both, ops)
	for _, path := range []string{db + "/leases", db + "/waiters"} {
		testenv.AwaitText(t, `"db"`, func() string {
			text := s.expectStatus(200, "GET", path, "", "Authorization: Bearer "+page)
			if strings.Contains(text, "secret") {
				t.Errorf(`%s: got %s, want no "secret" in it`, path, text)
			}
			return text
		})
	}
	s.expectStatus(204, "DELETE", "/v1/semaphores/secret?break=true", "", ops)
}
