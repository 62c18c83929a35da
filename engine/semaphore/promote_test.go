package semaphore

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// promoteAndHear promotes a waiter, and returns what it is told.
func (w *scripted) promoteAndHear(t *testing.T, id string) Waiting {
	t.Helper()
	if _, _, err := w.Promote(w.now, "", id); err != nil {
		t.Fatal(err)
	}
	for _, e := range takeAudited(t, w.State, w.records) {
		if e.ID == id && e.Waiting != nil {
			return *e.Waiting
		}
	}
	t.Fatalf("%s was told no position", id)
	return Waiting{}
}

func TestAPromotionOutOfTurnDoesNotDelayANewTenant(t *testing.T) {
	t.Parallel()
	w := newScripted()
	w.do(t, "put api share_by=tenant rate=10/1s burst=1000", "drain: consume api tenant=x cost=1000",
		"big1: consume api tenant=big cost=900 wait=1h", "big2: consume api tenant=big cost=10 wait=1h")
	for i := range 30 {
		w.do(t, fmt.Sprintf("s%d: consume api tenant=small cost=10 wait=1h", i))
	}
	// The tenant big is now 90 s ahead of the tenant small.
	if got := w.do(t, "after 95s", "promote big2", "after 1s"); !strings.Contains(got, "big2 < consumed") {
		t.Fatalf("got\n%s\nwant big2 granted", got)
	}
	if got := w.do(t, "new: consume api tenant=new cost=10 wait=1h", "after 2s"); !strings.Contains(got, "new < consumed") {
		t.Errorf("got\n%s\nwant the new tenant served within 2 s", got)
	}
}

func TestAPromotedRequestIsToldThatItIsFirstAmongTenants(t *testing.T) {
	t.Parallel()
	usualHolds := []string{"put api limit=1 share_by=tenant"}
	for i := range holdsFirst {
		usualHolds = append(usualHolds, fmt.Sprintf("h%d: acquire api", i), "after 10s", fmt.Sprintf("release h%d", i))
	}
	for short, scene := range map[string][]string{
		"tokens":  {"put api share_by=tenant rate=10/1s burst=100", "drain: consume api cost=100"},
		"permits": append(usualHolds, "h: acquire api"),
	} {
		w := newScripted()
		w.do(t, scene...)
		arrival := w.now
		for i := range 40 {
			w.do(t, fmt.Sprintf("w%d: acquire api tenant=t%d cost=100 wait=1h", i, i%20))
		}
		w.do(t, "after 1s")
		got := w.promoteAndHear(t, "w39")
		if got.Ahead != 0 || *got.AheadTotal != 0 || got.Estimate.Expected != 9*time.Second || got.Arrival != arrival {
			t.Errorf("short of %s: got %+v with %d ahead in all, want nobody ahead, 9 s and the arrival %v",
				short, got, *got.AheadTotal, arrival)
		}
	}
}

func TestPromotionsAreLimited(t *testing.T) {
	t.Parallel()
	w := newScripted()
	w.do(t, "put db limit=1", "h: acquire db", "last: acquire db wait=1h")
	for i := range promotionsMax {
		w.do(t, fmt.Sprintf("w%d: acquire db wait=1h", i), fmt.Sprintf("promote w%d", i))
	}
	if _, _, err := w.Promote(w.now, "db", "last"); !errors.Is(err, ErrTooManyWaiters) {
		t.Errorf("one promotion too many: got %v, want too_many_waiters", err)
	}
	const want = "w0 < granted"
	if got := w.do(t, "promote w0", "release h"); !strings.Contains(got, want) {
		t.Errorf("promoting one of them again: got\n%s\nwant %q", got, want)
	}
}
