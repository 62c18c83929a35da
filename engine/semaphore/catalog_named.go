package semaphore

import (
	"fmt"
	"slices"
	"time"
)

// This file decides whether the limit and the rates of a request become those of a semaphore, and for which of several
// semaphores a limit is meant. state_named.go explains the rules, and applies the result.

// replacementPause is the shortest time between two replacements of a rate or a limit while more than itemsPerSlice
// requests wait. A replacement may walk the queue, so one caller could otherwise stall the leader by alternating.
const replacementPause = time.Second

// planLimit reports whether the limit of a becomes the named limit of sem.
//
// A limiter replaces its limit, because no operator can resize a name for each user before a deployment. Any other
// request is refused, because a lock that two programs size differently is a bug. Only the limit's own owner may
// replace it, so adding a rate to a lock gives nobody the right to widen it.
//
// Unlike two rates, two limits that alternate cannot add up: each grant fits the limit in force, so a user never has
// more than the larger one. An overlap would need a history for each user, and would keep a raised limit from applying
// until the last old process had gone.
func (cat *catalog) planLimit(sem *semaphore, a *Acquire) (sets bool, _ *Error) {
	switch current := sem.named.Limit; {
	case a.Limit == current || !cat.isLimitFor(sem, a):
		return false, nil
	case current == 0:
		return true, nil
	case a.Limiter != nil && a.Holder.qualifiedUser() != sem.named.LimitOwner: // See limiterWarning.
		return false, nil
	case !a.PerUser || !isLimit(a.Limit) || a.Holder.qualifiedUser() != sem.named.LimitOwner:
		return false, limitMismatchError(sem, current, a.Limit)
	}
	return cat.mayReplace(sem, a), nil
}

// planRates returns the named rates of sem after a, and their history. Each is nil if it stays as it is.
func (cat *catalog) planRates(sem *semaphore, a *Acquire) (rates []Budget, history rateHistory, _ *Error) {
	current := sem.named.Rates
	if a.Rate == nil || (a.namesRates(current) && !sem.rateHistory.overlaps()) || !sem.takesRates() {
		return nil, nil, nil
	}
	named := a.rates()
	isForeign := func(b Budget) bool {
		return !slices.ContainsFunc(current, func(inForce Budget) bool { return sameRate(inForce, b) })
	}
	switch isOwner := sem.ownsRates(&a.Holder); {
	case current != nil && a.Arrival != 0: // A waiter that comes back is not refused for a rate that was replaced.
		return nil, nil, nil
	case !isOwner && slices.ContainsFunc(named, isForeign):
		return nil, nil, sem.rateMismatch()
	case current == nil:
		return named, nil, nil
	case !isOwner || !cat.mayReplace(sem, a):
		return nil, nil, nil
	}
	history = sem.rateHistory.after(cat.now, current, named)
	if rates = history.inForce(); sameRates(rates, current) {
		rates = nil
	}
	return rates, history, nil
}

// mayReplace reports whether a may replace the limit or the rates that its user owns now. A waiter that comes back may
// not, because what it names may be older.
func (cat *catalog) mayReplace(sem *semaphore, a *Acquire) bool {
	return a.Arrival == 0 && cat.now >= sem.queue.rateKeptUntil
}

// ownsRates reports whether a user may add, replace and refill the named rates of sem.
func (sem *semaphore) ownsRates(by *Holder) bool {
	hasOwner := sem.named.Rates != nil || sem.origin == originCallers
	return !hasOwner || (by.Principal == sem.named.Owner && by.Realm == sem.named.OwnerRealm)
}

// keepAdditions records that a has named the additions of sem, which puts off their expiry.
func (cat *catalog) keepAdditions(sem *semaphore, a *Acquire) {
	if sem.hasAddedLimit() && cat.isLimitFor(sem, a) {
		sem.added.limitUsedAt = cat.now
	}
	if sem.hasAddedRates() && a.Rate != nil {
		sem.added.ratesUsedAt = cat.now
	}
}

// isLimitFor reports whether the limit of a is meant for sem, and no operator has overridden it there. One limit covers
// all semaphores of a request. Say a asks for report and db with the limit 4, and db has a limit or does not exist yet.
// The 4 is then meant for db, and is not added to report.
func (cat *catalog) isLimitFor(sem *semaphore, a *Acquire) bool {
	if !sem.takesLimit() {
		return a.Limit != 0 && sem.origin == originCallers
	}
	return isLimit(a.Limit) && !slices.ContainsFunc(a.Wants, func(other Want) bool {
		return other.Semaphore != sem.name && !cat.nameTakesLimit(other.Semaphore)
	})
}

// nameTakesLimit is takesLimit for a name. The templates decide if the semaphore does not exist, or has not caught up
// with their last change.
func (cat *catalog) nameTakesLimit(name string) bool {
	if sem, ok := cat.semaphores.Get(name); ok && !cat.lagsBehindTemplates(sem) {
		return sem.takesLimit()
	}
	t := cat.templates.match(name)
	return t != nil && takesLimit(&t.Definition)
}

// addsLimitTo is isLimitFor for the waiter r, provided that sem takes a limit.
func (cat *catalog) addsLimitTo(sem *semaphore, r *request) bool {
	return isLimit(r.waiter.limit) && !cat.hasLimitBeside(sem, r)
}

// hasLimitBeside reports whether the limit of r may be meant for another of its semaphores than sem.
func (cat *catalog) hasLimitBeside(sem *semaphore, r *request) bool {
	return slices.ContainsFunc(r.semaphores, func(other *semaphore) bool {
		return other != sem && !cat.nameTakesLimit(other.name)
	})
}

// lockWithoutLimit returns a semaphore of r that is defined without a limit, if r names a limit that none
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

// limitMismatchError prints no resize command. The caller may be the one that is wrong, and a script that ran the
// command would give a lock a second holder.
func limitMismatchError(sem *semaphore, limit, named int) *Error {
	return &Error{
		Kind:      ErrLimitMismatch.Kind,
		Semaphore: sem.name,
		Limit:     limit,
		Yours:     named,
		Detail: fmt.Sprintf("%s has the limit %d, you said %d; all callers must name the same limit; "+
			"to change it, an operator must resize the semaphore or, with a name for each customer, put a template, "+
			"as /docs/semaphores#a-new-limit-in-your-code explains; see `permitd get NAME`", sem.name, limit, named),
	}
}

// rateMismatch returns the error for a user who names another rate than that of sem, and does not own it.
func (sem *semaphore) rateMismatch() *Error {
	current := "no rate"
	if rates := sem.named.Rates; rates != nil {
		current = "the rate " + ratesText(rates)
	}
	return &Error{
		Kind:      ErrLimitMismatch.Kind,
		Field:     "rate",
		Semaphore: sem.name,
		Detail: fmt.Sprintf("%s has %s, and only the user who created it may name another; leave the rate out, "+
			"or see /docs/rates#rates-that-requests-name", sem.name, current),
	}
}

// isAddedLimitInUse reports whether a holder or a waiter of sem would add its limit again.
func (cat *catalog) isAddedLimitInUse(sem *semaphore) bool {
	holds := func(r *request) bool { return !r.permits(sem).Uncounted && !cat.hasLimitBeside(sem, r) }
	waits := func(w *waiter) bool { return cat.addsLimitTo(sem, w.r) }
	return slices.ContainsFunc(sem.holders.Values(), holds) || sem.queue.lastWaiter(sem.queue.len(), waits) != nil
}
