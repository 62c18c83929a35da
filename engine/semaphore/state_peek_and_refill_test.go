package semaphore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests give peeks, refills and their warnings two of each thing: semaphores, budgets and tenants.

// perHour returns a rate that counts the cost with this name, or with its own name for "".
func perHour(amount int64, counts string) Budget {
	return Budget{Amount: amount, Per: time.Hour, Counts: counts}
}

// consumeNow sends a as a consume of the named semaphores, and returns its answer.
func (w *workload) consumeNow(a Acquire, names ...string) (answer Event) {
	a.Consume = true
	for _, name := range names {
		a.Wants = append(a.Wants, Want{Semaphore: name, Permits: 1})
	}
	w.acquireThen(a, func(e Event) { answer = e })
	w.run(0)
	return answer
}

func TestAPeekIsRefusedByTheSlowestBudgetOfAllItsSemaphores(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	for name, budgets := range map[string]map[string]Budget{
		"wide":   {"tokens": perHour(1000, "")},
		"narrow": {"a": perHour(20, "tokens"), "b": perHour(10, "tokens"), "c": perHour(15, "tokens")},
	} {
		w.define(name, Definition{Limit: LimitMax, Limits: &Limits{Budgets: budgets}})
	}
	peek := func(cost int64) Event {
		return w.consumeNow(Acquire{Peek: true, PeekCost: tokens(cost)}, "wide", "narrow")
	}
	if got := peek(11).Failed; got == nil || !errors.Is(got, ErrCost) {
		t.Errorf("a peek above the second semaphore's burst: got %v, want %v", got, ErrCost)
	}
	w.consumeNow(Acquire{Cost: tokens(10)}, "narrow")
	w.define("slow", Definition{Limit: LimitMax, Limits: &Limits{Budgets: rate(10, 2*time.Hour, 10)}})
	w.consumeNow(Acquire{Cost: tokens(10)}, "slow")

	for _, names := range [][]string{{"wide", "narrow", "slow"}, {"slow", "narrow"}} {
		got := w.consumeNow(Acquire{Peek: true, PeekCost: tokens(10)}, names...).Refused
		if got == nil || got.Semaphore != "slow" || got.RetryAfter != 2*time.Hour {
			t.Errorf("a peek at %v: got %+v, want a refusal by slow for 2h", names, got)
		}
	}
	if got := peek(10).Refused; got == nil || got.Obstacle.Budget != "b" || got.RetryAfter != time.Hour {
		t.Errorf("got %+v, want a refusal by the budget b for 1h", got)
	}
}

func TestAnOperatorsRefillInAConsumeFillsEachRateOfEachTenant(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	w.define("api", Definition{Limit: LimitMax, ShareBy: "tenant", Limits: &Limits{
		Budgets:       map[string]Budget{"a": perHour(10, "requests"), "b": perHour(20, "requests")},
		TenantBudgets: map[string]map[string]Budget{"*": {"c": perHour(3, "requests"), "d": perHour(4, "requests")}},
	}})
	tenants := []map[string]string{{"tenant": "acme"}, {"tenant": "beta"}}
	for _, tenant := range tenants {
		w.consumeNow(Acquire{Attributes: tenant}, "api")
	}

	w.consumeNow(Acquire{Refill: true, Operator: &Operator{}, Attributes: tenants[0]}, "api")

	for _, tenant := range tenants {
		got := map[string]int64{}
		for _, b := range w.consumeNow(Acquire{Peek: true, Attributes: tenant}, "api").Granted.Report.Budgets {
			got[b.Name] = b.Balance
		}
		if diff := cmp.Diff(map[string]int64{"a": 10, "b": 20, "c": 3, "d": 4}, got); diff != "" {
			t.Errorf("the balances of %v (-want +got):\n%s", tenant, diff)
		}
	}
}

func TestEachBudgetWithoutCountsGetsItsWarning(t *testing.T) {
	t.Parallel()
	w := newWorkload(t)
	budgets := map[string]Budget{"daily": perHour(50, ""), "requests": perHour(99, ""), "weekly": perHour(70, "")}
	w.define("api", Definition{Limit: LimitMax, Limits: &Limits{Budgets: budgets}})

	for _, a := range []Acquire{{Cost: map[string]int64{"requests": 5}}, {Refill: true, Operator: &Operator{}}} {
		answer := w.consumeNow(a, "api")
		if answer.Granted == nil {
			t.Fatalf("got %+v, want a grant", answer)
		}
		got := strings.Join(answer.Granted.Report.Warnings, "\n")
		if !strings.Contains(got, "counts=daily") || !strings.Contains(got, "counts=weekly") {
			t.Errorf("with refill %v: got the warnings %q, want one for daily and one for weekly", a.Refill, got)
		}
	}
}

func TestATenantHasSpentSomethingIfAnyOfTheRefilledBudgetsWasNotFull(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		spent, refilled string
		wantFull        bool
	}{{"a", "", false}, {"b", "", false}, {"b", "b", false}, {"b", "a", true}} {
		w := newWorkload(t)
		own := map[string]map[string]Budget{"*": {"a": perHour(10, ""), "b": perHour(10, "")}}
		w.define("api", Definition{Limit: LimitMax, ShareBy: "tenant", Limits: &Limits{TenantBudgets: own}})
		cost := map[string]int64{"a": 0, "b": 0}
		cost[c.spent] = 5
		w.consumeNow(Acquire{Cost: cost, Attributes: map[string]string{"tenant": "acme"}}, "api")

		filled, err := w.state.Refill(w.now, "api", Refill{Tenant: "acme", Budget: c.refilled})

		testenv.NoError(t, err)
		if filled.TenantWasFull != c.wantFull {
			t.Errorf("%+v: got TenantWasFull %v", c, filled.TenantWasFull)
		}
	}
}
