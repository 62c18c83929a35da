package semaphore

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests combine limits that could get in each other's way, and check who is served in the end.
//
// A workload (workload_test.go) runs clients against a State in virtual time. A client is a tenant, which by default
// asks for one permit of the semaphore api. start keeps a client's workers busy, and submit asks for a number of jobs
// once. rate(amount, per, burst) defines the budget "tokens".

// Tenants with a backlog must get equal parts of what is scarce, be it permits or tokens. In "ample budget", each holds
// half of the permits, although one's jobs take 30 times as long. In "short budget", each gets half of the tokens,
// although one's jobs cost 100 times as much. The results may be off by 5 percentage points.
func TestTenantsDivideWhateverIsShort(t *testing.T) {
	testenv.Long(t)
	longIfRacing(t)
	t.Parallel()
	type tenant struct {
		cost, holdSeconds, startSeconds float64
		permits, tokens                 float64 // The tenant should get these percentages of the limit and of the rate.
	}
	for name, c := range map[string]struct {
		limit       int
		rate, burst int64
		end, span   time.Duration // The run lasts for end seconds, of which the last span seconds are measured.
		tenants     []tenant
	}{
		// The first case has 10 permits and a million tokens a second. Its second tenant pays 1 token for a job of
		// 30 s, starts at once, and should get 50 % of the permits and about 0 % of the tokens.
		"ample budget":       {10, 1e6, 1e6, 600, 500, []tenant{{1, 1, 0, 50, 0}, {1, 30, 0, 50, 0}}},
		"burst of one":       {10, 1000, 1, 600, 500, []tenant{{1, 1, 0, 50, 0}, {1, 30, 0, 50, 0}}},
		"short budget":       {50, 33333, 2e6, 150, 100, []tenant{{1e3, .2, 0, 7, 50}, {1e5, 2, 0, 1, 50}}},
		"cost of a burst":    {50, 33333, 1e5, 150, 100, []tenant{{1e3, .2, 0, 7, 50}, {1e5, 2, 0, 1, 50}}},
		"permits and tokens": {10, 1000, 1e4, 400, 300, []tenant{{10, 5, 0, 87, 2}, {500, .5, 0, 10, 98}}},
		"both nearly short": {
			10, 1000, 1e4, 300, 200, []tenant{{50, 1, 0, 38, 19}, {200, 1, 0, 22, 44}, {100, 1, 0, 37, 37}},
		},
		"a costly third": {
			10, 1000, 1e4, 300, 100, []tenant{{1, 1, 0, 53, 1}, {150, 1, 0, 33, 50}, {1000, .1, 160, 1, 50}},
		},
		"a lock, ample budget": {1, 1e5, 6e6, 300, 300, []tenant{{1, 1, 0, 50, 0}, {1000, 1, 0, 50, 0}}},
		"a lock, short budget": {1, 1000, 1e4, 150, 100, []tenant{{100, .02, 0, 10, 50}, {2000, .02, 0, 0, 50}}},
		"a newcomer":           {50, 1000, 6e4, 130, 30, []tenant{{100, .2, 0, 2, 50}, {100, .2, 100, 2, 50}}},
		"more than permits": {2, 1e5, 6e6, 300, 300, []tenant{
			{1, 1, 0, 20, 0}, {10, 1, 0, 20, 0}, {100, 1, 0, 20, 0}, {1000, 1, 0, 20, 0}, {1000, 1, 0, 20, 0},
		}},
	} {
		w := newWorkload(t)
		w.define("api", Definition{
			Limit: c.limit, ShareBy: "tenant", Limits: &Limits{Budgets: rate(c.rate, time.Second, c.burst)},
		})
		var clients []client
		for i, spec := range c.tenants {
			clients = append(clients, client{
				name: fmt.Sprint(i), workers: c.limit + 2, cost: int64(spec.cost),
				hold: seconds(spec.holdSeconds), startDelay: seconds(spec.startSeconds),
			})
		}
		w.start(clients...)
		w.run(c.end * time.Second)
		for i, want := range c.tenants {
			grants, leases := w.recentUse(fmt.Sprint(i), c.span*time.Second)
			permits, tokens := 100*leases/float64(c.limit), 100*grants*want.cost/float64(c.rate)
			if math.Abs(permits-want.permits) > 5 || math.Abs(tokens-want.tokens) > 5 {
				t.Errorf("%s: %+v got %.0f %% of the permits and %.0f %% of the tokens", name, want, permits, tokens)
			}
		}
	}
}

// Tenant a empties the budget twice, and the budget then refills completely. If that past use still counted, a's next
// job would wait behind the 100 jobs of tenant b.
func TestASpentBurstIsForgottenOnceTheBucketIsFull(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.define("api", Definition{Limit: 1, ShareBy: "tenant", Limits: &Limits{Budgets: rate(1000, time.Hour, 0)}})
	w.submit(client{name: "a", cost: 1000}, 2)
	w.run(3 * time.Hour)
	w.grants = nil
	w.submit(client{name: "b", cost: 5, hold: time.Second}, 100)
	w.submit(client{name: "a", cost: 1000}, 1)
	w.run(3 * time.Hour)
	before := slices.IndexFunc(w.grants, func(g loggedGrant) bool { return g.client == "a" })
	if before < 0 || before > 2 {
		t.Errorf("%d were served before a (-1: a was not served), want 0 to 2", before)
	}
}

// Each of 20 tenants has a second job that waits for the tenant's own semaphore. Those jobs must not hold up api, whose
// rate of 100 a second pays for the 20 first jobs in 200 ms.
func TestATenantAtItsOwnLimitLeavesTheCommonRateToOthers(t *testing.T) {
	t.Parallel()
	for name, own := range map[string]Definition{
		"budget": {Limit: 9, Limits: &Limits{Budgets: rate(1, 24*time.Hour, 0)}}, "permits": {Limit: 1},
	} {
		w := newWorkload(t)
		common := rate(100, time.Second, 1)
		common["daily"] = Budget{Amount: 1e6, Per: 48 * time.Hour}
		w.define("api", Definition{Limit: 100, Limits: &Limits{Budgets: common}})
		w.define("tenant/*", own)
		for i := range 20 {
			w.submit(client{semaphores: []string{"api", fmt.Sprint("tenant/", i)}, cost: 1, hold: time.Hour}, 2)
		}
		w.run(200 * time.Millisecond)
		if len(w.grants) != 20 {
			t.Errorf("%s: %d tenants were served, want all 20", name, len(w.grants))
		}
	}
}

// Small requests keep api and db busy. A request for both, which costs a whole burst, would starve unless the state
// reserved tokens and permits for it.
func TestARequestForTwoBusyLimitsIsServed(t *testing.T) {
	t.Parallel()
	for name, db := range map[string]Definition{
		"budget": {Limit: 9, Limits: &Limits{Budgets: rate(10, 7*time.Second, 0)}}, "permits": {Limit: 1},
	} {
		w := newWorkload(t)
		w.define("api", Definition{Limit: 9, Limits: &Limits{Budgets: rate(10, time.Second, 0)}})
		w.define("db", db)
		w.start(client{workers: 3, cost: 1}, client{
			semaphores: []string{"db"}, workers: 3, cost: 3, hold: 2 * time.Second,
		})
		w.run(10 * time.Second)
		w.submit(client{name: "both", semaphores: []string{"api", "db"}, cost: 10}, 1)
		w.run(20 * time.Second)
		if grants, _ := w.recentUse("both", time.Minute); grants == 0 {
			t.Errorf("%s: the request still waits, want it granted", name)
		}
	}
}

// A large request waits for 25 s at a time, and asks again with its key a second later. It would starve if the other
// clients could take its turn, or what was saved up for it, between two calls.
func TestALargeRequestThatPollsIsServed(t *testing.T) {
	t.Parallel()
	budget, costly := rate(100, 100*time.Second, 0), client{name: "large", cost: 100}
	for name, c := range map[string]struct {
		Definition
		large  client
		others int
	}{
		"cost":    {Definition{Limit: 99, Limits: &Limits{Budgets: budget}}, costly, 1},
		"tenants": {Definition{Limit: 99, ShareBy: "tenant", Limits: &Limits{Budgets: budget}}, costly, 2},
		"own budget": {
			Definition{
				Limit: 99, ShareBy: "tenant", Limits: &Limits{TenantBudgets: map[string]map[string]Budget{"*": budget}},
			}, client{name: "0", cost: 100}, 1,
		},
		"weight": {Definition{Limit: 10}, client{weight: 10}, 1},
		"turn":   {Definition{Limit: 10, ShareBy: "tenant"}, costly, 30},
	} {
		w := newWorkload(t)
		w.define("api", c.Definition)
		for i := range c.others {
			w.start(client{name: fmt.Sprint(i), workers: 20, cost: 5, hold: 40 * time.Second})
		}
		w.run(time.Minute)
		a, granted := c.large.request(25*time.Second), false
		a.Key = "nightly"
		var poll func()
		poll = func() {
			w.acquireThen(a, func(e Event) {
				granted = e.Granted != nil
				if e.Refused != nil {
					w.after(time.Second, poll)
				}
			})
		}
		poll()
		w.run(5 * time.Minute)
		if !granted {
			t.Errorf("%s: the request still waits, want it granted", name)
		}
	}
}

// Jobs take no time here, so waits can be computed. Each case prepares a backlog, and returns a client whose RetryAfter
// and estimate must be within a factor of 2 of its real wait.
func TestAdviceIsRightWhereTimeAloneDecides(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	one, both := client{cost: 1}, client{semaphores: []string{"api", "slow"}, cost: 1}
	limited := Definition{Limit: 9, Limits: &Limits{Budgets: rate(1, time.Second, 0)}}
	for name, prepare := range map[string]func(w *workload) client{
		"min_hold": func(w *workload) client {
			w.define("api", Definition{Limit: 2, MinHold: time.Hour})
			w.submit(one, 7)
			return one
		},
		"min_hold at a cap": func(w *workload) client {
			w.define("api", Definition{Limit: 9, MinHold: time.Hour, ShareBy: "tenant", TenantMax: 1})
			w.submit(client{name: "other"}, 1)
			w.run(59 * time.Minute)
			w.submit(one, 1)
			return one
		},
		"backoff on an empty budget": func(w *workload) client {
			w.release(w.acquireNow(both.request(0)).Granted, Usage{Backoff: time.Second})
			return client{semaphores: []string{"slow"}, cost: 1}
		},
		"two semaphores": func(w *workload) client {
			w.submit(both, 3)
			return both
		},
		"passed-over waiters": func(w *workload) client {
			w.submit(both, 200)
			w.submit(one, 3)
			return one
		},
		"one costly waiter": func(w *workload) client {
			w.define("api", Definition{Limit: 9, Limits: &Limits{Budgets: rate(1, time.Second, 5000)}})
			w.submit(client{cost: 5000}, 2)
			w.submit(one, 100)
			return one
		},
		"many tenants of one semaphore": func(w *workload) client {
			w.define("api", Definition{Limit: 9, ShareBy: "tenant", Limits: limited.Limits})
			for i := range 50 {
				w.submit(client{name: fmt.Sprint(i), cost: 1}, 10)
			}
			w.submit(one, 2)
			return one
		},
		"a semaphore for each tenant": func(w *workload) client {
			w.define("*", Definition{Limit: 9})
			for i := range 200 {
				w.submit(client{semaphores: []string{"api", "db", fmt.Sprint(i)}, cost: 1}, 2)
			}
			return one
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			w.define("api", limited)
			w.define("slow", Definition{Limit: 9, Limits: &Limits{Budgets: rate(1, time.Hour, 0)}})
			w.checkWaitEstimate(prepare(w))
		})
	}
}

// A rate of 1,000 a second with a burst of 1 overflows whenever the leader's timer is late. The state makes up for a
// delay of up to 10 ms (budget.LateMax), which is 10 tokens. At 49 ms, that leaves about 10 grants in each 50 ms.
func TestLateTimersLoseNoTokens(t *testing.T) {
	t.Parallel()
	budget := rate(1000, time.Second, 1)
	for _, d := range []Definition{
		{Limit: 99, Limits: &Limits{Budgets: budget}},
		{Limit: 99, ShareBy: "tenant", Limits: &Limits{TenantBudgets: map[string]map[string]Budget{"*": budget}}},
	} {
		grantsMin := map[time.Duration]int{
			160 * time.Microsecond: 990, 5 * time.Millisecond: 990, 49 * time.Millisecond: 200,
		}
		for late, least := range grantsMin {
			w, c := newWorkload(t), client{cost: 1, workers: 50}
			w.timerDelay = late
			w.define("api", d)
			w.start(c)
			w.run(time.Second)
			if len(w.grants) < least {
				t.Errorf("%d grants with timers that are %v late", len(w.grants), late)
			}
			w.checkRate(rate(1000, time.Second, 1+10), c) // The burst may be exceeded by those 10 tokens.
		}
	}
}
