package semaphore

import (
	"fmt"
	"slices"

	"github.com/permitd/permitd/engine/internal/budget"
)

// A consume with Peek or Refill passes the policies like any other, but joins no queue, pays nothing and leaves no
// record. A login limiter peeks before it checks a password, pays for a wrong one, and refills after a correct one.
//
// A peek with PeekCost asks whether the balances cover that cost. That is the caller's cost and not the policy's,
// because a policy can add a cost to any peek, and reading a balance must succeed even then.
//
// The answer to a peek waits for no write. It promises nothing, like any other read, and must not be slower than a
// prepaid consume. A refill changes a balance, and waits.
//
// Neither changes a definition. Only the refill of a template's rate may add a name, and so needs room.
// state_refill.go has the refills that operators make.

// validatePeekAndRefill is the part of Validate that concerns Peek and Refill.
func (a *Acquire) validatePeekAndRefill() error {
	field := "peek"
	if a.Refill {
		field = "refill"
	}
	switch {
	case !a.Peek && !a.Refill:
		return nil
	case a.Peek && a.Refill:
		return invalid(field, "cannot be combined with peek; its answer has the balances too")
	case !a.Consume || a.Wait != 0:
		return invalid(field, "is for a consume without wait")
	case a.AllFree:
		return invalid(field, "cannot be combined with all_free")
	case a.Refill && len(a.Wants) > 1:
		return invalid(field, "is for one semaphore")
	}
	return nil
}

// peekOrRefill answers a consume with Peek or Refill, unless it has to pass a policy first.
func (s *State) peekOrRefill(a *Acquire) (needsPolicy bool) {
	semaphores := make([]*semaphore, len(a.Wants))
	permits := make([]Permits, len(a.Wants))
	for i, want := range a.Wants {
		sem, err := s.catalog.findForRequest(a, want.Semaphore)
		if err != nil {
			s.fail(a.ID, err)
			return false
		}
		semaphores[i] = sem
		permits[i].Tenant = tenantName(&sem.def, &a.Holder, a.Attributes)
	}
	if !a.Weighed && slices.ContainsFunc(semaphores, (*semaphore).hasPolicyOrShadow) {
		return true
	}
	var err *Error
	if a.Refill && a.Limiter != nil {
		semaphores[0] = s.refillForLimiter(semaphores[0], a)
	} else if a.Refill {
		semaphores[0], err = s.refillRates(semaphores[0], a)
	}
	if err == nil {
		semaphores[0], err = s.withRatesOf(semaphores[0], a)
	}
	if err == nil && a.PeekCost != nil {
		err = s.checkPeekCost(a, semaphores, permits)
	}
	if err != nil {
		s.fail(a.ID, err)
		return false
	}
	report := s.budgets.report(semaphores, permits, a.PeekCost, a.Rate != nil)
	if refusal := s.budgets.refusalOfPeek(a, semaphores, permits); refusal != nil {
		refusal.Report = report
		s.emit(Event{ID: a.ID, Refused: refusal})
		return false
	}
	if a.Refill {
		semaphores[0].noteUnfilled(report)
	}
	s.emit(Event{ID: a.ID, Granted: &Lease{ID: a.ID, End: Never, Report: report}})
	return false
}

// checkPeekCost returns the error that a consume would get for the cost of a peek, whatever the balances are.
func (s *State) checkPeekCost(a *Acquire, semaphores []*semaphore, permits []Permits) *Error {
	for i, sem := range semaphores {
		err := sem.checkAffordable(permits[i].Tenant, a.PeekCost, false /* allFree */)
		if err == nil && a.Rate != nil && sem.hasAddedRates() {
			err = sem.checkBound(addedRates, 0 /* limit */, &permits[i], a.PeekCost)
		}
		if err != nil {
			return err
		}
	}
	if err := checkCostNames(semaphores, a.Cost); err != nil {
		return err
	}
	return s.catalog.checkAmounts(semaphores[0], a)
}

// withRatesOf returns sem, or a plan with the rates and the balances that a consume like a would find. Only a rate is
// refused, and not for a refill, which has passed its own check.
func (s *State) withRatesOf(sem *semaphore, a *Acquire) (*semaphore, *Error) {
	plan, err := s.planNamed(sem, a)
	if err != nil && err.Field == "rate" && !a.Refill {
		return nil, err
	}
	if plan != sem {
		s.budgets.define(plan)
	}
	return plan, nil
}

// refillRates carries out a.Refill. It returns sem, or the semaphore that it has created if sem is only a preview.
func (s *State) refillRates(sem *semaphore, a *Acquire) (*semaphore, *Error) {
	hasRate := false
	for name, b := range sem.def.AllBudgets {
		hasRate = hasRate || isRate(name, b)
	}
	fillsOperators := a.Operator != nil && hasRate && (sem.origin == originDeclared || sem.origin == originTemplate)
	if !fillsOperators || !SetsRate(&sem.def) { // The rate of a single tenant applies beside the named ones.
		if err := s.refillOwnRates(sem, a); err != nil || !fillsOperators {
			return sem, err
		}
	}
	sem, err := s.findOrCreate(sem.name, a.Holder.Principal)
	if err != nil {
		return nil, err.(*Error)
	}
	fill := func(balance *budget.Balance, budgets map[string]Budget) {
		for name, b := range budgets {
			if isRate(name, b) {
				balance.Fill(name, sem.unpaidFence, nil /* kept */) // Only a quota keeps anything as spent.
			}
		}
	}
	s.noteNewBudgets(sem)
	s.changes.markUsageDirty(sem)
	fill(&sem.budgets, sem.def.LimitsOrNone().Budgets)
	for key, balance := range s.budgets.ledger.Range(tenantKey(sem.name, ""), "") {
		fill(balance, s.catalog.rulesOfKey(key).Budgets)
	}
	s.queues.updateTenantCandidates(sem)
	s.queues.balanceChanged(sem)
	if s.onRefill != nil {
		s.onRefill(s.describe(sem), a.Holder, *a.Operator)
	}
	return sem, nil
}

// OnRefill sets the callback for each consume that fills an operator's rates. f runs within the calls of State, and
// must not change the State.
func (s *State) OnRefill(f func(Semaphore, Holder, Operator)) { s.onRefill = f }

// refillOwnRates fills the rates that requests have named for sem. Only their owner may do that, and only by naming
// exactly these rates. Otherwise a route with 100/h could refill one with 3/h.
func (s *State) refillOwnRates(sem *semaphore, a *Acquire) *Error {
	if sem.named.Rates == nil && !SetsRate(&sem.def) {
		return nil // There is nothing to fill.
	}
	if a.Rate == nil && sem.named.Rates != nil {
		return invalid("refill", "needs rate, and fills only that rate")
	}
	if !a.namesRates(sem.named.Rates) || !sem.ownsRates(&a.Holder) {
		return &Error{
			Kind:      ErrLimitMismatch.Kind,
			Field:     "refill",
			Semaphore: sem.name,
			Detail: fmt.Sprintf("%s has another rate, or that of an operator or another user; a caller can refill only "+
				"its own rate, by naming exactly the one in force, and an operator's with the scope operate; "+
				"see /docs/stepping-in#refilling-a-budget", sem.name),
		}
	}
	if balance := sem.rateBalance(); sem.wasAdded() {
		balance.Fill("", s.leases.fence, nil /* kept */) // Only a quota keeps anything as spent.
		s.queues.balanceChanged(sem)
		s.setAlarm(&sem.alarm, s.now) // The name may be forgotten sooner now.
	}
	return nil
}
