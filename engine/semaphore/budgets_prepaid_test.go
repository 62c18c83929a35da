package semaphore

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// A busy rate is prepaid: its record counts the refill of up to 100 ms (PrepayMax) as spent, so that consumes need no
// write meanwhile. The record must never leave the next leader more tokens than there are.
//
// A workload (workload_test.go) drives a State in virtual time, and rate(amount, per, burst) defines the budget
// "tokens". w.do runs calls on a State, in the script language of script_test.go, and returns what they print.

// auditRates returns an error if a rate's record has more tokens than the state, or fewer than prepaying explains.
func auditRates(s *State, semaphores []*semaphore, records map[string]string) error {
	balances := map[string]*budget.Balance{}
	for _, sem := range semaphores {
		all := sem.budgets.Copy()
		all.Join(sem.addedBalance())
		balances[usagePrefix+sem.name] = &all
	}
	for key, b := range s.budgets.ledger.Range("", "") {
		balances[budget.RecordPrefix+key] = b
	}
	for key, b := range balances {
		for actual := range b.Buckets {
			status := actual.Status(s.now)
			if status.Budget.Window != "" {
				continue
			}
			stored, err := storedTokens(s, records[key], status)
			if err != nil {
				return fmt.Errorf("the record %q: %w", key, err)
			}
			prepaidMax := int64(float64(status.Budget.Amount) * float64(budget.PrepayMax) / float64(status.Budget.Per))
			if stored > status.Balance || stored < status.Balance-prepaidMax {
				return fmt.Errorf("the record %q leaves %d in %s, which has %d",
					key, stored, status.Name, status.Balance)
			}
		}
	}
	return nil
}

// storedTokens returns the tokens that a new leader would find in the given rate, if it loaded the record value now.
func storedTokens(s *State, value string, status BudgetStatus) (int64, error) {
	record, err := decode[budget.Record](value)
	var b budget.Balance
	s.budgets.ledger.Define(&b, budget.Rules{Budgets: map[string]Budget{status.Name: status.Budget}}, 0)
	b.Restore(record)
	for bucket := range b.Buckets {
		return bucket.Tokens(s.now), err
	}
	return 0, err
}

// Consumes come at most 15 ms apart, mixed with leases, edits and failovers. The workload runs auditRates after each.
func TestSimulationOfBusyRates(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		w, name := newWorkload(t), pick(random, "api", "api*")
		define := func() {
			drawRate := func() map[string]Budget {
				return rate(pick[int64](random, 170, 3000), time.Second, pick[int64](random, 3, 40, 5000))
			}
			w.define(name, pick(random,
				Definition{Limits: &Limits{Budgets: drawRate()}},
				Definition{
					ShareBy: "tenant", Limits: &Limits{TenantBudgets: map[string]map[string]Budget{"*": drawRate()}},
				},
				Definition{
					ShareBy: "tenant",
					Limits:  &Limits{Budgets: drawRate(), TenantBudgets: map[string]map[string]Budget{"0": drawRate()}},
				},
			))
		}
		define()
		prepaid := 0
		for range 200 {
			a := client{name: pick(random, "0", "0", "1"), cost: random.Int64N(4)}.request(0)
			switch {
			case random.oneIn(50):
				w.failover()
			case random.oneIn(50):
				define()
			case random.oneIn(20):
				if e := w.acquireNow(a); e.Granted != nil {
					w.release(e.Granted, Usage{Used: tokens(random.Int64N(30))})
				}
			default:
				a.Consume = true
				if w.acquireNow(a).Prepaid > 0 {
					prepaid++
				}
			}
			w.run(time.Duration(random.Int64N(int64(15 * time.Millisecond))))
		}
		if prepaid == 0 {
			t.Error("each consume needed a write")
		}
	})
}

// Only a plain consume whose budgets are all busy rates is prepaid. Rare or costly calls, slow rates and quotas need a
// write each time. So do calls with no budget, or with a key, a group, a slot name, a MinHold or a lease.
func TestOnlyAConsumeOfABusyRateNeedsNoWrite(t *testing.T) {
	const fast = " rate=1000/1s"
	for _, test := range []struct {
		definitions []string
		call        string
		every       time.Duration
		// want is how many of 20 calls need no write. The first finds the rate not busy, the second writes the
		// prepayment, and the call at 100 ms renews it. That leaves 17.
		want int
	}{
		{[]string{"put api" + fast}, "consume api", 10 * time.Millisecond, 17},
		{[]string{"template api* " + fast}, "consume api", 10 * time.Millisecond, 17},
		{[]string{"put api" + fast, "put db" + fast}, "consume api db", 10 * time.Millisecond, 17},
		{[]string{"put api" + fast}, "consume api", budget.PrepayMax, 0},
		{[]string{"put api" + fast + " burst=5000"}, "consume api cost=200", 10 * time.Millisecond, 0},
		{[]string{"put api rate=5/1s burst=100"}, "consume api", 10 * time.Millisecond, 0},
		{[]string{"put api quota=1000/day"}, "consume api", 10 * time.Millisecond, 0},
		{[]string{"put api quota=1000/day" + fast}, "consume api", 10 * time.Millisecond, 0},
		{
			[]string{"put api quota=1000/day share_by=tenant share_rate=1000/1s"},
			"consume api tenant=a", 10 * time.Millisecond, 0,
		},
		{[]string{"put api quota=1000/day", "put db" + fast}, "consume api db", 10 * time.Millisecond, 0},
		{[]string{"put api limit=100"}, "consume api", 10 * time.Millisecond, 0},
		{[]string{"put api" + fast, "put db limit=100"}, "consume api db", 10 * time.Millisecond, 0},
		{[]string{"put api limit=100 min_hold=1s" + fast}, "consume api", 10 * time.Millisecond, 0},
		{[]string{"put api limit=2 slots=a,b" + fast}, "consume api", 10 * time.Millisecond, 0},
		{[]string{"put api" + fast}, "consume api key=NUMBER", 10 * time.Millisecond, 0},
		{[]string{"put api rate=5/1s", "put api" + fast}, "consume api key=NUMBER", 10 * time.Millisecond, 0},
		{[]string{"put api" + fast}, "consume api supersede=x wait=1s", 10 * time.Millisecond, 0},
		{[]string{"put api limit=100" + fast}, "acquire api", 10 * time.Millisecond, 0},
	} {
		w, prepaid := newScriptRunner(), 0
		w.do(t, test.definitions...)
		for i := range 20 {
			w.do(t, strings.ReplaceAll("rNUMBER: "+test.call, "NUMBER", fmt.Sprint(i)))
			if !strings.Contains(w.out.String(), "< consumed") && !strings.Contains(w.out.String(), "< granted") {
				t.Fatalf("%v: got %q, want it consumed or granted", test, w.out.String())
			}
			prepaid += strings.Count(w.out.String(), "paid in advance")
			w.do(t, fmt.Sprint("after ", test.every))
		}
		if prepaid != test.want {
			t.Errorf("%v: %d calls were paid in advance, want %d", test, prepaid, test.want)
		}
	}
}

// Two consumes use up the common budget, and prepay the tenant's rate. An edit then drops the common budget. A failover
// could lose that edit, so the next grant must wait for the edit's batch. Event.Prepaid names the batch to wait for.
func TestAPrepaidTenantWaitsForAnEditOfItsSemaphore(t *testing.T) {
	for _, name := range []string{"api", "api*"} {
		w, tenants := newWorkload(t), map[string]map[string]Budget{"*": rate(1000, time.Second, 1000)}
		a := client{name: "acme", cost: 1}.request(0)
		a.Consume = true
		w.define(name, Definition{
			ShareBy: "tenant", Limits: &Limits{Budgets: rate(2, time.Hour, 2), TenantBudgets: tenants},
		})
		w.acquireNow(a)
		w.acquireNow(a)
		before := w.state.Batch()
		w.define(name, Definition{ShareBy: "tenant", Limits: &Limits{TenantBudgets: tenants}})
		w.run(0)
		if e := w.acquireNow(a); e.Granted == nil || e.Prepaid <= before {
			t.Errorf("%s: %+v, want a grant that waits for the edit, which came after batch %d", name, e, before)
		}
	}
}
