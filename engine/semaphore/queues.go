package semaphore

import (
	"maps"
	"slices"
	"time"
)

// queues owns the subqueues, the bundles, the list of pending semaphores, the order of promotions and the schedule of
// the checks for changed causes. It keeps candidates, reservations, promotions and the turns of tenants up to date, and
// says what keeps a request from its grant (findBlocker). It grants nothing: it marks a semaphore as pending, and
// State.serve grants there.
//
// Invariant: a subqueue or a bundle is in its map only while it has waiters. A semaphore is in pending at most once.
// Nothing is recomputed by itself, so state_serve.go has a table of the calls that each change needs.
type queues struct {
	*clock
	changes *changes
	pauses  *pauses
	budgets *budgets

	// promotedAt is promotion.At of the latest promotion.
	promotedAt time.Duration
	// subqueues has the subqueues by subqueueName, except those of tenants, which are part of their tenant.
	subqueues map[string]*subqueue
	// bundles has the bundles by bundleName.
	bundles map[string]*bundle
	// pending has the semaphores at which a waiter may be served now. See markPending.
	pending []*semaphore
	causes  causeCheck
}

func newQueues(c *clock, changes *changes, pauses *pauses, budgets *budgets) queues {
	return queues{
		clock: c, changes: changes, pauses: pauses, budgets: budgets,
		subqueues: map[string]*subqueue{}, bundles: map[string]*bundle{}, causes: causeCheck{at: Never},
	}
}

// markPending notes that a waiter of a semaphore may be served now. It grants nothing yet: servePending does, once the
// change is complete.
//
// Reservations and the order of waiters cannot be put off in this way, so updateReservations and updateCandidate act
// immediately. Say one release supplies the tokens of A and the permit of B that the oldest request needs. If B were
// served before that request had reserved the permit, a younger one would take it, each time (testdata/wakeups).
func (qs *queues) markPending(sem *semaphore) {
	if !sem.pending && sem.queue != emptyQueue {
		sem.pending = true
		qs.pending = append(qs.pending, sem)
		qs.wakeDelayedSupersedes(sem)
	}
}

// takePending returns the semaphore that was marked last, which must exist. The caller must serve it, and then clear
// semaphore.pending.
func (qs *queues) takePending() *semaphore {
	last := len(qs.pending) - 1
	sem := qs.pending[last]
	qs.pending = qs.pending[:last]
	return sem
}

// balanceChanged makes the next servePending check the candidates of sem again. Call it after an operator has changed a
// balance. If that is the balance of a tenant, first update the tenant's candidate.
func (qs *queues) balanceChanged(sem *semaphore) {
	sem.throttled = throttling{}
	qs.updateReservations(sem)
	qs.markPending(sem)
}

// updateCandidateOfBalance is updateCandidate for the tenant whose balance has this key in the ledger, if that tenant
// waits.
func (qs *queues) updateCandidateOfBalance(sem *semaphore, key string) {
	if tn := sem.tenants.tenantOfBalance(key); tn != nil && tn.waiting() > 0 {
		qs.updateCandidate(&tn.subqueue)
	}
}

// reviseBudgets updates what depends on the budgets after they were redefined: the tokens reserved for waiters, the
// order of the tenants, and the balances of the tenants.
func (qs *queues) reviseBudgets(sem *semaphore, old *Limits) {
	l := sem.def.LimitsOrNone()
	if sem.pausedOrDisabled() || !maps.Equal(l.Budgets, old.Budgets) {
		qs.reviseReservations(sem)
	}
	if sem.tenants != nil {
		maps.DeleteFunc(sem.tenants.scarce, func(name string, _ bool) bool { return l.Budgets[name] == Budget{} })
	}
	if l != old && !maps.EqualFunc(l.TenantBudgets, old.TenantBudgets, maps.Equal) {
		qs.budgets.ledger.Redefine()
		qs.updateTenantCandidates(sem)
	}
}

// wakeDelayedSupersedes schedules another supersedeIfDue for the delayed requests that need sem, wherever they wait.
// They may be due earlier now, because another waiter has left the queue of sem or a budget has gained tokens.
func (qs *queues) wakeDelayedSupersedes(sem *semaphore) {
	if len(sem.queue.delayedSupersedes) == 0 {
		return
	}
	sem.queue.delayedSupersedes = slices.DeleteFunc(sem.queue.delayedSupersedes, func(r *request) bool {
		return r.state != stateWaiting || !r.waiter.supersedeDelayed
	})
	for _, r := range sem.queue.delayedSupersedes {
		qs.markPending(r.awaitedAsHead())
	}
}

// firstCandidate returns the request whose turn it is at a semaphore, or nil if there is none. It passes over the
// candidates that wait for an addition.
func (sem *semaphore) firstCandidate() *request {
	return sem.candidatesInTurn().firstInTheWay(sem, queueEnd, 0 /* own */)
}

// candidatesInTurn returns the candidates in the order that applies now.
func (sem *semaphore) candidatesInTurn() *candidateSet {
	if sem.tenants != nil && sem.tenants.budgetShort {
		return &sem.tenants.byTag
	}
	return &sem.queue.candidates
}

// predecessor returns a request that a semaphore must serve before r, or nil if r is next. It also answers for a new
// request, which is in no queue yet, so it must agree with the order of firstCandidate.
func (sem *semaphore) predecessor(r *request) *request {
	if r.isWeightless() {
		return nil
	}
	if sem.tenants == nil {
		return sem.queue.candidates.firstInTheWay(sem, r.waiter.entry, sem.added.constraintsOf(r))
	}
	if first := sem.predecessorInTenant(r); first != nil {
		return first
	}
	if sem.firstCandidate() == r {
		return nil
	}
	tn := sem.tenants.of(r.lease.Permits[0].Tenant)
	e := sem.tenants.candidateEntry(tn, r)
	if sem.tenants.budgetShort {
		e.rank = r.waiter.passedAt.lower(sem.tenants.startTag(tn))
	}
	if first := sem.candidatesInTurn().firstInTheWay(sem, outOfTurnFirst(e), sem.added.constraintsOf(r)); first != r {
		return first
	}
	return nil // r waits for an addition, and is listed with an earlier tag.
}

// findBlocker returns the index of a semaphore that cannot serve r now, or -1 if all can. r then waits there, and holds
// up the candidates behind it. So of several blockers it returns the one where that costs the least:
//
//  1. A semaphore that is paused or has no enabled slot, and so serves nobody anyway.
//  2. The one whose budgets or backoff take the longest. This is skipped once r has lacked permits. Otherwise r would
//     go back to a budget each time that it is short, and take a turn there that it cannot use.
//  3. The one that r waits for already, or else the next one that blocks it.
func (qs *queues) findBlocker(r *request) int {
	if i := slices.IndexFunc(r.semaphores, (*semaphore).pausedOrDisabled); i >= 0 {
		return i
	}
	if len(r.semaphores) > 1 && !r.waiter.lackedPermits {
		if i := r.slowestRefill(qs.now); i >= 0 {
			return i
		}
	}
	for offset := range r.semaphores {
		i := (int(r.waiter.awaitedIndex) + offset) % len(r.semaphores)
		if sem := r.semaphores[i]; sem.predecessor(r) != nil || qs.shortageCause(sem, r) != "" {
			return i
		}
	}
	return -1
}

// slowestRefill returns the index of the semaphore whose budgets and backoff delay r the longest, or -1 if none delays
// it. It ignores reservations.
//
// A grant or a backoff can make another semaphore the slowest. r moves there only when its present queue is next
// served, because each such event would otherwise have to search all waiters of that semaphore. The waiters behind r
// lose little: their queue is served at the latest when it has refilled, and could not have paid for r until then.
func (r *request) slowestRefill(now time.Duration) int {
	slowest, latest := -1, now
	for i, sem := range r.semaphores {
		at := sem.budgets.BackoffUntil()
		for b := range sem.budgets.Buckets {
			if !sem.observeOnlyFor(r) {
				at = max(at, b.ReadyAt(b.Cost(r.waiter.cost)))
			}
		}
		if at > latest {
			slowest, latest = i, at
		}
	}
	return slowest
}

// setAwaited makes r, a first candidate, wait for r.semaphores[i]. A request for several semaphores also records what
// it lacked there.
func (qs *queues) setAwaited(r *request, i int) {
	w := r.waiter
	w.awaitedIndex = uint8(i)
	if len(r.semaphores) == 1 {
		return
	}
	cause := qs.shortageCause(r.awaitedAsHead(), r)
	if cause == CausePermits || cause == CauseReserved {
		w.lackedPermits = true
		w.permitWait.begin(qs.now)
		return
	}
	w.permitWait.end(qs.now)
	if cause == CauseBudget {
		w.budgetWasDrained = w.lackedPermits
	}
}
