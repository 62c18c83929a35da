package conformance

import (
	"net/http"
	"sync/atomic"
	"testing"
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
