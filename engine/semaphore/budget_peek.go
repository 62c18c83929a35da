package semaphore

import (
	"fmt"
	"slices"
)

// A consume with Peek or Refill passes the policies like any other, but joins no queue, pays nothing and leaves no
// record. A login limiter peeks before it checks a password, pays for a wrong one, and refills after a correct one.
//
// Neither changes a definition or adds a name, so neither needs any room.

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
	case a.Refill && a.Rate == nil:
		return invalid(field, "needs rate, and fills only that rate")
	}
	return nil
}

// peekOrRefill answers a consume with Peek or Refill, unless it has to pass a policy first.
func (s *State) peekOrRefill(a *Acquire) (needsPolicy bool) {
	semaphores := make([]*semaphore, len(a.Wants))
	permits := make([]Permits, len(a.Wants))
	for i, want := range a.Wants {
		sem, err := s.findForPeek(a, want.Semaphore)
		if err != nil {
			s.fail(a.ID, err)
			return false
		}
		semaphores[i] = sem
		permits[i].Share = shareName(&sem.def, &a.Holder, a.Attributes)
	}
	if !a.Weighed && slices.ContainsFunc(semaphores, (*semaphore).hasPolicyOrShadow) {
		return true
	}
	var err *Error
	if a.Refill {
		err = s.refillOwnRates(semaphores[0], a)
	}
	if err == nil {
		semaphores[0], err = s.withRatesOf(semaphores[0], a)
	}
	if err != nil {
		s.fail(a.ID, err)
		return false
	}
	report := s.report(semaphores, permits, nil /* cost */, a.Rate != nil)
	s.emit(Event{ID: a.ID, Granted: &Lease{ID: a.ID, End: Never, Report: report}})
	return false
}

// findForPeek returns the semaphore of this name, or a preview of the one that a would create.
func (s *State) findForPeek(a *Acquire, name string) (*semaphore, *Error) {
	sem, exists := s.semaphores.Get(name)
	if !exists {
		sem = s.fromTemplate(name)
	}
	switch {
	case a.Limit == 0 && a.Rate == nil && (sem == nil || sem.orphaned):
		return nil, unknownSemaphore(name)
	case sem == nil:
		sem = s.newSemaphore(name, a.ownDefinition())
		sem.creator, sem.creatorRealm = a.Holder.Principal, a.Holder.Realm
	}
	return sem, nil
}

// withRatesOf returns sem, or a preview with the rates and the balances that a consume like a would find.
func (s *State) withRatesOf(sem *semaphore, a *Acquire) (*semaphore, *Error) {
	if a.Rate == nil || (!sem.definedByCallers() && !sem.takesRates()) {
		return sem, nil
	}
	rates, _, err := s.planRates(sem, a)
	if err != nil && !a.Refill { // A refill has passed its own check, which a name without a rate always does.
		return nil, err
	}
	if rates == nil {
		return sem, nil
	}
	if !sem.definedByCallers() {
		preview := new(*sem)
		preview.added = s.newAdditions(sem, &sem.def, Named{Rates: rates}, sem.addedBalance())
		return preview, nil
	}
	preview := s.newSemaphore(sem.name, withRates(sem.def, rates))
	preview.budgets.Inherit(inheritedBuckets(&sem.budgets, preview.def.Limits.Budgets))
	s.defineBudgets(preview)
	return preview, nil
}

// refillOwnRates fills the rates that requests have named for sem. Only their owner may do that, and only by naming
// exactly these rates. Otherwise a route with 100/h could refill one with 3/h.
func (s *State) refillOwnRates(sem *semaphore, a *Acquire) *Error {
	if !sem.hasAddedRates() && !SetsRate(&sem.def) {
		return nil // There is nothing to fill.
	}
	if !sem.hasRatesOf(a) || !sem.ownsRates(&a.Holder) {
		return &Error{
			Kind:      ErrLimitMismatch.Kind,
			Field:     "refill",
			Semaphore: sem.name,
			Detail: fmt.Sprintf("%s has another rate, or that of an operator or another user; a caller can refill only "+
				"its own rate, by naming exactly the one in force; see /docs/stepping-in#refilling-a-budget", sem.name),
		}
	}
	if balance := sem.rateBalance(); sem.wasAdded() {
		balance.Fill("", s.fence, nil /* kept */) // Only a quota keeps anything as spent.
		s.balanceChanged(sem)
		s.setAlarm(&sem.alarm, s.now) // The name may be forgotten sooner now.
	}
	return nil
}
