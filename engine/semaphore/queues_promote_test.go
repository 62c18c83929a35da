package semaphore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/holdtime"
)

// An operator promotes a waiter to put it before all others. A poller is a client that waits in several short calls
// with one key. w.do runs calls on a State, in the script language of script_test.go, and returns what they print.
// w.grantedBy returns the IDs of the requests that they grant instead.

// promoteAndHear promotes a waiter, and returns what it is told.
func (w *scriptRunner) promoteAndHear(t *testing.T, id string) Waiting {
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

// While tokens are scarce, the tenant that has used the fewest is next, and a new tenant starts level with the one that
// was served last. If a promoted grant counted for that, the new tenant would wait behind the whole backlog of small.
func TestAPromotionOutOfTurnDoesNotDelayANewTenant(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put api share_by=tenant rate=10/1s burst=1000", "drain: consume api tenant=x cost=1000",
		"big1: consume api tenant=big cost=900 wait=1h", "big2: consume api tenant=big cost=10 wait=1h")
	for i := range 30 {
		w.do(t, fmt.Sprintf("s%d: consume api tenant=small cost=10 wait=1h", i))
	}
	// big1 takes 90 s of the refill, so without its promotion big2 would come after all requests of small.
	if got := w.do(t, "after 95s", "promote big2", "after 1s"); !strings.Contains(got, "big2 < consumed") {
		t.Fatalf("got\n%s\nwant big2 granted", got)
	}
	const newcomer = "new: consume api tenant=new cost=10 wait=1h"
	if got := w.do(t, newcomer, "after 2s"); !strings.Contains(got, "new < consumed") {
		t.Errorf("got\n%s\nwant the new tenant served within 2 s", got)
	}
}

// In both cases a grant is possible every 10 s. After 1 s the last of 40 waiters is promoted, so it should expect 9 s.
func TestAPromotedRequestIsToldThatItIsFirstAmongTenants(t *testing.T) {
	t.Parallel()
	usualHolds := []string{"put api limit=1 share_by=tenant"}
	for i := range holdtime.SamplesMin {
		usualHolds = append(usualHolds, fmt.Sprintf("h%d: acquire api", i), "after 10s", fmt.Sprintf("release h%d", i))
	}
	for short, scene := range map[string][]string{
		"tokens":  {"put api share_by=tenant rate=10/1s burst=100", "drain: consume api cost=100"},
		"permits": append(usualHolds, "h: acquire api"),
	} {
		w := newScriptRunner()
		w.do(t, scene...)
		arrival := w.now
		for i := range 40 {
			w.do(t, fmt.Sprintf("w%d: acquire api tenant=t%d cost=100 wait=1h", i, i%20))
		}
		w.do(t, "after 1s")
		got := w.promoteAndHear(t, "w39")
		if got.Ahead != 0 || got.AheadTotal != 0 || got.Estimate.Expected != 9*time.Second || got.Arrival != arrival {
			t.Errorf("short of %s: got %+v with %d ahead in all, want nobody ahead, 9 s and the arrival %v",
				short, got, got.AheadTotal, arrival)
		}
	}
}

func TestPromotionsAreLimited(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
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

func TestPromotingAWaiterAgainReplacesItsPromotion(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put db limit=1", "h: acquire db", "again: acquire db wait=1h", "other: acquire db wait=1h")
	for range promotionsMax {
		w.do(t, "promote again")
	}

	_, _, err := w.Promote(w.now, "db", "other")
	if err != nil {
		t.Errorf("promoting a second waiter: got %v, want room for it", err)
	}
}

// The call p1 of a promoted poller times out after 1 s. Each case is named for what holds the poller back. That
// obstacle ends before the next call p2, and the older waiter b must not be served meanwhile.
func TestNobodyPassesAPromotedPollerWhoseWaitEndsBetweenTwoCalls(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		before  []string
		request string
		between []string
	}{
		"a rate, and one permit": {
			before:  []string{"put db limit=1 rate=1/5s", "h: acquire db", "b: acquire db cost=0 wait=1h"},
			request: "db", between: []string{"release h", "after 10s"},
		},
		"a rate whose burst pays for only one": {
			before:  []string{"put db limit=9 rate=1/5s", "h: acquire db", "b: acquire db wait=1h"},
			request: "db", between: []string{"after 10s"},
		},
		"a backoff": {
			before: []string{
				"put db limit=1 rate=99/1s", "h: acquire db", "b: acquire db wait=1h", "release h backoff=5s",
			},
			request: "db", between: []string{"after 10s"},
		},
		"a quota whose day ends": {
			before: []string{
				"clock 2026-03-01T23:59:55Z", "put db limit=1 quota=5/day",
				"h: consume db cost=5", "b: acquire db wait=1h",
			},
			request: "db", between: []string{"after 10s"},
		},
		"a quota that is topped up": {
			before:  []string{"put db limit=1 quota=5/day", "h: consume db cost=5", "b: acquire db wait=1h"},
			request: "db", between: []string{"topup db budget=quota amount=5"},
		},
		"a quota that is refunded": {
			before:  []string{"put db limit=1 quota=5/day", "h: acquire db cost=5", "b: acquire db wait=1h"},
			request: "db", between: []string{"release h used=0"},
		},
		"its tenant's rate, against other tenants": {
			before: []string{
				"put db limit=1 share_by=tenant share_rate=1/5s", "h: acquire db tenant=acme",
				"b: acquire db tenant=beta wait=1h",
			},
			request: "db tenant=acme", between: []string{"after 10s", "release h"},
		},
		"its tenant's rate, against that tenant": {
			before: []string{
				"put db limit=9 share_by=tenant share_rate=1/5s", "h: acquire db tenant=acme",
				"b: acquire db tenant=acme wait=1h",
			},
			request: "db tenant=acme", between: []string{"after 10s"},
		},
		"its tenant's quota, which is refilled": {
			before: []string{
				"put db limit=1 share_by=tenant share_quota=1/day", "h: acquire db tenant=acme",
				"b: acquire db tenant=beta wait=1h",
			},
			request: "db tenant=acme", between: []string{"refill db tenant=acme", "release h"},
		},
		"its tenant's cap": {
			before: []string{
				"put db limit=1 share_by=tenant share_max=1", "h: acquire db tenant=acme",
				"b: acquire db tenant=beta wait=1h",
			},
			request: "db tenant=acme", between: []string{"release h"},
		},
		"the pause of its second semaphore": {
			before:  []string{"put db limit=1", "put gpu limit=1 paused", "b: acquire gpu wait=1h"},
			request: "db gpu", between: []string{"put gpu limit=1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			poll := "acquire " + test.request + " key=p wait=1s"
			w.do(t, test.before...)
			w.do(t, "p1: "+poll, "promote p1", "after 1s")

			between := w.grantedBy(t, test.between...)
			next := w.grantedBy(t, "p2: "+poll)

			if len(between) > 0 {
				t.Errorf("between the calls: got the grants %v, want none", between)
			}
			if want := []string{"p2"}; !slices.Equal(next, want) {
				t.Errorf("at the next call: got the grants %v, want %v", next, want)
			}
		})
	}
}

func TestAPromotedPollerReservesNoPermitWhileItsQuotaIsHoursAway(t *testing.T) {
	t.Parallel()
	for name, definition := range map[string]string{
		"a common quota":     "put db limit=1 share_by=tenant quota=1/day",
		"its tenant's quota": "put db limit=1 share_by=tenant share_quota=1/day",
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, definition, "h: acquire db tenant=acme", "b: acquire db tenant=beta cost=0 wait=1h",
				"p1: acquire db tenant=acme key=p wait=1s", "promote p1", "after 1s")

			got := w.grantedBy(t, "release h")

			if want := []string{"b"}; !slices.Equal(got, want) {
				t.Errorf("got the grants %v, want %v", got, want)
			}
		})
	}
}
