package semaphore

import (
	"slices"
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
