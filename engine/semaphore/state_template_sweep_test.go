package semaphore

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// After an edit, a sweep applies it to the semaphores and tenants that no request touches. A sweep works in slices of
// itemsPerSlice, with slicePause between them. These tests are about what the sweep has not reached yet.
//
// A workload (workload_test.go) drives a State in virtual time, and its clients are tenants that by default use api.
// rate(amount, per, burst) defines a budget. w.do runs calls in the script language of script_test.go.

// Put returns the balances of the first TenantsListed tenants, which applies the edit to those. The sweep does the
// rest.
func TestIdleTenantsRefillAtTheNewRateFromTheEditOn(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	refill100TokensPer := func(period time.Duration) {
		everyTenant := map[string]map[string]Budget{"*": rate(100, period, 0)}
		w.define("api", Definition{ShareBy: "tenant", Limits: &Limits{TenantBudgets: everyTenant}})
	}
	refill100TokensPer(1000 * time.Hour)
	for i := range 2 * TenantsListed {
		w.spend(client{name: fmt.Sprint(i), cost: 100})
	}
	unlistedTenant := client{name: "99"} // As text, it sorts last.

	refill100TokensPer(100 * time.Second)
	w.run(30 * time.Second)

	w.checkBalance(unlistedTenant, 30)
}

// Resuming p/1 exempts it from its template's pause, until that pause ends. The end of the exemption must be stored.
func TestAnIdleNameLosesItsExemptionFromAPauseIfTheLeaderChangesInTheSweep(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	// These semaphores fill the first slice of each sweep, so p/1 is in the second.
	for i := range itemsPerSlice {
		w.do(t, fmt.Sprintf("put %s%d limit=1", fillerPrefix, i))
	}
	w.do(t, "template p/* limit=1 paused", "resume p/1")

	w.do(t, "template p/* limit=1", "new leader") // The pause ends, and the leader changes before the second slice.
	w.do(t, "after 1s", "new leader")             // This leader knows only what the previous one has stored.
	got := w.do(t, "template p/* limit=1 paused", "a: acquire p/1")

	if !strings.HasPrefix(got, "a < refused") {
		t.Errorf("acquiring p/1 in the template's next pause: got %q, want a refusal", got)
	}
}

// A rate that becomes a quota keeps its balance, and a new window fills the quota. So their order matters.
// Here a rate with 7 of 10 tokens left becomes a quota of 40 an hour, shortly before the hour begins.
func TestAWindowThatBeginsInTheSweepOfATemplateComesBeforeTheEdit(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		editBeforeHour time.Duration
		wantBalance    int64
	}{
		"the hour begins after the sweep, and fills the quota": {editBeforeHour: time.Second, wantBalance: 40},
		"the hour begins in the sweep, and the balance stays":  {editBeforeHour: slicePause / 2, wantBalance: 7},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			// These semaphores fill the first slice of each sweep, so p/1 is in the second.
			for i := range itemsPerSlice {
				w.define(fmt.Sprint(fillerPrefix, i), Definition{Limit: 1})
			}
			caller := client{semaphores: []string{"p/1"}, cost: 3}
			w.define("p/*", Definition{Limits: &Limits{Budgets: rate(10, 1000*time.Hour, 0)}})
			w.spend(caller)
			w.run(time.Hour - w.now - tc.editBeforeHour)

			hourlyQuota := map[string]Budget{"tokens": {Amount: 40, Window: "hour"}}
			w.define("p/*", Definition{Limits: &Limits{Budgets: hourlyQuota}})
			w.run(time.Minute)

			w.checkBalance(caller, tc.wantBalance)
		})
	}
}
