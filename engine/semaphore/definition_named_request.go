package semaphore

import (
	"cmp"
	"slices"
)

// Say an operator's template r* has only a rate, and a request for report names the limit 1. The caller relies on that
// lock, so report gets the limit 1 as an addition to the operator's definition (definition_named.go). A semaphore
// "takes" a limit or rates if its operator has left them to requests in this way.
//
// This file makes the additions of a new request, in two steps. checkAdditions finds out whether the request could be
// served with them, and applyAdditions makes them. All checks come first, so a request that fails adds nothing.
//
// Throughout, a is a new request, r is one that is known already, and sem.named() is the limit and the rates that
// earlier requests have given sem.

// nameTakesLimit reports whether an operator has defined a name without a limit. The templates decide if the semaphore
// does not exist, or has not caught up with their last change.
func (s *State) nameTakesLimit(name string) bool {
	if sem, ok := s.semaphores.Get(name); ok && (sem.declared || sem.generation == s.templates.generation) {
		return sem.takesLimit()
	}
	t := s.templates.match(name)
	return t != nil && takesLimit(&t.Definition)
}

// addsLimit reports whether the limit of a is meant for sem, because an operator has defined sem without one. One limit
// covers all semaphores of a request. Say a asks for report and db with the limit 4, and db has a limit or is left to
// requests to define. The 4 is then meant for db, and report gets no limit.
func (s *State) addsLimit(sem *semaphore, a *Acquire) bool {
	return isLimit(a.Limit) && sem.takesLimit() && !slices.ContainsFunc(a.Wants, func(other Want) bool {
		return other.Semaphore != sem.name && !s.nameTakesLimit(other.Semaphore)
	})
}

// addsLimitTo is addsLimit for the waiter r, provided that sem takes a limit.
func (s *State) addsLimitTo(sem *semaphore, r *request) bool {
	return isLimit(r.waiter.limit) && !s.hasLimitBeside(sem, r)
}

// hasLimitBeside reports whether the limit of r may be meant for another of its semaphores than sem.
func (s *State) hasLimitBeside(sem *semaphore, r *request) bool {
	return slices.ContainsFunc(r.semaphores, func(other *semaphore) bool {
		return other != sem && !s.nameTakesLimit(other.name)
	})
}

// lockWithoutLimit returns a semaphore of r that an operator has defined without a limit, if r names a limit that none
// of its semaphores has. Otherwise it returns nil.
func (r *request) lockWithoutLimit() *semaphore {
	hasIt := func(sem *semaphore) bool { return sem.def.Limit == r.waiter.limit || sem.isLimitedFor(r) }
	if len(r.semaphores) == 1 || !isLimit(r.waiter.limit) || slices.ContainsFunc(r.semaphores, hasIt) {
		return nil
	}
	if i := slices.IndexFunc(r.semaphores, (*semaphore).takesLimit); i >= 0 {
		return r.semaphores[i]
	}
	return nil
}

// mayAdd reports whether a names a limit or a rate that the operator's definition of sem lacks.
func (sem *semaphore) mayAdd(a *Acquire) bool {
	return !sem.definedByCallers() && ((isLimit(a.Limit) && sem.takesLimit()) || (a.Rate != nil && sem.takesRates()))
}

// checkAdditions returns an error if sem, which is a.Wants[i], could not serve a with the additions that a leaves it.
// Call it only if mayAdd holds. It checks the limit, and then the rates:
//
//   - A limit that differs from the one added earlier is a mismatch, unless a comes from a web route's limiter of the
//     user who has added that limit. If a may not replace the limit just now, the lower of the two counts.
//   - The permits that a asks for must fit under the limit.
//   - planRates returns the rates that sem would have after a, or nil if they stay. They must not be too many, and the
//     cost of a must fit into their budgets.
func (s *State) checkAdditions(sem *semaphore, a *Acquire, i int) *Error {
	n := sem.named()
	addsLimit := s.addsLimit(sem, a)
	limit := a.Limit
	if addsLimit && n.Limit != 0 && n.Limit != a.Limit && !s.replacesLimit(sem, a, n.Limit) {
		if !sem.mayReplaceLimit(a) {
			return limitMismatchError(sem, n.Limit, a.Limit)
		}
		limit = min(limit, n.Limit)
	}
	if addsLimit || (n.Limit != 0 && n.Limit == a.Limit) {
		if err := sem.checkUnderLimit(limit, new(requestedPermits(a, i, sem))); err != nil {
			return err
		}
	}
	if a.Rate == nil || !sem.takesRates() {
		return nil
	}
	cost := a.Cost
	if !a.Weighed && sem.hasPolicyOrShadow() { // The policy may change the cost, and the checks then run again.
		cost = nil
	}
	rates, _, err := s.planRates(sem, a)
	switch {
	case err != nil:
		return err
	case rates == nil:
		return sem.checkAddedCost(sem.added.budgets, cost)
	case len(rates)+len(sem.def.LimitsOrNone().Budgets) > BudgetsMax:
		return tooManyRates(sem)
	case n.Rates == nil && !sem.declared:
		err = s.makeRoomForRate(a, sem)
	}
	return cmp.Or(err, sem.checkAddedCost(budgetsOfRates(rates, &sem.def), cost))
}

// checkUnderLimit returns an error if the permits p could never be granted under an added limit. It asks a stand-in
// for sem that has this limit.
func (sem *semaphore) checkUnderLimit(limit int, p *Permits) *Error {
	if p.Weight <= limit {
		return nil
	}
	limited := semaphore{name: sem.name, def: Definition{Limit: limit, Policy: sem.def.Policy}}
	return limited.checkServable(p, false /* wantsSeveral */)
}

// checkAddedCost returns an error if cost exceeds what a budget of added rates can hold, or has a misspelt name. It
// asks a stand-in for sem that has only these budgets.
func (sem *semaphore) checkAddedCost(budgets map[string]Budget, cost map[string]int64) *Error {
	if len(cost) == 0 {
		return nil
	}
	rated := semaphore{name: sem.name, def: Definition{Limits: &Limits{Budgets: budgets}}, ownCosts: rateCosts}
	return cmp.Or(
		rated.checkAffordable("" /* share */, cost, false /* allFree */),
		checkCostNames([]*semaphore{sem, &rated}, cost),
	)
}

// rateCosts are the costs that rates of requests count.
var rateCosts = []string{rateBudget}

// applyAdditions gives sem the limit and the rates of a, which has passed checkAdditions. The revision stays, because
// the operator's definition does.
func (s *State) applyAdditions(sem *semaphore, a *Acquire) {
	n, changed := sem.named(), false
	addsLimit, addsRates := s.addsLimit(sem, a), a.Rate != nil && sem.takesRates()
	if addsLimit && (n.Limit == 0 || s.replacesLimit(sem, a, n.Limit)) {
		if n.Limit != 0 {
			s.rejectOtherLimits(sem, a.Limit)
		}
		n.Limit, n.LimitOwner, changed = a.Limit, a.Holder.qualifiedUser(), true
	}
	if addsRates {
		rates, history, _ := s.planRates(sem, a)
		s.setRateHistory(sem, history)
		if rates != nil {
			n.Rates, changed = rates, true
			n.Owner, n.OwnerRealm = a.Holder.Principal, a.Holder.Realm
		}
	}
	if changed {
		s.redefineForRequests(sem, sem.def, s.newAdditions(sem, &sem.def, n, sem.addedBalance()))
	}
	if addsLimit {
		sem.added.limitUsedAt = s.now
	}
	if addsRates {
		sem.added.ratesUsedAt = s.now
	}
}
