package semaphore

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// Put shows the first SharesListed balances, which makes those follow the edit. A sweep has to reach the others.
func TestIdleSharesRefillAtTheNewRateFromTheEditOn(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	define := func(per time.Duration) {
		w.define("api", Definition{ShareBy: "tenant", Limits: &Limits{ShareBudgets: map[string]map[string]Budget{"*": rate(100, per, 0)}}})
	}
	define(1000 * time.Hour)
	for i := range 2 * SharesListed {
		w.spend(client{name: fmt.Sprint(i), cost: 100})
	}
	define(100 * time.Second)
	w.run(30 * time.Second)
	w.checkBalance(client{name: "99"}, 30)
}

// In format 4 the name's record is a copy that already equals the new template, so nothing else has it written.
func TestAnIdleNameLosesItsExemptionFromAPauseIfTheLeaderChangesInTheSweep(t *testing.T) {
	t.Parallel()
	w := newScripted()
	w.do(t, "format 4")
	for i := range sliceMax { // the first slice of each sweep ends before p/1
		w.do(t, fmt.Sprintf("put %s%d limit=1", fillerPrefix, i))
	}
	w.do(t, "template p/* limit=1 paused", "resume p/1", "template p/* limit=1", "new leader", "after 1s", "new leader")
	if got := w.do(t, "template p/* limit=1 paused", "a: acquire p/1"); !strings.HasPrefix(got, "a < refused") {
		t.Errorf("the next pause does not hold for the name: %s", got)
	}
}

// A rate that becomes a quota keeps its balance, and a new window fills the quota. So it matters which of the two comes first.
func TestAWindowThatBeginsInTheSweepOfATemplateComesBeforeTheEdit(t *testing.T) {
	t.Parallel()
	for lead, want := range map[time.Duration]int64{time.Second: 40, slicePause / 2: 7} {
		w := newWorkload(t)
		for i := range sliceMax { // The first slice of each sweep ends before p/1.
			w.define(fmt.Sprint(fillerPrefix, i), Definition{Limit: 1})
		}
		name := client{semaphores: []string{"p/1"}, cost: 3}
		w.define("p/*", Definition{Limits: &Limits{Budgets: rate(10, 1000*time.Hour, 0)}})
		w.spend(name)
		w.run(time.Hour - w.now - lead)
		w.define("p/*", Definition{Limits: &Limits{Budgets: map[string]Budget{"tokens": {Amount: 40, Window: "hour"}}}})
		w.run(time.Minute)
		w.checkBalance(name, want)
	}
}
