package semaphore

import (
	"errors"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/tombstone"
)

// A balance is what is left of the budgets of an owner, which is a tenant or one name of a template. An idle
// owner is unloaded ("shelved") from memory. Its balance must stay, or the owner would get its budget twice.
//
// After a definition is edited, a sweep updates the balances, itemsPerSlice (250) per step. Tests that need several
// steps make 2*itemsPerSlice owners, 0 to 499. The sweep reaches owner 99 last, because names sort as text.
//
// A workload (workload_test.go) runs clients against a State in virtual time. A client is a tenant, which by default
// asks for one permit of the semaphore api. rate(amount, per, burst) defines the budget "tokens". w.do runs calls on a
// State, in the script language of script_test.go, and returns what they print.

// spend sends a consume, which pays c.cost without taking a lease, and reports whether it was granted without a wait.
func (w *workload) spend(c client) bool {
	a := c.request(0)
	a.Consume = true
	e := w.acquireNow(a)
	if e.Failed != nil {
		w.Fatalf("%+v: %v", c, e.Failed)
	}
	return e.Granted != nil
}

// checkBalance checks that a client has exactly want tokens, by spending them all.
func (w *workload) checkBalance(c client, want int64) {
	w.Helper()
	c.cost = want
	gotAll := w.spend(c)
	c.cost = 1
	gotMore := w.spend(c)

	if !gotAll {
		w.Errorf("%.60v has fewer than %d tokens", c, want)
	}
	if gotMore {
		w.Errorf("%.60v has more than %d tokens", c, want)
	}
}

// balanceRecords counts the stored balances of tenants and of unloaded names.
func (w *workload) balanceRecords() (n int) {
	for key := range w.records {
		if strings.HasPrefix(key, budget.RecordPrefix) {
			n++
		}
	}
	return n
}

// forEachOwnerKind runs a test for each kind of owner that a balance can have. In the test, define gives all owners
// these budgets through the template api*, and owner returns the client of the owner i, whose requests cost 60 tokens.
// At most three names may be in use at a time.
func forEachOwnerKind(t *testing.T, test func(w *workload, define func(map[string]Budget), owner func(int) client)) {
	t.Parallel()
	perTenant := func(budgets map[string]Budget) Definition {
		return Definition{ShareBy: "tenant", Limits: &Limits{TenantBudgets: map[string]map[string]Budget{"*": budgets}}}
	}
	perName := func(budgets map[string]Budget) Definition { return Definition{Limits: &Limits{Budgets: budgets}} }
	tenantClient := func(i int) client {
		suffixes := []string{"", "\t\x00\xff", strings.Repeat("x", 999)} // Some names are odd or long.
		return client{name: fmt.Sprint(i, suffixes[i%3]), cost: 60}
	}
	nameClient := func(i int) client { return client{semaphores: []string{fmt.Sprint("api/", i)}, cost: 60} }

	for _, kind := range []struct {
		name       string
		definition func(map[string]Budget) Definition
		owner      func(int) client
	}{
		{"tenant", perTenant, tenantClient},
		{"name", perName, nameClient},
		{"tenant of a name", perTenant, nameClient},
	} {
		t.Run(kind.name, func(t *testing.T) {
			w := newWorkload(t)
			w.state = New(3 /* maxCreated */)
			define := func(budgets map[string]Budget) { w.define("api*", kind.definition(budgets)) }
			test(w, define, kind.owner)
		})
	}
}

func TestIdleBalancesLastUntilTheyAreFull(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		// Each owner spends 60 of 100 tokens and goes idle. Idle owners must not use up the three semaphores that
		// callers may create. Their balances must survive a failover, and be dropped once they are full.
		define(rate(100, 100*time.Hour, 0))
		for i := range 2 * itemsPerSlice {
			w.spend(owner(i))
		}
		e := w.acquireNow(Acquire{Wants: []Want{{Semaphore: "lock", Permits: 1}}, Limit: 1})
		if e.Granted == nil {
			w.Errorf("an unrelated lock got %v, want a grant", e.Failed)
		}
		if _, created := w.state.Allowances(); created.Used != 1 {
			w.Errorf("%d count against the limit of semaphores, want only the lock", created.Used)
		}
		w.run(2 * time.Hour)
		w.failover()
		for i := range 2 * itemsPerSlice {
			w.checkBalance(owner(i), 100-60+2) // One token refills each hour.
		}
		w.run(101 * time.Hour)
		if memory, _ := w.state.Allowances(); memory.Used != 0 || w.balanceRecords() != 0 {
			w.Errorf("%d bytes and %d records are left, want none", memory.Used, w.balanceRecords())
		}
	})
}

func TestIdleBalancesFollowEditsLossesAndRefills(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(rate(100, 100*time.Hour, 0))
		for i := range 2 * itemsPerSlice {
			w.spend(owner(i))
		}
		w.run(2 * time.Hour)
		define(rate(100, 100*time.Minute, 0))
		w.run(10*time.Minute + time.Second)
		w.checkBalance(owner(99), 100-60+2+10) // Two hours refill at the old rate, and ten minutes at the new.

		// A leader empties all budgets after a loss of data, since it cannot know what was spent.
		w.state.EmptyBudgets()
		w.failover()
		w.checkBalance(owner(1), 0)
		w.checkBalance(owner(1000), 0) // Even an unknown owner may have had grants that were lost.
		if _, err := w.state.RefillTemplate(w.now, "api*", Refill{}); err != nil {
			w.Fatal(err)
		}
		w.run(time.Minute)
		w.checkBalance(owner(2), 100)
		w.checkBalance(owner(1001), 100)

		if err := w.state.DeleteTemplate(w.now, "api*", Condition{}); err != nil {
			w.Fatal(err)
		}
		w.run(2 * time.Second)
		if w.balanceRecords() != 0 {
			w.Errorf("%d records outlive their template, want none", w.balanceRecords())
		}
	})
}

// Two names have spent 60 of 1,000 tokens, and the first is unloaded. A new ShareBy must give both full balances.
func TestAnotherShareByResetsTheTenantsOfUnloadedNames(t *testing.T) {
	t.Parallel()
	sharedBy := func(attribute string) Definition {
		limits := &Limits{TenantBudgets: map[string]map[string]Budget{"*": monthly}}
		return Definition{ShareBy: attribute, Limits: limits}
	}
	for name, c := range map[string]struct {
		change func(w *workload)
		want   int64
	}{
		"edited":        {func(w *workload) { w.define("api/*", sharedBy("user")) }, 1000},
		"more specific": {func(w *workload) { w.define("api/x*", sharedBy("user")) }, 1000},
		"deleted":       {func(w *workload) { _ = w.state.DeleteTemplate(w.now, "api/*", Condition{}) }, 1000},
		"other names":   {func(w *workload) { w.define("api/*y", sharedBy("user")) }, 940},
		"same":          {func(w *workload) { w.define("api/x*", sharedBy("tenant")) }, 940},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			w.state = New(3 /* maxCreated */)
			w.define("*", sharedBy("user"))
			w.define("api/*", sharedBy("tenant"))
			// The tenant and the user of these clients have the same name, which is "".
			caller := func(i int) client { return client{semaphores: []string{fmt.Sprint("api/x", i)}, cost: 60} }
			w.spend(caller(0))
			// api/x0 is unloaded meanwhile, because UnusedKept is how long an unused semaphore stays in memory.
			w.run(2 * UnusedKept)
			w.spend(caller(1))
			c.change(w)
			w.checkBalance(caller(0), c.want)
			w.checkBalance(caller(1), c.want)
		})
	}
}

func TestIdleQuotasAreFullInTheNextWindow(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(map[string]Budget{"daily": {Amount: 100, Window: "day", Counts: "tokens"}})
		for i := range 10 {
			w.spend(owner(i))
		}
		w.run(23 * time.Hour)
		w.failover()
		w.checkBalance(owner(0), 40)
		w.checkWaitEstimate(owner(1)) // This lets a day pass.
		w.checkBalance(owner(0), 100)
	})
}

func TestAChangedQuotaKeepsWhatWasSpentIfTheLeaderChangesInItsSweep(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(map[string]Budget{"tokens": {Amount: 100, Window: "day"}})
		for i := range 2 * itemsPerSlice {
			w.spend(owner(i))
		}
		define(map[string]Budget{"tokens": {Amount: 1000, Window: "day"}})
		w.failover()
		w.checkBalance(owner(0), 940)
		w.checkBalance(owner(99), 940)
	})
}

func TestARefusalBlamesALossOfDataUntilTheRefill(t *testing.T) {
	t.Parallel()
	w, c := newWorkload(t), client{cost: 5}
	w.state.EmptyBudgets()
	w.define("api", Definition{Limits: &Limits{Budgets: map[string]Budget{"tokens": {Amount: 5, Window: "day"}}}})
	before := w.acquireNow(c.request(0)).Refused.Obstacle
	if _, err := w.state.Refill(w.now, "api", Refill{}); err != nil {
		t.Fatal(err)
	}
	w.spend(c)
	after := w.acquireNow(c.request(0)).Refused.Obstacle
	if !before.Lost || after.Lost {
		t.Errorf("the obstacle is %+v and then %+v, want Lost only in the first", before, after)
	}
}

func TestOfTwoEmptyBudgetsWithOneNameTheSlowerIsReported(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.define("api", Definition{Limits: &Limits{Budgets: rate(1, time.Second, 0)}})
	w.define("tenant", Definition{Limits: &Limits{Budgets: rate(1, time.Hour, 0)}})
	got := w.acquireNow(client{semaphores: []string{"api", "tenant"}, cost: 1}.request(0)).Granted.Report.Budgets
	if len(got) != 1 || got[0].Refill != time.Hour {
		t.Errorf("the grant reports the budgets %+v, want only the one that refills in 1h", got)
	}
}

func TestBalancesCountAsMemory(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		w.state.memory.created.Limit = 1000
		w.state.LimitMemory(100_000)
		define(rate(100, 100*time.Hour, 0))
		for i := range 300 {
			a := owner(i).request(0)
			a.Consume = true
			e := w.acquireNow(a)
			if e.Failed != nil {
				if !errors.Is(e.Failed, ErrOverloaded) {
					w.Errorf("balance %d got %v, want ErrOverloaded", i, e.Failed)
				}
				if i < 150 { // 200 fit the whole memory, and balances get three quarters.
					w.Errorf("%d balances were admitted, want at least 150", i)
				}
				return
			}
		}
		w.Error("all 300 balances were admitted, want a refusal")
	})
}

// While more than idleMany names are idle, a name is unloaded after the short time idleKept. The test makes 100 names
// too many, so 100 must be unloaded, each of which leaves a record of its balance.
func TestManyIdleNamesAreShelvedAndCanStillBeRead(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.state = New(100_000)
	w.define("*", Definition{Limits: &Limits{Budgets: rate(100, 100*time.Hour, 0)}})
	for i := range idleMany + 100 {
		w.spend(client{semaphores: []string{fmt.Sprint(i)}, cost: 60})
	}
	w.run(idleKept)
	if w.balanceRecords() != 100 {
		t.Errorf("%d names were unloaded, want 100", w.balanceRecords())
	}
	sem, err := w.state.Semaphore(w.now, fmt.Sprint(idleMany+50))
	if err != nil {
		t.Fatal(err)
	}
	if got := sem.Status.Detail.Budgets[0].Balance; got != 40 {
		t.Errorf("the name has a balance of %d, want 40", got)
	}
}

// The sweep drops the balances of a deleted template in slices, so a listing can still find some.
func TestAListingLeavesOutTheIdleNamesOfADeletedTemplate(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.state = New(100_000)
	w.define("*", Definition{Limits: &Limits{Budgets: monthly}})
	const names = idleMany + 4*itemsPerSlice
	for i := range names {
		w.spend(client{semaphores: []string{fmt.Sprint(i)}, cost: 60})
	}
	w.run(idleKept)
	if list, _ := w.state.AllSemaphores(w.now, "", "", names); len(list) != names {
		t.Fatalf("%d names are listed, want %d", len(list), names)
	}
	if err := w.state.DeleteTemplate(w.now, "*", Condition{}); err != nil {
		t.Fatal(err)
	}
	list, _ := w.state.AllSemaphores(w.now, "", "", names)
	loaded, _ := w.state.Semaphores(w.now, "", "", names)
	if w.balanceRecords() == 0 {
		t.Error("no balance is left that the listing could find, want the sweep to be unfinished")
	}
	if len(list) > idleMany {
		t.Errorf("%d names are listed, want at most the %d that were not unloaded", len(list), idleMany)
	}
	if len(list) < len(loaded) {
		t.Errorf("%d names are listed, want at least the %d that are loaded", len(list), len(loaded))
	}
}

// Once idleMax names are idle, each new name unloads another without any delay. So 100 further names unload 100.
func TestAFloodOfNamesIsShelvedAtOnce(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.state = New(100_000)
	w.define("*", Definition{Limits: &Limits{Budgets: rate(100, 100*time.Hour, 0)}})
	for i := range idleMax + 100 {
		w.spend(client{semaphores: []string{fmt.Sprint(i)}, cost: 60})
	}
	if w.balanceRecords() != 100 {
		t.Errorf("%d names were unloaded, want 100", w.balanceRecords())
	}
	w.checkBalance(client{semaphores: []string{"0"}}, 40)
}

func TestAGrantWritesOnlyTheBalanceOfItsTenant(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put api share_by=tenant share_rate=9/1h", "a: acquire api tenant=a", "b: acquire api tenant=b")
	a := client{name: "b", cost: 1}.request(0)
	a.ID = "c"
	w.Acquire(w.now, a)
	changes, _ := w.Take()
	var keys []string
	for _, c := range changes {
		keys = append(keys, c.Key)
	}
	want := "l/c b/api\tb fence" // These are the lease c, the balance of api's tenant b, and the last fence.
	if got := strings.Join(keys, " "); got != want {
		t.Errorf("the keys %q were written, want %q", got, want)
	}
}

func TestConsumesWithoutAKeyLeaveFewTombstones(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		budget          string
		memoryMax       int
		atLeast, atMost int
	}{
		"a quota":                       {"quota=1000/day", 0, 200, 200},
		"a rate that is prepaid":        {"rate=100000/1s", 0, 1, 2},
		"a quota while memory is short": {"quota=1000/day", 40_000, 1, 100},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.LimitMemory(test.memoryMax)
			w.do(t, "put api "+test.budget)

			for i := range 300 {
				if got := w.do(t, fmt.Sprint(i, ": consume api")); !strings.Contains(got, "consumed") {
					t.Fatalf("got %q, want a grant", got)
				}
			}

			if got := w.memory.tombstones.Used() / tombstone.Bytes; got < test.atLeast || got > test.atMost {
				t.Errorf("got %d tombstones, want %d to %d", got, test.atLeast, test.atMost)
			}
			w.do(t, "after 1m")
			if len(w.requests.ids)+w.memory.tombstones.Used()+w.leases.byFence.Len() > 0 {
				t.Errorf("%d requests, %d bytes of tombstones and %d leases are left after a minute, want none",
					len(w.requests.ids), w.memory.tombstones.Used(), w.leases.byFence.Len())
			}
		})
	}
}

// spendUntilRefused has new owners spend until one is refused, and returns that refusal.
func (w *workload) spendUntilRefused(owner func(int) client) *Error {
	for i := range 1000 {
		a := owner(i).request(0)
		a.Consume = true
		e := w.acquireNow(a)
		if e.Failed != nil {
			return e.Failed
		}
	}
	w.Fatal("all 1000 owners were admitted, want a refusal")
	return nil
}

var monthly = map[string]Budget{"tokens": {Amount: 1000, Window: "month"}}

// A caller makes up tenants or names until their balances fill the memory. Known owners must still be served.
func TestInventedOwnersOfBalancesKeepOnlyNewOnesOut(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		w.state.LimitMemory(100_000)
		w.define("db", Definition{Limit: 1})
		define(monthly)
		refusal := w.spendUntilRefused(owner)
		if !errors.Is(refusal, ErrOverloaded) {
			w.Errorf("the refusal is %q, want ErrOverloaded", refusal)
		}
		if !strings.Contains(refusal.Detail, "balances") {
			w.Errorf("the refusal is %q, want it to blame the balances", refusal)
		}
		if strings.Contains(refusal.Detail, "release some") {
			w.Errorf("the refusal is %q, want no advice to release, which frees no balance", refusal)
		}
		w.checkBalance(owner(0), 940)
		e := w.acquireNow(client{semaphores: []string{"db"}}.request(0))
		if e.Granted == nil {
			w.Errorf("another semaphore got %v, want a grant", e.Failed)
		}
		if _, err := w.state.RefillTemplate(w.now, "api*", Refill{}); err != nil {
			w.Fatal(err)
		}
		w.run(2 * time.Second)
		w.checkBalance(owner(5000), 1000)
	})
}

// An earlier release let balances fill the whole limit.
func TestKnownOwnersAreServedByALeaderThatLoadsTooManyBalances(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(monthly)
		for i := range 300 {
			w.spend(owner(i))
		}
		w.deliver()
		w.state = New(3 /* maxCreated */)
		w.state.LimitMemory(100_000)
		if err := w.state.Load(w.now, 0, w.records); err != nil {
			w.Fatal(err)
		}
		w.checkBalance(owner(0), 940)
		e := w.acquireNow(owner(5000).request(0))
		if !errors.Is(e.Failed, ErrOverloaded) {
			w.Errorf("a new owner got %+v, want ErrOverloaded", e)
		}
	})
}

// Balances fill the memory, so new tenants are refused. The definition names acme and beta, which must still get in.
func TestATenantThatTheDefinitionNamesIsNeverNew(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.state.LimitMemory(100_000)
	w.define("api", Definition{ShareBy: "tenant", Limits: &Limits{
		TenantBudgets:   map[string]map[string]Budget{"*": monthly, "acme": monthly},
		TenantOverrides: map[string]int{"beta": 5},
	}})
	err := w.spendUntilRefused(func(i int) client { return client{name: fmt.Sprint(i), cost: 1} })
	if !strings.Contains(err.Detail, "`permitd balances NAME`") {
		t.Errorf("the refusal is %q, want it to point to permitd balances", err)
	}
	w.checkBalance(client{name: "acme"}, 1000)
	w.checkBalance(client{name: "beta"}, 1000)
}

func TestAQuotaCountsAsEmptiedUntilItsNextWindow(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(map[string]Budget{"tokens": {Amount: 100, Window: "day"}})
		w.spend(owner(0))
		w.state.EmptyBudgets()
		for _, want := range []bool{true, false} {
			w.failover()
			name := owner(0).request(0).Wants[0].Semaphore
			if got := w.state.Preview(w.now, name).Status.Emptied; got != want {
				w.Errorf("at %v the name has Emptied %v, want %v", w.now, got, want)
			}
			if got := w.state.Templates()[0].Emptied; got != want {
				w.Errorf("at %v the template has Emptied %v, want %v", w.now, got, want)
			}
			w.run(24 * time.Hour)
		}
	})
}

// Rates, periods and costs at their bounds must not overflow. The expected wait is computed with big integers.
func TestExtremeRatesAndCostsAreRefusedForTheirBudgetWithTheRightWait(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		amounts, owners := []int64{1, 10_000, AmountMax}, 0
		for _, amount := range amounts {
			for _, per := range []time.Duration{time.Millisecond, time.Hour, budget.PeriodMax} {
				for _, burst := range amounts {
					define(rate(amount, per, burst))
					for _, cost := range []int64{1, burst/2 + 1, burst} {
						owners++
						w.checkExtreme(owner(owners), Budget{Amount: amount, Per: per, Burst: burst}, cost)
					}
				}
			}
		}
	})
}

// checkExtreme empties the client's budget b. It then checks that a request with this cost is refused, and that its
// wait is the time in which b refills the cost.
func (w *workload) checkExtreme(c client, b Budget, cost int64) {
	exact := new(big.Int).Mul(big.NewInt(cost), big.NewInt(int64(b.Per)))
	exact.Add(exact, big.NewInt(b.Amount-1)) // The division rounds up.
	exact.Div(exact, big.NewInt(b.Amount))
	want := budget.PeriodMax
	if exact.IsInt64() {
		want = min(want, time.Duration(exact.Int64()))
	}
	c.cost = b.Burst
	w.spend(c)
	c.cost = cost
	for _, when := range []string{"before", "after"} {
		refusal := w.acquireNow(c.request(0)).Refused
		situation := fmt.Sprintf("%+v at a cost of %d, %s a failover", b, cost, when)
		if refusal == nil {
			w.Fatalf("%s: got no refusal, want one", situation)
		}
		if got := refusal.Obstacle; got.Cause != CauseBudget || got.Budget != "tokens" {
			w.Fatalf("%s: got the obstacle %+v, want the budget tokens", situation, got)
		}
		if refusal.RetryAfter != want || refusal.Estimate.Expected != want {
			w.Fatalf("%s: got a retry after %v and the estimate %v, want %v for both",
				situation, refusal.RetryAfter, refusal.Estimate.Expected, want)
		}
		w.failover()
	}
}

// To save writes, a rate that is charged twice in quick succession stores up to PrepayMax (100 ms) of its refill as
// spent in advance. At this rate that is up to 100 full budgets, which the next leader loads as a debt. The refill of
// 100 ms must pay off all of that debt, and one more millisecond must fill the budget.
func TestTheFastestRateIsFullAgainAfterAFailover(t *testing.T) {
	forEachOwnerKind(t, func(w *workload, define func(map[string]Budget), owner func(int) client) {
		define(rate(AmountMax, time.Millisecond, 0))
		w.spend(owner(0))
		w.spend(owner(0))
		w.failover()
		w.run(budget.PrepayMax + time.Millisecond)
		left := w.acquireNow(owner(0).request(0)).Granted.Report.Budgets[0].Balance
		if want := AmountMax - owner(0).cost; left != want {
			w.Errorf("%d tokens are left, want %d", left, want)
		}
	})
}
