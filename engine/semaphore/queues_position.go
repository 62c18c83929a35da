package semaphore

import (
	"cmp"
	"sort"
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/holdtime"
)

// This file counts where a waiter stands, and schedules the passes that look for changed positions and causes.
// state_position.go runs those passes, and tells the waiters.

// position is how many waiters are before a request. ahead counts the waiters of its own tenant, and total
// counts the waiters of all tenants. Without tenants the two are equal.
type position struct{ ahead, total int }

// isOutdatedBy reports whether one of the numbers has moved by a tenth, in either direction.
func (p position) isOutdatedBy(now position) bool {
	moved := func(from, to int) bool { return from != to && 10*max(from-to, to-from) >= from }
	return moved(p.ahead, now.ahead) || moved(p.total, now.total)
}

// positionOf returns the position of r in the queue of sem.
func (sem *semaphore) positionOf(r *request) position {
	ahead := sem.ahead(r)
	if sem.tenants == nil {
		return position{ahead, ahead}
	}
	return position{ahead, countBefore(sem.queue.present, r.waiter.entry)}
}

// ahead counts the waiters before r. If the semaphore has tenants, it counts only within the tenant of r.
func (sem *semaphore) ahead(r *request) (n int) {
	if sem.tenants == nil {
		return countBefore(sem.queue.present, r.waiter.entry)
	}
	for sub := range sem.tenants.of(r.lease.Permits[0].Tenant).subqueues {
		n += countBefore(sub.requestSet, r.waiter.entry)
	}
	return n
}

// countBefore returns how many entries of q come before e, which need not be in q. A new request is usually last, and
// then needs no search.
func countBefore(q requestSet, e entry) int {
	switch last, _ := q.Max(); {
	case last.r == e.r:
		return q.Len() - 1
	case last.before(e):
		return q.Len()
	}
	return sort.Search(q.Len(), func(i int) bool {
		other, _ := q.GetAt(i)
		return !other.before(e)
	})
}

// blockedAt returns the semaphore that keeps r waiting, which matters if r wants several. A request that is behind
// others in a subqueue or a bundle (queues_subqueue.go) is blocked where the first of them waits.
func (r *request) blockedAt() *semaphore {
	if sub := r.waiter.subqueue; sub != nil && sub.bundle != nil {
		return cmp.Or(sub.bundle.candidate.sem, r.awaitedAsHead())
	} else if sub != nil {
		return cmp.Or(sub.candidate.sem, r.awaitedAsHead())
	}
	return r.awaitedAsHead()
}

const (
	// positionInterval is how often the waiters are sent their new positions.
	positionInterval = time.Second
	// retryAfterMax bounds Refusal.RetryAfter when permits are short, since most leases are released before they
	// expire.
	retryAfterMax = holdtime.RetryAfterMax
)

// positionUpdate is a pass over a queue that sends each waiter its new position, if that has moved by a tenth. The pass
// pauses after every itemsPerSlice waiters, so that grants go on. The queue may change meanwhile. So the counts of a
// pass only choose who is told, and emitPosition works out the exact position.
type positionUpdate struct {
	// needed says that waiters may have moved since the last pass began.
	needed bool
	// next is where the pass goes on. It is zero if no pass is under way.
	next entry
	// at is when the pass goes on.
	at     time.Duration
	passed tally
}

// tally counts the waiters that a pass has gone by.
type tally struct {
	// began is when the pass began to which n belongs.
	began time.Duration
	n     int
}

// next counts one more waiter for the pass that began at began, and returns how many waiters it had counted before.
func (t *tally) next(began time.Duration) int {
	if t.began != began {
		*t = tally{began: began}
	}
	t.n++
	return t.n - 1
}

// schedulePositionUpdate has a pass begin within positionInterval. The queue must not be empty.
func (qs *queues) schedulePositionUpdate(sem *semaphore) {
	sem.queue.update.needed = true
	qs.setAlarm(&sem.alarm, sem.nextPositionUpdate())
}

// nextPositionUpdate returns when updatePositions is due.
func (sem *semaphore) nextPositionUpdate() time.Duration {
	switch u := &sem.queue.update; {
	case u.next.r != nil:
		return u.at
	case u.needed:
		return sem.positionsSentAt + positionInterval
	}
	return Never
}

// countPassed adds r to the tallies of the pass, and returns the position of r according to them.
func (sem *semaphore) countPassed(r *request) position {
	total := sem.queue.update.passed.next(sem.positionsSentAt)
	switch {
	case sem.tenants == nil:
		return position{total, total}
	case r.state == stateDeferred: // r waits for revoked leases, outside the subqueue of its tenant.
		return position{sem.ahead(r), total}
	}
	return position{r.waiter.subqueue.tenant.passed.next(sem.positionsSentAt), total}
}

// Waiters are also told when the cause of their wait has changed. Say the first waiter of a
// full semaphore has heard "paused", and an operator resumes the semaphore. The same position is not sent again.
//
// Nearly any change can alter a cause, and so can time alone. So all queues are polled every two seconds, and a waiter
// gets a message only if its cause differs from the one that it heard last. A check goes in slices of itemsPerSlice
// waiters, with a pause after each, so that grants go on in between. Announcing each change instead would need a
// call next to nearly every markPending, and an alarm for each waiter would wake the leader constantly.

const (
	// causeCheckInterval is the time from the end of one check to the start of the next.
	causeCheckInterval = 2 * time.Second
	// causeSlicePause bounds the work to 25,000 waiters a second. It is longer than the pause of other background work
	// (slicePause), because the checks go on for as long as anybody waits.
	causeSlicePause = 10 * time.Millisecond
)

// cause is the part of an Obstacle that stays the same while a request waits for the same thing.
type cause struct{ name, semaphore, budget string }

func causeOf(o Obstacle) cause { return cause{name: o.Cause, semaphore: o.Semaphore, budget: o.Budget} }

// causeCheck is the recurring pass over all queues. It takes itemsPerSlice waiters at a time.
type causeCheck struct {
	// queued has the semaphores that have waiters, by name.
	queued btree.Map[string, *semaphore]
	// at is when the next slice is due. It is Never while nobody waits.
	at time.Duration
	// nextSemaphore and nextWaiter are where the pass goes on. nextSemaphore is "" between two passes.
	nextSemaphore string
	nextWaiter    entry
}

// startCauseChecks includes a new queue in the checks.
func (qs *queues) startCauseChecks(sem *semaphore) {
	qs.causes.queued.Set(sem.name, sem)
	qs.causes.at = min(qs.causes.at, qs.now+causeCheckInterval)
}

// stopCauseChecks takes an empty queue out of the checks.
func (qs *queues) stopCauseChecks(sem *semaphore) {
	qs.causes.queued.Delete(sem.name)
	if qs.causes.queued.Len() == 0 {
		qs.causes = causeCheck{at: Never}
	}
}

// beginCauseSlice returns where the due slice begins. That slice ends the pass, unless continueCausesLater is called.
func (qs *queues) beginCauseSlice() (firstSemaphore string, firstWaiter entry) {
	check := &qs.causes
	firstSemaphore, firstWaiter = check.nextSemaphore, check.nextWaiter
	check.nextSemaphore, check.nextWaiter = "", entry{}
	check.at = qs.now + causeCheckInterval
	return firstSemaphore, firstWaiter
}

// continueCausesLater has the pass go on after a pause, with the waiter e of sem.
func (qs *queues) continueCausesLater(sem *semaphore, e entry) {
	qs.causes.nextSemaphore, qs.causes.nextWaiter = sem.name, e
	qs.causes.at = qs.now + causeSlicePause
}
