package semaphore

import (
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// The request whose turn it is usually holds up all others, so that permits or tokens can collect for it. But a
// calendar quota gains nothing until its reset, and then its rest expires.
//
// Say tenants have a daily quota in common, of which 3,499 are left. It is the turn of acme, whose request
// costs 3,500. That request steps aside: acme has no candidate, as if it had spent a budget of its own, and the other
// tenants spend the rest. When the quota can pay, at midnight or after a top-up, the request is recalled. It then goes
// before all other tenants, or they could drain the quota again (outOfTurnFirst).
//
// Without tenants nobody steps aside, because waiters are promised the order of their arrival. Nor does anybody at a
// rate, whose tokens collect while the first waiter holds the others up.
//
// Stepping aside is recorded. If each search for the next grant skipped such tenants instead, every busy rate would pay
// for that search, and the order could change without a wake-up. The price of stepping aside is that a later top-up
// must be larger, since others have spent the rest.

// asideMax is how many requests of a semaphore can stand aside at once, which bounds the work of recallAside. A further
// one holds up the tenants behind it.
const asideMax = 100

// strandsQuota reports whether the bucket b is a quota that has tokens left, but too few for the waiter r, and whether
// r should therefore let other tenants of sem pass. A promoted request lets nobody pass.
func (qs *queues) strandsQuota(sem *semaphore, r *request, b budget.Bucket) bool {
	if sem.tenants == nil || !b.IsQuota() || r.promoted() || sem.observeOnlyFor(r) {
		return false
	}
	left := b.Tokens(qs.now)
	return 0 < left && left < b.Cost(r.waiter.cost)
}

// shouldStepAside reports whether r, the first candidate of sem, should step aside now. It stays while refunds of the
// present holders could still pay it, because other tenants would spend each refund as it came.
func (qs *queues) shouldStepAside(sem *semaphore, r *request) bool {
	for b := range sem.budgets.Buckets {
		if qs.strandsQuota(sem, r, b) && qs.refundable(sem, b) < float64(b.Cost(r.waiter.cost)-b.Tokens(qs.now)) {
			return len(sem.queue.aside) < asideMax
		}
	}
	return false
}

// refundable estimates how many tokens b would get back if all holders of sem reported that they had used none.
func (qs *queues) refundable(sem *semaphore, b budget.Bucket) (tokens float64) {
	sample(sem.holders.Len(), func(i int, scale float64) {
		if _, r, _ := sem.holders.GetAt(i); r.state == stateHeld && b.TakesRefund(qs.now, r.grant()) {
			tokens += scale * float64(r.permits(sem).Cost[b.Name()])
		}
	})
	return tokens
}

// stepAside withdraws the candidate r. Call recallAside afterwards, which sets the alarm for its return.
func (qs *queues) stepAside(sem *semaphore, r *request) {
	r.waiter.standsAside = true
	r.waiter.steppedAsideAt = qs.now
	sem.queue.aside = append(sem.queue.aside, r)
	sem.tenants.awaitedBudget = ""
	qs.updateCandidate(r.waiter.subqueue)
}

// recallAside makes candidates again of the requests that stand aside, if the quotas can pay them now. It sets the
// alarm for the others. Whatever can raise a quota has the queue served, so only serve calls this.
func (qs *queues) recallAside(sem *semaphore) {
	for _, r := range slices.Backward(sem.queue.aside) { // endAside moves only the elements behind r.
		if ready := sem.quotasReadyAt(r); ready > qs.now && !sem.observeOnlyFor(r) {
			qs.setAlarm(&sem.alarm, ready)
			continue
		}
		sem.queue.endAside(r)
		qs.updateCandidate(r.waiter.subqueue)
	}
}

// endAside takes r out of q.aside.
func (q *queue) endAside(r *request) {
	r.waiter.standsAside = false
	q.aside = slices.DeleteFunc(q.aside, func(other *request) bool { return other == r })
}

// isOwedTurn reports whether r has stepped aside, and so goes before other tenants once it is recalled.
func (r *request) isOwedTurn() bool { return r.waiter.steppedAsideAt > 0 }

// settleOwedTurn ends the claim of r to a turn, if another request of its tenant has used that turn. Requests in short
// calls can all step aside, one after the other. If each went first, their tenant could take whole windows for itself.
func (q *queue) settleOwedTurn(r *request) {
	if r.isOwedTurn() && q.lastOwedGrants[r.lease.Permits[0].Tenant] > r.waiter.steppedAsideAt {
		r.waiter.steppedAsideAt = 0
	}
}

// quotasReadyAt returns when the common quotas of sem can pay r, which may be in the past.
func (sem *semaphore) quotasReadyAt(r *request) (at time.Duration) {
	for b := range sem.budgets.Buckets {
		if b.IsQuota() {
			at = max(at, b.ReadyAt(b.Cost(r.waiter.cost)))
		}
	}
	return at
}

// forecastRecall returns until when the waiter r stands aside, or will do so once it is first and no refund is to come.
// It returns 0 if r does neither.
func (qs *queues) forecastRecall(sem *semaphore, r *request) time.Duration {
	for b := range sem.budgets.Buckets {
		if r.waiter.standsAside || qs.strandsQuota(sem, r, b) && len(sem.queue.aside) < asideMax {
			return sem.quotasReadyAt(r)
		}
	}
	return 0
}

// goesBefore reports whether head, the first waiter of another tenant, is served before owed, which is owed its turn.
func (ts *tenantSet) goesBefore(head, owed *request) bool {
	keyOf := func(r *request) entry { return outOfTurnFirst(ts.candidateEntry(ts.of(r.permits(ts.sem).Tenant), r)) }
	return keyOf(head).before(keyOf(owed))
}
