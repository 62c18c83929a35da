package semaphore

import (
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// This file describes a request for any one of several semaphores (state_any.go), and decides no grant. Such a
// request has a position in each queue, but its caller wants to hear of one. Say it has 40 ahead at key/a, 3 ahead at
// key/b, and nobody ahead at key/c, which backs off for a minute. The caller then hears of key/b.
//
// Only one name serves such a request, so a forecast counts it as a fraction at each. If 200 wait for any of 8 equal
// keys, each key has 25 to serve.

// mostPromising returns the member of c that is likely to be served first. That is the one whose budgets and backoff
// allow it first, after the waiters ahead have been paid. Among equals, it is the one with the fewest waiters ahead.
func (fc *forecaster) mostPromising(c *choice) (best *request) {
	var bestReady time.Duration
	var bestAhead int
	for _, m := range c.members {
		sem := m.semaphores[0]
		ready, _ := sem.budgetsReadyAt(m)
		tenantReady, _ := fc.queues.tenantBudgetsReadyAt(sem, m)
		ready = max(ready, tenantReady, fc.grantTime(m))
		if sem.pausedOrDisabled() {
			ready = Never
		}
		ahead := sem.ahead(m)
		if best == nil || ready < bestReady || (ready == bestReady && ahead < bestAhead) {
			best, bestReady, bestAhead = m, ready, ahead
		}
	}
	return best
}

// servedAhead estimates how many of the waiters that semaphore.ahead counts for r will be served by sem.
// It rounds down: behind 7 waiters for any of 8 equal keys, one key is left that serves nobody else first.
func (fc *forecaster) servedAhead(sem *semaphore, r *request) (n float64) {
	if sem.tenants == nil {
		return roundDown(fc.servedBy(sem, sem.queue.present, sem.ahead(r)))
	}
	for sub := range sem.tenants.of(r.lease.Permits[0].Tenant).subqueues {
		n += fc.servedBy(sem, sub.requestSet, countBefore(sub.requestSet, r.waiter.entry))
	}
	return roundDown(n)
}

// servedBy estimates how many of the first n waiters sem will serve. That is n unless some have Acquire.Any.
func (fc *forecaster) servedBy(sem *semaphore, waiters requestSet, n int) float64 {
	served := float64(n)
	if len(sem.queue.joint) == 0 {
		return served
	}
	var chance float64
	var names uint64 // Neighbours usually have the same names, and then share the work of chanceOf.
	sample(n, func(i int, scale float64) {
		e, _ := waiters.GetAt(i)
		if c := e.r.waiter.choice; c != nil {
			if c.names != names {
				names, chance = c.names, fc.chanceOf(e.r)
			}
			served -= scale * (1 - chance)
		}
	})
	return served
}

// chanceOf returns how likely it is that the semaphore of the member m serves its request. That is its part of the
// grants that all the names can make: beside a name with 3 permits, one with 1 serves a quarter. A name does not count
// if it is paused, or if a backoff or a quota closes it for much longer than the name of m.
func (fc *forecaster) chanceOf(m *request) float64 {
	opensAt := func(m *request) time.Duration {
		return max(fc.now, m.semaphores[0].budgets.BackoffUntil(), m.semaphores[0].quotasReadyAt(m))
	}
	hold := max(m.semaphores[0].holdTimes.Mean, time.Microsecond.Seconds()) // A job takes as long at any name.
	pace := 0.0
	for _, other := range m.waiter.choice.members {
		if other == m || (!other.semaphores[0].pausedOrDisabled() && opensAt(other)-retryAfterMax <= opensAt(m)) {
			pace += 1 / other.secondsPerGrant(hold)
		}
	}
	return 1 / m.secondsPerGrant(hold) / pace
}

// secondsPerGrant returns the time between two grants to requests like the member m, which each hold for hold seconds.
func (m *request) secondsPerGrant(hold float64) float64 {
	sem := m.semaphores[0]
	interval := max(hold, sem.def.MinHold.Seconds()) * float64(m.lease.Permits[0].Weight) / float64(max(1, sem.limitFor(m)))
	for _, balance := range [...]*budget.Balance{&sem.budgets, sem.addedBalanceOf(m)} {
		for b := range balance.Buckets {
			if !b.IsQuota() {
				interval = max(interval, b.Seconds(b.Cost(m.waiter.cost)))
			}
		}
	}
	return interval
}

// memberToTell notes that the position or the obstacle of the member m has changed. It returns the member whose
// position the caller is to be sent, or nil if the change is no news.
func (fc *forecaster) memberToTell(m *request) *request {
	sem, w, c := m.semaphores[0], m.waiter, m.waiter.choice
	formerCause := w.lastCause
	w.lastPosition = sem.positionOf(m)
	w.lastCause = causeOf(fc.obstacle(sem, m))
	// If each move of each stand-in compared all members, the work would grow with the square of their number. So a
	// stand-in that the caller has not heard of counts only if its cause changes, or if it is far ahead.
	isUnheardOf := m != m.original() && c.told != nil && c.told != m
	hasSameCause := w.lastCause == formerCause || formerCause == cause{}
	if isUnheardOf && hasSameCause && 2*w.lastPosition.ahead >= c.told.waiter.lastPosition.ahead {
		return nil
	}
	c.told = fc.mostPromising(c)
	return c.told
}

// alternatives returns what the other members of the choice of the waiter r want. It is nil without Acquire.Any.
func (r *request) alternatives() (wants []Want) {
	if c := r.waiter.choice; c != nil {
		for _, m := range c.members {
			if m != r {
				wants = append(wants, m.lease.Permits[0].want())
			}
		}
	}
	return wants
}
