package semaphore

import (
	"cmp"
	"slices"
	"time"
)

// This file describes waiters for the API and the console.

// WaiterInfo is a snapshot of a request in the queue.
type WaiterInfo struct {
	ID       string
	Wants    []Want
	Holder   Holder
	Priority int
	Waited   time.Duration
	// Away says that the client is gone, and that the place is kept for PlaceKept.
	Away bool
	// StaysFor is how much longer the request waits unless its caller asks again. While a call is open, that is its
	// whole Stay. It is 0 for a request without a Stay.
	StaysFor time.Duration
	// Tenant is set if the semaphore has ShareBy.
	Tenant string
	// Cost is Acquire.Cost.
	Cost map[string]int64
	// NestedIn is Acquire.NestedIn.
	NestedIn string
	// FirstID is the same as WaiterDetail.FirstID.
	FirstID string
	// Promoted says that an operator has put the request first.
	Promoted bool
	// Alternatives has the other semaphores at which a request with Acquire.Any waits. Wants then has only one.
	Alternatives []Want

	// BlockedAt names the semaphore of Wants that keeps the request waiting.
	BlockedAt string
	// next is where WaitersAfter goes on.
	next cursor
}

// cursor is the key of an entry in a queue.
type cursor struct {
	at       time.Duration
	sequence int64
}

// Waiters returns the first count requests in the queue for a semaphore.
func (s *State) Waiters(now time.Duration, name string, count int) ([]WaiterInfo, error) {
	return s.WaitersAfter(now, name, WaiterInfo{}, count)
}

// WaitersAfter returns the next count waiters behind after, which is from an earlier page and may have left the queue.
func (s *State) WaitersAfter(now time.Duration, name string, after WaiterInfo, count int) ([]WaiterInfo, error) {
	s.Expire(now)
	sem, _ := s.findOrPreview(name)
	if sem == nil {
		return nil, unknownSemaphore(name)
	}
	from := entry{at: after.next.at, sequence: after.next.sequence}
	entries := sem.queue.listFrom(cmp.Or(from, queueStart), count)
	list := slices.Grow([]WaiterInfo(nil), len(entries))
	for _, e := range entries {
		list = append(list, s.describeWaiter(sem, e.r))
	}
	return list, nil
}

func (s *State) describeWaiter(sem *semaphore, r *request) WaiterInfo {
	info := WaiterInfo{
		ID:        r.id,
		Holder:    r.original().lease.Holder,
		Priority:  int(r.waiter.priority),
		Waited:    s.now - r.arrival,
		Away:      r.state == statePlaceKept,
		StaysFor:  r.waiter.stay,
		Tenant:    r.permits(sem).Tenant,
		Cost:      r.waiter.cost,
		NestedIn:  r.waiter.nestedIn,
		FirstID:   cmp.Or(r.firstID, r.id),
		Promoted:  r.promoted(),
		BlockedAt: r.blockedAt().name,
		next:      cursor{at: r.waiter.at, sequence: r.waiter.sequence + 1},
	}
	if r.waiter.betweenPolls {
		info.StaysFor = r.waiter.deadline - s.now
	}
	for _, p := range r.lease.Permits {
		info.Wants = append(info.Wants, p.want())
	}
	info.Alternatives = r.alternatives()
	return info
}

func (p *Permits) want() Want {
	return Want{Semaphore: p.Semaphore, Permits: p.Requested, Weight: p.Weight}
}

// WaiterDetail is a request in the queue with what keeps it waiting at the semaphore BlockedAt.
type WaiterDetail struct {
	WaiterInfo
	Obstacle Obstacle
	// Ahead is the same as Waiting.Ahead.
	Ahead int
	// Behind is the ID of a request that BlockedAt must serve first, or "" if this request is next.
	Behind string
	// ReservedFor is the ID of a request for which this one has to leave permits, or tokens of ReservedBudget.
	ReservedFor    string
	ReservedBudget string

	// FirstID is the ID of the request's first call. ID changes with each retry, but Waiter, Promote, Revoke and Break
	// accept FirstID until the leader changes.
	FirstID string
	// Short is the budget that takes longest to pay for the request. It is zero if none is short.
	Short BudgetStatus
	// OwnBudget says that Short belongs to the request's tenant, which may be the one without a name.
	OwnBudget bool
	// ReservedPermits is how many free permits this request has to leave for ReservedFor, unless ReservedBudget is set.
	// It excludes the permits that ReservedFor will inherit from the leases in its way.
	ReservedPermits int
	// StandsAside says that the request lets other tenants spend the rest of a quota, and goes first afterwards.
	StandsAside bool
	// AwaitsRefunds says that the request would stand aside, but refunds of the present holders could still pay it.
	AwaitsRefunds bool
	// Elsewhere describes the request at each of its Alternatives, or else at each other semaphore of Wants that holds
	// it back too.
	Elsewhere []WaiterDetail
	// Unlimited says that requests have added a limit to BlockedAt, and that it does not bind this one.
	Unlimited bool
}

// Waiter returns the request in the queue with this ID, and whether there is one. A request with Acquire.Any is
// described at its most promising semaphore.
func (s *State) Waiter(now time.Duration, id string) (w WaiterDetail, ok bool) {
	s.Expire(now)
	r := s.requests.findWaiter("", id)
	if r == nil {
		return w, false
	}
	c := r.waiter.choice
	if c == nil {
		w = s.describeWaiterInDetail(r.blockedAt(), r)
		for _, sem := range r.semaphores {
			if sem != r.blockedAt() && s.queues.shortageCause(sem, r) != "" {
				w.Elsewhere = append(w.Elsewhere, s.describeWaiterInDetail(sem, r))
			}
		}
		return w, true
	}
	best := s.forecaster.mostPromising(c)
	w = s.describeWaiterInDetail(best.semaphores[0], best)
	for _, m := range c.members {
		if m != best {
			w.Elsewhere = append(w.Elsewhere, s.describeWaiterInDetail(m.semaphores[0], m))
		}
	}
	return w, true
}

func (s *State) describeWaiterInDetail(sem *semaphore, r *request) WaiterDetail {
	w := WaiterDetail{
		WaiterInfo:  s.describeWaiter(sem, r),
		Obstacle:    s.forecaster.obstacle(sem, r),
		Ahead:       sem.ahead(r),
		FirstID:     cmp.Or(r.firstID, r.id),
		StandsAside: r.waiter.standsAside,
		Unlimited:   sem.hasAddedLimit() && !sem.isLimitedFor(r),

		AwaitsRefunds: sem.firstCandidate() == r && s.queues.forecastRecall(sem, r) > 0 &&
			!s.queues.shouldStepAside(sem, r),
	}
	w.BlockedAt = sem.name
	if first := sem.predecessor(r); first != nil {
		w.Behind = first.id
	}
	if o := &w.Obstacle; o.Cause == CauseBudget {
		o.For = min(o.For, s.forecaster.grantTimeAfterTimeouts(sem, r)-s.now)
	}
	awaited, short := s.queues.awaitedResource(sem, r)
	if !awaited.isOfPermits() {
		w.Short = short.Status(s.now)
		w.OwnBudget = awaited.kind == resourceTenantBudget
	}
	if sem.exceedsTenantCap(r) {
		awaited = resource{kind: resourceTenantPermits, tenant: w.Tenant}
	}
	if older := sem.priorReserver(awaited, r); older != nil {
		w.ReservedFor = older.id
		w.ReservedBudget = awaited.budget
		w.ReservedPermits = sem.permitsToLeave(older)
	}
	return w
}
