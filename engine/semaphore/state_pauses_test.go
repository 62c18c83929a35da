package semaphore

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// Nothing else happens at the semaphore, so only the end of the hold can serve its waiter.
func TestAWaiterIsGrantedAsSoonAsQuotasAreFreed(t *testing.T) {
	s := New(1)
	d := Definition{Limit: 1, Limits: &Limits{Budgets: map[string]Budget{"calls": {Amount: 10, Window: "month"}}}}
	if _, _, err := s.Put(0, time.Time{}, "api", d, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	wasGranted := func() bool {
		_, events := s.Take()
		return slices.ContainsFunc(events, func(e Event) bool { return e.Granted != nil })
	}
	s.HoldQuotas()
	s.Acquire(0, Acquire{ID: "a", Wants: []Want{{Semaphore: "api", Permits: 1}}, Wait: time.Hour})
	if wasGranted() {
		t.Fatal("got a grant while quotas are held, want none")
	}

	s.FreeQuotas(time.Millisecond)

	if !wasGranted() {
		t.Error("got no grant when quotas were freed, want one")
	}
}

func TestATryAwaitsTheQuotaOfAnyOfItsSemaphores(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put db limit=1", "put api rate=9/1s monthly=9", "put llm share_by=user rate=9/1s share_quota=9/day",
		"template t/* quota=9/day", "put trial quota=9/day observe", "new leader")
	w.HoldQuotas()
	for names, want := range map[string]bool{
		"db": false, "db trial": false, "llm": true, "db api trial": true, "db t/1 trial": true,
	} {
		a := Acquire{ID: "try"}
		for name := range strings.FieldsSeq(names) {
			a.Wants = append(a.Wants, Want{Semaphore: name, Permits: 1})
		}
		if got := w.AwaitsQuotas(w.now, &a); got != want {
			t.Errorf("%s: got %t, want %t", names, got, want)
		}
	}
}
