package semaphore

import (
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests compare the estimate that a waiter is sent with its real wait. A workload (workload_test.go) runs clients
// against a State in virtual time. A client is a tenant, which by default asks for one permit of the semaphore api.
// rate(amount, per, burst) defines the budget "tokens".

// estimateCase is a semaphore with 20 permits, which the tenant acme shares with a number of tenants like other.
type estimateCase struct {
	definition  Definition
	acme, other client
	others      int
}

func estimateCases() map[string]estimateCase {
	const hold = 10 * time.Second
	busy, light := client{workers: 40, hold: hold}, client{workers: 1, hold: hold}
	shared := Definition{ShareBy: "tenant"}
	capped := func(most int, overrides map[string]int) Definition {
		return Definition{ShareBy: "tenant", TenantMax: most, Limits: &Limits{TenantOverrides: overrides}}
	}
	budgeted := func(l Limits) Definition { return Definition{ShareBy: "tenant", Limits: &l} }
	paying := func(workers int) client { return client{workers: workers, hold: hold, cost: 1} }
	onlyAcmeLimited := map[string]map[string]Budget{"acme": rate(1, 5*time.Second, 1)}
	onlyOthersLimited := map[string]map[string]Budget{"*": rate(1, time.Hour, 1), "acme": {}}
	return map[string]estimateCase{
		"no tenants":            {Definition{}, busy, busy, 1},
		"no tenants, few wait":  {Definition{}, client{workers: 22, hold: hold}, busy, 0},
		"one tenant":            {shared, busy, busy, 0},
		"equal tenants":         {shared, busy, busy, 3},
		"more tenants than 20":  {shared, client{workers: 3, hold: hold}, client{workers: 3, hold: hold}, 39},
		"light neighbours":      {shared, busy, light, 5},
		"light among the busy":  {shared, light, busy, 5},
		"slow neighbours":       {shared, client{workers: 15, hold: hold / 5}, busy, 3},
		"quick neighbours":      {shared, busy, client{workers: 9, hold: hold / 5}, 3},
		"heavy requests":        {shared, client{workers: 20, hold: hold, weight: 5}, busy, 1},
		"a cap":                 {capped(2, nil), client{workers: 8, hold: hold}, busy, 2},
		"a lower override":      {capped(0, map[string]int{"acme": 1}), client{workers: 5, hold: hold}, busy, 0},
		"a higher override":     {capped(1, map[string]int{"acme": 20}), busy, busy, 0},
		"capped neighbours":     {capped(1, map[string]int{"acme": 20}), busy, client{workers: 3, hold: hold}, 9},
		"min_hold":              {Definition{ShareBy: "tenant", MinHold: 3 * hold}, busy, busy, 1},
		"a common budget":       {budgeted(Limits{Budgets: rate(1, time.Second, 1)}), paying(30), paying(30), 1},
		"a budget of its own":   {budgeted(Limits{TenantBudgets: onlyAcmeLimited}), paying(9), busy, 1},
		"neighbours out of pay": {budgeted(Limits{TenantBudgets: onlyOthersLimited}), busy, paying(3), 15},
	}
}

// Each worker asks again when its job is done. Workers begin all at once, or spread over a hold time. Nine in ten of
// acme's waits must be within a factor of 2 of their first estimate, give or take a tenth of the longest hold.
func TestTheExpectedWaitIsTheWaitThatFollows(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for name, c := range estimateCases() {
		for _, spread := range []time.Duration{0, c.acme.hold} {
			t.Run(fmt.Sprint(name, ", begun within ", spread), func(t *testing.T) {
				w := newWorkload(t)
				c.definition.Limit = 20
				w.define("api", c.definition)
				slack := max(c.acme.hold, c.other.hold) / 10
				var waits, misses int
				var example string
				c.acme.name = "acme"
				w.repeatJobs(c.acme, spread, func(told, waited time.Duration) {
					waits++
					if told > 2*waited+slack || waited > 2*told+slack {
						misses++
						example = fmt.Sprintf("told %v and waited %v", told, waited)
					}
				})
				for i := range c.others {
					c.other.name = fmt.Sprint("other", i)
					c.other.startDelay = spread * time.Duration(i+1) / time.Duration(c.others+1)
					w.repeatJobs(c.other, spread, func(_, _ time.Duration) {})
				}
				w.run(5 * time.Minute)
				if waits < 5 || misses*10 > waits {
					t.Errorf("%d of %d waits were off, such as one that was %s", misses, waits, example)
				}
			})
		}
	}
}

// A common rate of 10 tokens a second is empty. Requests for all its 1,000 tokens wait first, and give up after 2 s.
// Behind them, ten tenants queue requests for one token. The last of those must be told its wait to within a second.
func TestAForecastCountsTheBacklogOfOtherTenantsBehindAWaiterThatGivesUp(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		costlyTenants []string
		eachQueues    int
	}{
		"20 s of work":                 {[]string{"costly"}, 20},
		"hardly any work":              {[]string{"costly"}, 1},
		"two costly tenants":           {[]string{"costly", "dear"}, 20},
		"the last tenant's own waiter": {[]string{"tenant9"}, 20},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			limits := Limits{Budgets: rate(10, time.Second, 1000)}
			w.define("api", Definition{Limit: 1000, ShareBy: "tenant", Limits: &limits})
			ask := func(tenant string, cost int64, wait time.Duration, then func(Event)) {
				c := client{name: tenant, cost: cost}
				w.acquireThen(c.request(wait), then)
			}
			ignore := func(Event) {}
			ask("first", 1000, 0, ignore)
			for _, tenant := range c.costlyTenants {
				ask(tenant, 1000, 2*time.Second, ignore)
			}
			for i := range 10*c.eachQueues - 1 {
				ask(fmt.Sprint("tenant", i%10), 1, WaitMax, ignore)
			}

			var told, waited time.Duration
			ask("tenant9", 1, WaitMax, func(e Event) {
				if e.Waiting != nil && told == 0 {
					told = e.Waiting.Estimate.Expected
				}
				if e.Granted != nil {
					waited = e.Granted.Waited
				}
			})
			w.run(time.Minute)

			if waited == 0 || (told-waited).Abs() > time.Second {
				t.Errorf("the last request was told %v and waited %v, want them within a second", told, waited)
			}
		})
	}
}

// repeatJobs keeps c's workers busy, and spreads their starts over the time within. After a warm-up of a minute, it
// calls report with the first estimate and the real length of each wait.
func (w *workload) repeatJobs(c client, within time.Duration, report func(told, waited time.Duration)) {
	var work func()
	work = func() {
		var told *Estimate
		settled := w.now > workloadStart+time.Minute
		w.acquireThen(c.request(WaitMax), func(e Event) {
			if e.Waiting != nil && told == nil {
				told = &e.Waiting.Estimate
			}
			if e.Granted == nil {
				return
			}
			if settled && told != nil {
				report(told.Expected, e.Granted.Waited)
			}
			w.after(c.hold, func() {
				w.release(e.Granted, Usage{})
				work()
			})
		})
	}
	for i := range c.workers {
		w.after(c.startDelay+within*time.Duration(i)/time.Duration(c.workers), work)
	}
}

// A waiting room has 2 seats and 100 visitors, each a tenant of its own, who stay for 1.3 s and then queue again.
func TestAVisitorsEstimateFallsWithItsPlaceInTheQueue(t *testing.T) {
	t.Parallel()
	if told := checkedEstimates(t, 1); told[0] < time.Minute || told[len(told)-1] > 2*time.Second {
		t.Errorf("got the estimates %v, want them to fall from about 65s to about 1s", told)
	}
	checkedEstimates(t, 3)
}

// checkedEstimates returns the estimates that the last visitor is sent, and compares each with the wait that followed.
// requests is how many requests each other visitor has at a time.
func checkedEstimates(t *testing.T, requests int) []time.Duration {
	const hold = 1300 * time.Millisecond
	w := newWorkload(t)
	w.define("api", Definition{Limit: 2, ShareBy: "tenant"})
	for i := range 99 {
		other := client{name: fmt.Sprint("visitor", i), workers: requests, hold: hold}
		w.repeatJobs(other, 0, func(_, _ time.Duration) {})
	}
	var told, toldAt []time.Duration
	var grantedAt time.Duration
	w.after(10*time.Second, func() {
		visitor := client{name: "last"}
		w.acquireThen(visitor.request(WaitMax), func(e Event) {
			if e.Waiting != nil {
				told = append(told, e.Waiting.Estimate.Expected)
				toldAt = append(toldAt, w.now)
			} else if e.Granted != nil {
				grantedAt = w.now
			}
		})
	})
	w.run(80 * time.Second)
	if len(told) < 2 {
		t.Fatalf("%d requests each: got the estimates %v, want several", requests, told)
	}
	for i, got := range told {
		if want := grantedAt - toldAt[i]; (got - want).Abs() > hold {
			t.Errorf("%d requests each: got the estimate %v, want about %v", requests, got, want)
		}
	}
	return told
}
