package semaphore

import (
	"cmp"
	"slices"
	"time"
)

// A holder may ask with its release that nothing be granted for a while. This file decides which of its semaphores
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
// operator has set BackoffMax.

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
