package semaphore

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// testdata/stepping_aside has the rules of stepping aside. These tests need more than a script can do.

// newNearlySpentQuota returns a workload in which the tenants of api have 60 tokens left of 100 an hour.
func newNearlySpentQuota(t *testing.T) *workload {
	t.Helper()
	w := newWorkload(t)
	w.define("api", Definition{ShareBy: "tenant", Limits: calendarQuota(100, "hour")})
	w.submit(client{name: "early", cost: 40}, 1)
	return w
}

func TestOnlySoManyTenantsStepAside(t *testing.T) {
	t.Parallel()
	for costlyTenants, want := range map[int]bool{asideMax: true, asideMax + 1: false} {
		w := newNearlySpentQuota(t)
		for i := range costlyTenants {
			w.submit(client{name: fmt.Sprint(i), cost: 70}, 1)
		}

		got := w.acquireNow(client{name: "cheap", cost: 1}.request(0)).Granted != nil

		if got != want {
			t.Errorf("behind %d costly tenants, a cheap try is granted: got %v, want %v", costlyTenants, got, want)
		}
	}
}

func TestAFurtherTenantStepsAsideWhenAnotherHasLeft(t *testing.T) {
	t.Parallel()
	w := newNearlySpentQuota(t)
	for i := range asideMax + 1 {
		w.submit(client{name: fmt.Sprint(i), cost: 70}, 1)
	}
	w.submit(client{name: "cheap", cost: 1}, 1)
	cheapID := fmt.Sprint("r", len(w.callers)-1)

	w.state.Cancel(w.now, "r1", false /* keepPlace */)

	if _, held := w.state.HeldLease(cheapID); !held {
		t.Error("the cheap request still waits, want it to be granted at once")
	}
}

// The next window pays Acme, and only the one after that can pay Beta.
func TestTheForecastPutsTenantsThatSteppedAsideInTheirOrder(t *testing.T) {
	t.Parallel()
	w := newNearlySpentQuota(t)
	w.submit(client{name: "acme", cost: 90}, 1)
	w.submit(client{name: "beta", cost: 90}, 1)

	for id, want := range map[string]time.Duration{"r1": time.Hour, "r2": 2 * time.Hour} {
		if got := w.state.forecaster.grantTime(w.state.requests.ids[id]); got != want {
			t.Errorf("%s is forecast for %v, want %v", id, got, want)
		}
	}
}

// A new request applies a changed template to its semaphore, and so can be the first to see a larger quota.
func TestANewRequestDoesNotPassATenantThatAChangedTemplateCanPay(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	for i := range itemsPerSlice { // These semaphores fill the first slice of the sweep, so p/1 is in the second.
		w.do(t, fmt.Sprintf("put %s%d limit=1", fillerPrefix, i))
	}
	w.do(t, "template p/* share_by=tenant quota=100/day", "after 1s")
	w.do(t, "a: consume p/1 tenant=beta cost=40", "big: consume p/1 tenant=acme cost=70 wait=1h")

	got := w.do(t, "template p/* share_by=tenant quota=110/day", "b: consume p/1 tenant=beta cost=1")

	if !strings.Contains(got, "big < consumed") {
		t.Errorf("got %q, want the request big to be granted", got)
	}
}
