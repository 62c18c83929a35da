package semaphore

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// A caller often learns its real cost only afterwards. So it pays an estimate at the grant, and reports its usage with
// the release. This file corrects the budgets by that report, and begins the backoff that it asks for.
//
// Invariant: what a holder uses beyond its estimate is owed, up to the largest debt, and the rest is reported as
// Spending.Uncharged. A refund goes only to a bucket that paid the estimate, and has not been filled since.

// Usage is what a holder reports with its release. The zero value reports nothing.
type Usage struct {
	// Used is the real cost by budget, 0 to AmountMax. Budgets that were not charged are ignored, and a misspelt name
	// is corrected.
	Used map[string]int64 `json:"used,omitempty"`
	// Backoff asks that nothing be granted for this duration. It is cut to each semaphore's BackoffMax.
	Backoff time.Duration `json:"backoff,omitempty"`
	// Deliberate says that the program has asked for Backoff, which may then close a plain limit too. See
	// backoffAt.
	Deliberate bool `json:"deliberate,omitempty"`
	// QuotaBackoff is a Backoff that only a semaphore with its own BackoffMax takes. It is a duration of its own and no
	// mark on Backoff, so that a leader which ignores it starts no backoff.
	QuotaBackoff time.Duration `json:"quota_backoff,omitempty"`
	// Unfinished says that the work was interrupted, so that the request's Key is free at once, as after an expiry. It
	// is ignored if the lease is revoked or its request named no Call.
	Unfinished bool `json:"unfinished,omitempty"`
	// UsedFollows says that the holder does not know Used yet, and may send it in a second release within EndedKept. It
	// must be announced, because the lease then keeps its whole record in place of a tombstone. Routes with a fixed
	// cost never report, and would pay that for each request.
	UsedFollows bool `json:"used_follows,omitempty"`
}

// OnSpending sets the callback that gets each Spending. f runs within the calls of State, and must not change the
// State.
func (s *State) OnSpending(f func(Spending)) { s.budgets.reportSpendingTo(f) }

func (u Usage) empty() bool { return len(u.Used) == 0 && u.Backoff == 0 && u.QuotaBackoff == 0 }

// announcesUsed reports whether Used is still to come. It then counts even if a backoff has been reported.
func (u Usage) announcesUsed() bool { return u.UsedFollows && len(u.Used) == 0 }

// settleUsage corrects the cost of a lease that is about to end, and begins the backoff that its holder asks for. With
// refund it gives back the whole cost.
func (s *State) settleUsage(r *request, u Usage, refund bool) {
	if u.empty() && !refund {
		return
	}
	u.Used = withMeantNames(r.semaphores, u.Used)
	permits := slices.Clone(r.lease.Permits)
	for i, sem := range r.semaphores {
		own := Usage{Used: u.Used, Backoff: backoffAt(u, sem, r.lease, r.semaphores)}
		s.correctCost(sem, r.lease, r.grant(), &permits[i], own, refund)
	}
	s.leases.unscheduleAndClone(r).Permits = permits
	r.usageReported = true
}

// refund gives back the whole cost of a lease whose grant never reached its caller.
func (s *State) refund(r *request) { s.settleUsage(r, Usage{}, true /* refund */) }

// correctCost applies u or a refund to the budgets of one semaphore of the lease l, and replaces p.Cost and p.Unpaid.
// u.Backoff must come from backoffAt.
func (s *State) correctCost(sem *semaphore, l *Lease, g budget.Grant, p *Permits, u Usage, refund bool) {
	c := budget.Correction{
		Grant:     g,
		User:      l.Holder.Principal,
		Guest:     !l.Holder.Trusted,
		Charged:   p.Cost,
		Used:      u.Used,
		Refund:    refund,
		Cost:      maps.Clone(p.Cost),
		Uncharged: map[string]int64{},
	}
	sem.budgets.Correct(&c, u.Backoff)
	sem.addedBalance().Correct(&c, 0 /* backoff */)
	s.budgets.tenantBalance(sem, p.Tenant).Correct(&c, 0 /* backoff */)
	p.Cost = c.Cost
	s.budgets.correctUnpaid(sem, p, u.Used, refund)
	s.budgets.reportSpending(l, p, nil /* cost */, c.Uncharged)
	s.queues.correctTenant(sem, l, p, c.Charged)
	s.queues.updateReservations(sem) // After a refund, the first waiter must reserve before any other queue is served.
	s.queues.markPending(sem)
}

// grant returns what tells a bucket whether it has paid for the lease of r.
func (r *request) grant() budget.Grant {
	return budget.Grant{Fence: cmp.Or(r.lease.FirstFence, r.lease.Fence), Date: r.grantDate}
}

// noteNewBudgets keeps the leases that sem has granted so far from getting a refund of the buckets that are created
// from now on. Call it before budgets are added or filled. Permits.Cost cannot tell who has paid, since it has one
// entry for all budgets of a name: the common one, a tenant's, and one that replaces either.
//
// Marking the running leases instead would rewrite all their records with each edit or refill, and would miss those
// that have ended. A fence also orders a grant and an edit within one instant. The semaphore keeps it for later
// buckets, since a tenant's full balance is dropped. So a lease that outlasts the edit gets no refund from a tenant's
// rate that was full meanwhile. That only makes a caller pay its estimate.
func (s *State) noteNewBudgets(sem *semaphore) {
	sem.unpaidFence = 0 // If no lease can report any more, the records need no fence.
	if sem.holders.Len() > 0 || len(s.requests.ended) > 0 {
		sem.unpaidFence = s.leases.fence
	}
}

// hasSameBalances reports whether two definitions give the same owners budgets of the same names.
func hasSameBalances(a, b *Definition) bool {
	sameNames := func(a, b map[string]Budget) bool {
		return maps.EqualFunc(a, b, func(Budget, Budget) bool { return true })
	}
	la, lb := a.LimitsOrNone(), b.LimitsOrNone()
	if la == lb { // An addition keeps the Limits, so a template's new name need not compare a thousand tenants.
		return a.ShareBy == b.ShareBy
	}
	return a.ShareBy == b.ShareBy && sameNames(la.Budgets, lb.Budgets) &&
		maps.EqualFunc(la.TenantBudgets, lb.TenantBudgets, sameNames)
}

// mayReportLate reports whether the holder of r, whose lease ends now, may still be working and report usage later that
// would matter. That can even follow a release: a client that could not renew in time releases the lease while the work
// is still stopping. It never does so in the first half of the TTL.
func (r *request) mayReportLate(now time.Duration) bool {
	takenForExpired := r.endCause == EndReleased && now-r.lease.Granted > r.lease.TTL/2
	lost := r.endCause == EndExpired || r.endCause == EndBroken || r.releasedByConnection || takenForExpired
	takesUsage := func(sem *semaphore) bool {
		return sem.def.HasBudgets() || sem.expectsBackoff() || sem.hasChargedAddedRates(r)
	}
	return ((lost && !r.usageReported) || r.usedFollows) && slices.ContainsFunc(r.semaphores, takesUsage)
}

// releaseEnded answers the release of a lease that has ended. The first report of usage still counts.
func (s *State) releaseEnded(r *request, u Usage) (Released, error) {
	result := Released{ID: r.id, Again: true}
	counts := r.awaitsUsage && !u.empty()
	if counts {
		if err := u.Validate(); err != nil {
			return Released{}, err
		}
		result.Report = usageReport(r, u)
		s.settleLateUsage(r, u)
	}
	if r.endCause == EndReleased {
		return result, nil
	}
	err := r.leaseEndedError()
	if counts {
		err.Detail += "; the reported usage was counted"
	}
	return Released{}, err
}

// settleLateUsage is settleUsage for a lease that has ended. A semaphore that has left the memory since gets no refund,
// which only makes a caller pay its estimate.
func (s *State) settleLateUsage(r *request, u Usage) {
	l, grant, grantedBy := r.lease, r.grant(), r.semaphores
	r.awaitsUsage = u.announcesUsed()
	s.trimEnded(r)
	u.Used = withMeantNames(grantedBy, u.Used)
	for i, p := range l.Permits {
		sem, err := s.findOrCreate(p.Semaphore, l.Holder.Principal)
		if err != nil {
			continue // The semaphore was deleted.
		}
		paid := grant
		if sem != grantedBy[i] { // The semaphore was made again, so its budgets may not be those that paid.
			paid.Fence = 0
		}
		counted := p.realCost()
		own := Usage{Used: u.Used, Backoff: backoffAt(u, sem, l, grantedBy)}
		s.correctCost(sem, l, paid, &p, own, false /* refund */)
		s.reportLateCost(l, &p, counted)
	}
}

// reportLateCost tells the metrics and the history how the cost of p differs from counted, which they got at the end of
// the lease l.
func (s *State) reportLateCost(l *Lease, p *Permits, counted map[string]int64) {
	more, difference := map[string]int64{}, map[string]int64{}
	for name, n := range p.realCost() {
		more[name] = max(0, n-counted[name])
		if n != counted[name] {
			difference[name] = n - counted[name]
		}
	}
	s.budgets.reportSpending(l, p, more, nil /* uncharged */)
	if len(difference) == 0 {
		return
	}
	correction := Permits{Semaphore: p.Semaphore, Tenant: p.Tenant, Cost: difference}
	if p.Unpaid != nil {
		correction.Cost, correction.Unpaid = nil, difference
	}
	s.emit(Event{Ended: &Ended{Why: EndCorrected, Lease: &Lease{
		ID: l.ID, Fence: l.Fence, Holder: l.Holder, Granted: l.Granted, OverLimit: l.OverLimit,
		Permits: []Permits{correction},
	}}})
}

// A holder may ask with its release that nothing be granted for a while. These rules decide which of its semaphores
// back off.
//
// A semaphore with a budget or its own BackoffMax expects backoffs, and takes each one. Any other is a plain limit,
// which may guard a provider, but may also be a lock or a waiting room. So it takes a backoff only if:
//
//   - The program has asked for it. A proxy passes on each Retry-After, so one response would stop all its callers.
//   - The holder is no guest, and the semaphore has neither tenants nor a policy. No visitor may lock out others.
//   - No other semaphore of the lease expects it. A provider's 429 must not close a lock that the same lease holds.
//
// An exhausted quota may be that of a single caller's key. So Usage.QuotaBackoff closes only a semaphore for which an
// operator has set BackoffMax. A rate does not show whether the callers share a key, and the default of a minute would
// be too short for a quota. The leader decides, because a proxy would need the scope read to see the definition.
//
// The deliberate side carries the mark, because deployed proxies cannot mark their backoffs. No proxy releases over
// REST, so a backoff there is always deliberate. A plain limit keeps no ended leases for late reports, and has a usage
// record only during a backoff, so those who never back off pay nothing.
//
// The tenants' own budgets keep refilling during a backoff.

// backoffAt returns for how long the report u on the lease l closes sem. all are the semaphores of that lease.
func backoffAt(u Usage, sem *semaphore, l *Lease, all []*semaphore) time.Duration {
	if sem.def.LimitsOrNone().BackoffMax != nil {
		u.Backoff = max(u.Backoff, u.QuotaBackoff)
	}
	if u.Backoff == 0 {
		return 0
	}
	reachesPlainLimits := u.Deliberate && l.Holder.Trusted && !slices.ContainsFunc(all, (*semaphore).expectsBackoff)
	if !sem.expectsBackoff() && !reachesPlainLimits {
		return 0
	}
	return min(u.Backoff, sem.def.BackoffMax())
}

// expectsBackoff reports whether sem allows a backoff, and has a budget or sets BackoffMax.
func (sem *semaphore) expectsBackoff() bool {
	return (sem.def.HasBudgets() || sem.def.LimitsOrNone().BackoffMax != nil) && sem.def.BackoffMax() > 0
}

// warnOfBackoff adds a warning to report unless one of the semaphores of r takes the whole of u.Backoff.
func (r *request) warnOfBackoff(report *Report, u Usage) {
	takenBy := func(sem *semaphore) time.Duration { return backoffAt(u, sem, r.lease, r.semaphores) }
	sem := slices.MaxFunc(r.semaphores, func(a, b *semaphore) int { return cmp.Compare(takenBy(a), takenBy(b)) })
	switch taken := takenBy(sem); {
	case taken >= u.Backoff:
	case taken == 0:
		report.warn("backoff is refused: %s takes it only if you set a backoff_max above 0s", sem.label())
	default:
		report.warn("backoff is cut to %v, the backoff_max of %s", taken, sem.label())
	}
}
