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
	{"no_leader", 503, true, true, true},
	{"quorum_unavailable", 503, true, true, true},
	{"draining", 503, true, true, true},
	{"too_many_connections", 503, true, true, true},
	{"policy_unavailable", 503, true, false, false},
	{"machine_busy", 503, true, false, false},
	{"too_many_requests", 429, true, false, false},
	{"too_many_waiters", 429, false, false, false},
	{"nodes_full", 429, false, false, false},
	{"policy_failed", 500, false, false, false},
	{"internal", 500, false, false, false},
	{"denied_by_policy", 403, false, false, false},
	{"superseded", 409, false, false, false},
}

// refusingServer refuses so many acquires with a kind. It refuses later ones with no_permit, which shows that the client asked again.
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

func treatKindsAlike(t *testing.T, a *actor) {
	const always = 1 << 30
	call := func(url, wait string) *ask {
		a.connect(url, url, "")
		return a.request(url, "gpu", request{Wait: wait})
	}
	healthy := refusingServer(t, "", 0, 0)
	for _, want := range errorKinds {
		refuses := refusingServer(t, want.kind, want.status, always)
		patient, roaming, try := call(refusingServer(t, want.kind, want.status, 1), anHour), call(refuses+","+healthy, "0ms"), call(refuses, "0ms")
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
			t.Errorf("no outage: %+v", e)
		}
	}
}
