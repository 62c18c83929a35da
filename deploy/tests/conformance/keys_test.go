package conformance

// This file has the scenarios about two calls with the same key, which only one of them may use at a time.

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// keyedJob has a limit of 2, so that only its key keeps a second worker out.
var keyedJob = request{Limit: 2, Key: "job-1", TTL: anHour}

// awaitKey starts a call of keyedJob, and returns once that has been refused and is retrying.
func (a *actor) awaitKey(from string) *ask {
	a.t.Helper()
	k := a.request(from, "gpu", keyedJob)
	if e := k.expect("unreachable"); !strings.Contains(e.Detail, "is in use") {
		a.t.Fatalf("got %+v, want to wait for the key", e)
	}
	return k
}

func waitForHolderOfKey(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", s.url, "")
	first := a.request("anna", "gpu", keyedJob)
	first.expect("granted")

	second := a.awaitKey("ben")
	for _, wait := range []string{"0ms", "1000ms"} {
		impatient := keyedJob
		impatient.Wait = wait
		if e := a.request("anna", "gpu", impatient).failsAs("key_in_use"); e.Unavailable {
			t.Errorf("with the wait %s: got an outage, want a refusal", wait)
		}
	}
	a.order(order{Do: "finish", As: first.as})
	first.expect("released")

	second.failsAs("lease_released")
}

// A queue delivers one message four times. The first two jobs throw, and their clean-up releases the lease. The third
// succeeds, so only the fourth worker may acknowledge the message without running it.
func repeatUnmarkedWork(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	for _, end := range []string{"release_plainly", "release_plainly", "finish"} {
		delivery := a.request("anna", "gpu", keyedJob)
		delivery.expect("granted")
		a.order(order{Do: end, As: delivery.as})
		delivery.expect("released")
	}

	a.request("anna", "gpu", keyedJob).failsAs("lease_released")

	testenv.Await(t, "the client has warned once", func() (string, bool) {
		return a.logged(), strings.Count(a.logged(), "was released without a mark") == 1
	})
}

// The first worker fails, and the client of the second is closed while it works. The third finishes.
func repeatUnfinishedWork(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", s.url, "")
	first := a.request("anna", "gpu", keyedJob)
	failed := first.expect("granted")
	second := a.awaitKey("ben")

	a.order(order{Do: "fail", As: first.as})
	first.expect("released")
	if e := second.expect("granted"); e.Fence <= failed.Fence {
		t.Errorf("got the fence %d, want more than the failed worker's %d", e.Fence, failed.Fence)
	}
	a.close("ben")

	third := a.request("anna", "gpu", keyedJob)
	third.expect("granted")
	third.release()
}

// To the server, the first worker looks as if it had crashed.
func takeOverAfterDisconnect(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	a.connect("anna", l.url, "")
	a.connect("ben", s.url, "")
	first := a.request("anna", "gpu", keyedJob)
	crashed := first.expect("granted")
	l.cut()
	testenv.Await(t, "the server has noticed the disconnect", func() ([]client.LeaseInfo, bool) {
		var leases []client.LeaseInfo
		for lease, err := range s.Leases(t.Context(), client.LeaseFilter{}) {
			leases = append(leases, must(lease, err))
		}
		return leases, len(leases) == 1 && !leases[0].Kept
	})

	restarted := keyedJob
	restarted.Wait = "0ms"
	e := a.request("ben", "gpu", restarted).expect("granted")

	if e.ID != crashed.ID || e.Fence <= crashed.Fence {
		t.Errorf("got %s with the fence %d, want %s with more than %d", e.ID, e.Fence, crashed.ID, crashed.Fence)
	}
	l.restore()
	first.isLostAs("moved")
}

func takeOverOnRequest(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", s.url, "")
	first := a.request("anna", "gpu", keyedJob)
	first.expect("granted")

	urgent := keyedJob
	urgent.TakeOver = true
	a.request("ben", "gpu", urgent).expect("granted")

	first.isLostAs("moved")
	urgent.Key = ""
	if e := a.request("ben", "gpu", urgent).expect("failed"); !strings.Contains(e.Detail, "only an acquire with") {
		t.Errorf("without a key: got %+v, want the option refused", e)
	}
}

// The retry does not wait, so it would fail if the first call still had the key.
func retryWithSameKey(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	blocker := a.request("anna", "gpu", request{Limit: 1, TTL: anHour})
	blocker.expect("granted")
	a.request("anna", "gpu", request{Key: "job-1", Wait: "100ms"}).failsAs("no_permit")
	a.request("anna", "gpu", request{Key: "job-1", Timeout: "100ms"}).expect("failed")
	blocker.release()

	a.request("anna", "gpu", request{Key: "job-1", Wait: "0ms"}).expect("granted")
}
