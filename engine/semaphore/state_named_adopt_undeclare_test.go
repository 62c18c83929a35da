package semaphore

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// state_named_adopt_test.go compares adoption with a model. This file has the rules of Undeclare that the model leaves
// out.

func (w *workload) mustDeclare(name string, d Definition) Semaphore {
	w.Helper()
	sem, _, err := w.state.Put(w.now, time.Time{}, name, d, Condition{}, "admin")
	testenv.NoError(w.T, err)
	return sem
}

func (w *workload) mustUndeclare(name string) Semaphore {
	w.Helper()
	sem, err := w.state.Undeclare(w.now, time.Unix(1, 0), name, Condition{}, "ops")
	testenv.NoError(w.T, err)
	return sem
}

func TestUndeclareRecordsItsOperatorAndOnlyThatOperatorMayRetryIt(t *testing.T) {
	w := newWorkload(t)
	read := Condition{IfRev: w.mustDeclare("db", Definition{Limit: 1}).Rev}
	w.mustUndeclare("db")
	w.failover()

	retried, retryErr := w.state.Undeclare(w.now, time.Unix(2, 0), "db", read, "ops")
	_, otherErr := w.state.Undeclare(w.now, time.Unix(2, 0), "db", read, "other")

	if retryErr != nil || retried.ChangedBy != "ops" || retried.ChangedAt.Unix() != 1 {
		t.Errorf("the retry got a change by %q at %d and the error %v, want the first change, by ops at 1",
			retried.ChangedBy, retried.ChangedAt.Unix(), retryErr)
	}
	if !errors.Is(otherErr, ErrRevMismatch) {
		t.Errorf("another operator got %v, want ErrRevMismatch", otherErr)
	}
}

func TestAWaiterAdoptsEvenIfItsClientIsAway(t *testing.T) {
	w := newWorkload(t)
	w.mustDeclare("db", Definition{Limit: 1})
	w.consumeAt("db", "anna", 0, asLease)
	w.consumeAt("db", "anna", 5, asLease, withLimit, func(a *Acquire) {
		a.Key, a.Wait = "job", time.Second
	})
	w.run(2 * time.Second) // The wait is over, and the key keeps the place.

	w.mustUndeclare("db")

	w.expectRateAndLimit("after undeclare", "db", perDay(5), 1)
}

func TestAnUndeclaredNameGetsAWholeHourHoweverLongItWasIdle(t *testing.T) {
	w := newWorkload(t)
	w.mustDeclare("db", Definition{Limit: 1})
	w.run(2 * UnusedKept)
	w.mustUndeclare("db")

	w.run(UnusedKept - time.Second)
	w.expectNames("db")
	w.run(time.Second)
	w.expectNames()
}

func TestAUserWithoutRoomForRatesAdoptsNoLockWithARate(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 4)
	w.useLocks("anna", "db")
	w.consumeAt("a", "anna", 5)
	w.consumeAt("b", "anna", 5)
	w.mustDeclare("db", Definition{Limit: 1})
	w.mustUndeclare("db")

	w.expectKind("a request with a rate", w.consumeAt("db", "anna", 5, withLimit), ErrTooMany)

	if limits := w.mustFind("db").def.Limits; limits != nil {
		t.Errorf("got the budgets %+v, want none", limits.Budgets)
	}
}

func TestUndeclareIgnoresTheConditionIfAbsent(t *testing.T) {
	w := newWorkload(t)
	w.mustDeclare("db", Definition{Limit: 1})

	_, err := w.state.Undeclare(w.now, time.Unix(1, 0), "db", Condition{IfAbsent: true}, "ops")

	if declared := w.mustFind("db").origin == originDeclared; err != nil || declared {
		t.Errorf("got the error %v and declared=%v, want neither", err, declared)
	}
}

// Only a deleted trial has tenants when it is adopted. There are more of them than the ledger sweeps in one step.
func TestAnAdoptionDropsTheBalancesOfAllTenantsImmediately(t *testing.T) {
	w := newWorkload(t)
	perTenant := map[string]map[string]Budget{"*": {rateBudget: perDay(1)}}
	w.define("d*", Definition{Limit: 5, ObserveOnly: true, ShareBy: "user", Limits: &Limits{TenantBudgets: perTenant}})
	w.consumeAt("db", "holder", 0, asLease)
	for i := range 1000 {
		w.consumeAt("db", fmt.Sprint("tenant", i), 0)
	}
	w.mustDeleteTemplate("d*")
	before := w.state.BalanceAllowance().Used

	w.expectKind("the adoption", w.consumeAt("db", "anna", 0, func(a *Acquire) { a.Limit = 5 }), nil)

	if after := w.state.BalanceAllowance().Used; before == 0 || after != 0 {
		t.Errorf("got %d bytes of balances before the adoption and %d after it, want some and then none", before, after)
	}
}
