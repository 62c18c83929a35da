package conformance

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// errorKinds is the table of errors in the manual's page on client libraries.
var errorKinds = []struct {
	kind                         string
	status                       int
	retry, failOver, unavailable bool
}{
	{kind: "no_leader", status: 503, retry: true, failOver: true, unavailable: true},
	{kind: "quorum_unavailable", status: 503, retry: true, failOver: true, unavailable: true},
	{kind: "draining", status: 503, retry: true, failOver: true, unavailable: true},
	{kind: "too_many_connections", status: 503, retry: true, failOver: true, unavailable: true},
	{kind: "policy_unavailable", status: 503, retry: true},
	{kind: "machine_busy", status: 503, retry: true},
	{kind: "too_many_requests", status: 429, retry: true},
	{kind: "too_many_waiters", status: 429},
	{kind: "nodes_full", status: 429},
	{kind: "policy_failed", status: 500},
	{kind: "internal", status: 500},
	{kind: "denied_by_policy", status: 403},
	{kind: "superseded", status: 409},
}

// refusingServer refuses so many acquires with a kind. It refuses later ones with no_permit, which shows that the
// client asked again.
func refusingServer(t *testing.T, kind string, status int, times int64) (url string) {
	var acquires atomic.Int64
	return fakeServer(t, func(m message) message {
		switch {
		case m["type"] == "cancel":
			return message{"type": "cancelled"}
		case acquires.Add(1) <= times:
			return message{"type": "refused", "status": status, "kind": kind, "detail": "not now"}
		}
		return message{"type": "refused", "status": 423, "kind": "no_permit"}
	})
}

// Three calls meet each kind of refusal. One may wait, and shows whether the client retries. One has a second server,
// and shows whether the client fails over. The last shows whether the client reports an outage.
func treatKindsAlike(t *testing.T, a *actor) {
	const always = 1 << 30
	call := func(url, wait string) *ask {
		a.connect(url, url, "")
		return a.request(url, "gpu", request{Wait: wait})
	}
	healthy := refusingServer(t, "", 0, 0)
	for _, want := range errorKinds {
		refuses := refusingServer(t, want.kind, want.status, always)
		refusesOnce := refusingServer(t, want.kind, want.status, 1)
		patient := call(refusesOnce, anHour)
		roaming := call(refuses+","+healthy, "0ms")
		try := call(refuses, "0ms")

		got := want
		got.retry = patient.expect("failed").Kind == "no_permit"
		got.failOver = roaming.expect("failed").Kind == "no_permit"
		got.unavailable = try.expect("failed").Unavailable
		if got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}

	proxy := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) })
	for _, url := range []string{proxy, deadURL(t)} {
		call(url+","+healthy, "0ms").failsAs("no_permit")
		if e := call(url, "0ms").expect("failed"); !e.Unavailable {
			t.Errorf("got %+v, want an outage", e)
		}
	}
}

// The cause is one that no library knows, as from a newer server.
func keepWaitingAtTimeout(t *testing.T, a *actor) {
	const hourMS = 3_600_000
	server := startDialogue(t, a)
	unknown := a.request("anna", "gpu", request{}) // This call also connects, so that the timeouts need not cover that.
	server.refuseNext("acquire", http.StatusConflict, "new_kind")
	unknown.failsAs("new_kind")

	var waiters []*ask
	for _, estimate := range []string{"expected_ms", "resting_ms", "revoking_ms"} {
		waiters = append(waiters, a.request("anna", "gpu", request{Timeout: "3000ms"}))
		acquire := server.expect("acquire")
		server.send(message{"type": "waiting", "ref": acquire["ref"], "ahead": 9, "ahead_total": 9, "cause": "permits"})
		server.send(message{
			"type": "waiting", "ref": acquire["ref"], "ahead": 2, "ahead_total": 5, "place": "third", estimate: hourMS,
			"cause": "new_cause", "budget": "tokens", "share": "acme", "share_max": 4, "most_ms": 2 * hourMS,
			"detail": "the budget is empty",
		})
	}

	want := map[string]string{
		"status": "423", "semaphore": "gpu", "ahead": "2", "ahead_total": "5", "place": "third",
		"cause": "new_cause", "budget": "tokens", "share": "acme", "share_max": "4", "most_ms": "7200000",
	}
	for _, waiter := range waiters {
		e := waiter.failsAs("no_permit")
		for name, value := range want {
			if got := e.field(name); got != value {
				t.Errorf("got the %s %q, want %q", name, got, value)
			}
		}
		retryAfter, _ := time.ParseDuration(e.field("retry_after_ms") + "ms")
		if retryAfter >= time.Hour || retryAfter < time.Hour-waitTimeout {
			t.Errorf("got a retry after %v, want an hour less the time since the message", retryAfter)
		}
		if !strings.Contains(e.Detail, "the budget is empty") {
			t.Errorf("got %q, want the server's detail in it", e.Detail)
		}
		cancel := server.expect("cancel")
		server.send(message{"type": "cancelled", "ref": cancel["ref"]})
	}
}
