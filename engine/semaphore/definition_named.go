package semaphore

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// A declaration or a template overrides only what it sets. Say the template r* has only a rate, and a request for
// report names the limit 1. report then has the rate of the template and the limit of the request, and is still a lock.
//
// What requests add in this way is called an addition. It is kept apart from semaphore.def, which stays the operator's,
// and it binds only the requests that name such a thing (queue_additions.go). This file lets additions come and go.
//
// Invariant: no request is granted beyond the limit or the rate that it named, unless an operator has set that very
// thing. RATIONALE.md lists the bounded exceptions, and the paths that could break this.

// Named is the limit and the rates that requests have named. Its zero fields stand for what they have not named.
type Named struct {
	Limit int `json:"l,omitempty"`
	// LimitOwner is the Holder.qualifiedUser whose limiters may replace Limit.
	LimitOwner string `json:"lo,omitempty"`
	// Rates is sorted by period.
	Rates []Budget `json:"r,omitempty"`
	// Owner and OwnerRealm are the user who may replace or refill the rates.
	Owner      string `json:"o,omitempty"`
	OwnerRealm string `json:"or,omitempty"`
}

// additions is what requests have added to an operator's definition. It has a limit, rates or both.
type additions struct {
	Named
	// budgets has a budget for each of Rates, under a name that the definition does not use.
	budgets map[string]Budget
	balance budget.Balance
	// limitUsedAt and ratesUsedAt are when a request that names such a thing was last seen.
	limitUsedAt, ratesUsedAt time.Duration
}

// isLimit reports whether an Acquire.Limit or a Definition.Limit limits anything.
func isLimit(limit int) bool { return limit != 0 && limit != LimitMax }

// SetsRate reports whether d has a budget with a rate that counts requests. A quota is no rate.
func SetsRate(d *Definition) bool {
	isRate := func(name string, b Budget) bool { return b.Per > 0 && cmp.Or(b.Counts, name) == rateBudget }
	if isRate(rateBudget, d.LimitsOrNone().Budgets[rateBudget]) { // This spares the usual request a walk over maps.
		return true
	}
	for name, b := range d.AllBudgets {
		if isRate(name, b) {
			return true
		}
	}
	return false
}

// takesLimit and takesRates report whether an operator's definition leaves that to requests. A trial enforces nothing.
func takesLimit(d *Definition) bool { return d.Limit == LimitMax && !d.ObserveOnly }
func takesRates(d *Definition) bool { return !SetsRate(d) && !d.ObserveOnly }

// takesLimit reports whether an operator has defined sem without a limit.
func (sem *semaphore) takesLimit() bool { return takesLimit(&sem.def) && !sem.definedByCallers() }

// takesRates reports whether an operator has defined sem without a rate.
func (sem *semaphore) takesRates() bool {
	return sem.hasAddedRates() || (!sem.definedByCallers() && takesRates(&sem.def))
}

func (sem *semaphore) hasAddedLimit() bool { return sem.added != nil && sem.added.Limit != 0 }

func (sem *semaphore) hasAddedRates() bool { return sem.added != nil && sem.added.Rates != nil }

// named returns what requests have named for sem, whether they have defined it or added to its definition.
func (sem *semaphore) named() (n Named) {
	switch {
	case sem.added != nil:
		return sem.added.Named
	case !sem.definedByCallers():
		return Named{}
	case isLimit(sem.def.Limit):
		n.Limit = sem.def.Limit
		n.LimitOwner = (&Holder{Principal: sem.creator, Realm: sem.creatorRealm}).qualifiedUser()
	}
	n.Rates = RatesOf(&sem.def)
	n.Owner, n.OwnerRealm = sem.creator, sem.creatorRealm
	return n
}

// addedBalance returns the balance of the added rates of sem, which may have no budgets.
func (sem *semaphore) addedBalance() *budget.Balance {
	if !sem.hasAddedRates() {
		return &noBalance
	}
	return &sem.added.balance
}

// withNamed returns the operator's definition d together with what requests have added to it. n may be nil.
func withNamed(d Definition, n *Named) Definition {
	if n == nil {
		return d
	}
	d.Limit = cmp.Or(n.Limit, d.Limit)
	if n.Rates != nil {
		l := *d.LimitsOrNone()
		l.Budgets = budgetsOfRates(n.Rates, &d)
		maps.Copy(l.Budgets, d.LimitsOrNone().Budgets)
		d.Limits = &l
	}
	return d
}

// addedOrNil returns a copy of what requests have added to sem, or nil.
func (sem *semaphore) addedOrNil() *Named {
	if sem.added == nil {
		return nil
	}
	return new(sem.added.Named)
}

// InForce returns the semaphore as the requests that name a limit and a rate find it. Without Status.Named, that is s.
func (s *Semaphore) InForce() *Semaphore {
	n := s.Status.Named
	if n == nil {
		return s
	}
	s = new(*s)
	s.Definition = withNamed(s.Definition, n)
	if st := &s.Status; n.Limit != 0 {
		untaken := n.Limit - (st.InUse + st.Cooling - st.Uncounted)
		st.Available = max(0, untaken)
		st.OverCommitted = max(0, -untaken)
	}
	return s
}

// newAdditions returns the additions n to the definition d of sem, or nil if n is empty. Their rates continue from the
// buckets of old. It changes nothing.
func (s *State) newAdditions(sem *semaphore, d *Definition, n Named, old *budget.Balance) *additions {
	if n.Rates == nil {
		n = Named{Limit: n.Limit, LimitOwner: n.LimitOwner}
	}
	if n.Limit == 0 {
		n.LimitOwner = ""
	}
	if n.Limit == 0 && n.Rates == nil {
		return nil
	}
	added := &additions{Named: n, budgets: budgetsOfRates(n.Rates, d), limitUsedAt: s.now, ratesUsedAt: s.now}
	if sem.hasAddedLimit() {
		added.limitUsedAt = sem.added.limitUsedAt
	}
	if sem.hasAddedRates() {
		added.ratesUsedAt = sem.added.ratesUsedAt
	}
	rules := s.rules(added.budgets, s.recentLoss(), s.fence)
	rules.KeepsDebt = true // Otherwise a caller could shed a debt by naming a smaller burst.
	added.balance.Inherit(inheritedBuckets(old, added.budgets))
	s.ledger.Define(&added.balance, rules, 0 /* backoffMax */)
	return added
}

// setAdditions gives sem, which is part of the state, these additions or none. The caller must see to the waiters and
// the records, as redefineWith does.
func (s *State) setAdditions(sem *semaphore, added *additions) {
	if sem.added != added && (added == nil || added.Rates == nil) && !sem.definedByCallers() {
		sem.rateHistory = nil
	}
	sem.added = added
	if !sem.hasAddedRates() {
		return
	}
	added.balance.OnChange = sem.budgets.OnChange
	if !sem.declared && sem.creator != added.Owner { // The name counts in the owner's room for rates.
		s.leaveRoute(sem)
		sem.creator, sem.creatorRealm = added.Owner, added.OwnerRealm
		sem.memory.Release()
		sem.memory = s.memory.Charge(sem.creator, s.footprint(sem))
		sem.created.Release()
		sem.created = s.created.Charge(sem.creator, 1)
	}
}

// redefineByOperator gives sem the operator's definition d, and keeps those parts of n that d does not set. n is what
// sem.named returned before the change began. If sem loses its limit or its rate, that of the last waiter takes its
// place. Otherwise the waiters of a lock would all be granted together.
func (s *State) redefineByOperator(sem *semaphore, d Definition, n Named) {
	old := sem.addedBalance()
	switch {
	case !takesRates(&d):
		n.Rates, sem.rateHistory = nil, nil
		sem.budgets.Join(old) // The operator's rate continues from the added one.
	case n.Rates != nil && sem.added == nil: // The callers' rates become an addition.
		old = new(sem.budgets.Copy())
		sem.budgets.Inherit(nil)
	case n.Rates == nil && (sem.hasAddedRates() || !takesRates(&sem.def)):
		old, sem.rateHistory = &noBalance, nil
		if r := sem.queue.lastWaiter(sem.queue.len(), namesRate); r != nil {
			n.Rates = r.naming().rates()
			n.Owner, n.OwnerRealm = r.lease.Holder.Principal, r.lease.Holder.Realm
		}
	}
	switch {
	case !takesLimit(&d):
		n.Limit = 0
	case n.Limit == 0 && (sem.hasAddedLimit() || !takesLimit(&sem.def)):
		if r := sem.queue.lastWaiter(sem.queue.len(), func(w *waiter) bool { return s.addsLimitTo(sem, w.r) }); r != nil {
			n.Limit, n.LimitOwner = r.waiter.limit, r.lease.Holder.qualifiedUser()
			s.rejectOtherLimits(sem, n.Limit)
		}
	}
	s.redefineWith(sem, d, s.newAdditions(sem, &d, n, old))
}

// rejectOtherLimits rejects the waiters for several semaphores that would add another limit to sem. Only an equal added
// limit binds such a request (bondsOf), so they would all be granted together.
func (s *State) rejectOtherLimits(sem *semaphore, limit int) {
	for _, e := range sem.queue.list(sem.queue.len()) {
		if r := e.r; len(r.semaphores) > 1 && r.waiter.limit != limit && s.addsLimitTo(sem, r) {
			s.reject(r, limitMismatchError(sem, limit, r.waiter.limit))
		}
	}
}

// DropNamed makes a semaphore forget the limit, the rates or both that requests have added, and returns it. Those of
// the last waiter take their place. The only error is ErrUnknownSemaphore.
func (s *State) DropNamed(now time.Duration, name string, limit, rates bool) (Semaphore, error) {
	s.Expire(now)
	sem, _ := s.findOrPreview(name)
	if sem == nil {
		return Semaphore{}, unknownSemaphore(name)
	}
	if sem.added != nil {
		n := sem.added.Named
		if limit {
			n.Limit = 0
		}
		if rates {
			n.Rates = nil
		}
		s.redefineByOperator(sem, sem.def, n)
		s.Expire(now)
	}
	return s.describeInDetail(sem), nil
}

// expireAdditions makes sem forget an added limit or added rates when a name that requests had created with them would
// be forgotten. Requests that name no such thing do not delay that.
func (s *State) expireAdditions(sem *semaphore) {
	added := sem.added
	if added == nil {
		return
	}
	n := added.Named
	if n.Limit != 0 {
		if s.now >= added.limitUsedAt+UnusedKept && s.isAddedLimitInUse(sem) {
			added.limitUsedAt = s.now
		}
		if !s.keepUntil(sem, added.limitUsedAt+UnusedKept) {
			n.Limit = 0
		}
	}
	if n.Rates != nil {
		neededUntil := max(added.balance.FullAt(), sem.rateHistory.neededUntil())
		if s.now >= max(added.ratesUsedAt+idleKept, neededUntil) && sem.areAddedRatesInUse() {
			added.ratesUsedAt = s.now
		}
		if !s.keepUntil(sem, max(added.ratesUsedAt+idleKept, neededUntil)) {
			n.Rates = nil
		}
	}
	if n.Limit != added.Limit || len(n.Rates) != len(added.Rates) {
		s.redefineWith(sem, sem.def, s.newAdditions(sem, &sem.def, n, &added.balance))
	}
}

// keepUntil reports whether a time is still to come. If so, it sets the alarm of sem for then.
func (s *State) keepUntil(sem *semaphore, until time.Duration) bool {
	if s.now < until {
		s.setAlarm(&sem.alarm, until)
	}
	return s.now < until
}

// isAddedLimitInUse reports whether a holder or a waiter of sem would add its limit again.
func (s *State) isAddedLimitInUse(sem *semaphore) bool {
	holds := func(r *request) bool { return !r.permits(sem).Uncounted && !s.hasLimitBeside(sem, r) }
	waits := func(w *waiter) bool { return s.addsLimitTo(sem, w.r) }
	return slices.ContainsFunc(sem.holders.Values(), holds) || sem.queue.lastWaiter(sem.queue.len(), waits) != nil
}

// areAddedRatesInUse reports whether a waiter of sem names a rate, or a holder has paid one and may correct its cost.
func (sem *semaphore) areAddedRatesInUse() bool {
	return slices.ContainsFunc(sem.holders.Values(), sem.hasChargedAddedRates) ||
		sem.queue.lastWaiter(sem.queue.len(), namesRate) != nil
}

// hasChargedAddedRates reports whether the lease of r has paid the added rates of sem.
func (sem *semaphore) hasChargedAddedRates(r *request) bool {
	for b := range sem.addedBalance().Buckets {
		if _, charged := r.permits(sem).Cost[b.Name()]; charged {
			return true
		}
	}
	return false
}
