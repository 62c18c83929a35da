package semaphore

import (
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// Two kinds of waiters are passed over although it is their turn, and could starve.
//
// One is a request for several semaphores. Say a job wants 2 of 4 GPUs and the licence, and waits for the licence.
// Later jobs that want only GPUs could keep all 4 busy whenever the licence is free. So once the job is the first
// candidate at licence, it reserves 2 GPUs. A later request for 2 is still granted, and one for 3 waits.
//
// The other is a caller that polls, which cannot be granted anything between its calls. If it wants 3 permits, those
// behind it could take each permit as it gets free. So it reserves 3 until its next call.
//
// A reservation takes no permits or tokens. semaphore.room and semaphore.payableAt subtract it when they check another
// request. Of the reservations of a resource only the oldest is in force, and only against younger requests, where a
// priority counts as age. So the oldest request waits for no reservation, and there is no deadlock. Shares have an
// exception, see reservedFor.

// resource is a part of a semaphore that can be reserved: its permits or one of its budgets, or those of a share.
type resource struct {
	kind          resourceKind
	budget, share string
}

type resourceKind uint8

const (
	ofPermits resourceKind = iota
	ofBudget
	ofShareBudget
	ofSharePermits
)

// reservation keeps a resource for a waiter. It has no amount: room and payableAt look up the waiter's weight or cost.
type reservation struct {
	sem *semaphore
	resource

	// firm decides a conflict over a budget. Say the burst is 100, 80 are reserved, and a younger request costs 30, so
	// the bucket can never hold both. Usually the younger one is served whenever the bucket is full. If the reservation
	// is firm, it has to wait.
	firm bool
}

// reservationTable says who has reserved the resources of one semaphore. The zero value is empty.
type reservationTable struct {
	// byResource has the requests by waiter.entry. No set is empty.
	byResource map[resource]requestSet
}

func (t *reservationTable) add(of resource, r *request) {
	if t.byResource == nil {
		t.byResource = map[resource]requestSet{}
	}
	if t.byResource[of] == nil {
		t.byResource[of] = newRequestSet()
	}
	t.byResource[of].Set(r.waiter.entry)
}

func (t *reservationTable) remove(of resource, r *request) {
	t.byResource[of].Delete(r.waiter.entry)
	if t.byResource[of].Len() == 0 {
		delete(t.byResource, of)
	}
}

// reservedFor returns the request whose reservation of a resource r has to respect, or nil if there is none.
func (sem *semaphore) reservedFor(of resource, r *request) *request {
	reservers := sem.queue.reservations.byResource[of]
	if reservers == nil || sem.observes(r) {
		return nil
	}
	// Between shares, age does not decide. Whoever reserved a common resource was next in turn, so even older requests
	// respect that, unless they are promoted.
	common := of.kind == ofPermits || of.kind == ofBudget
	if sem.shares != nil && common && !r.promoted() {
		if first, _ := reservers.Min(); first.r != r {
			return first.r
		}
	}
	return firstBefore(reservers, r.waiter.entry)
}

// payableAt returns when the balance of a semaphore or a share can pay r beside what is reserved, and which bucket
// takes the longest, if any. It returns Never only if the cost of r and a firm reservation do not fit into one burst. A
// refill that takes longer than a Duration can express ends just before Never.
func (sem *semaphore) payableAt(
	r *request, balance *budget.Balance, of resource,
) (at time.Duration, short budget.Bucket) {
	at = balance.BackoffUntil()
	if sem.observes(r) {
		return at, short
	}
	for b := range balance.Buckets {
		need := b.Cost(r.waiter.cost)
		burst := b.Capacity()
		of.budget = b.Name()
		if older := sem.reservedFor(of, r); older != nil && need > 0 {
			need += b.Cost(older.waiter.cost)
			if b.ReadyAt(need) == 0 { // After a top-up, a quota may hold both although they exceed its capacity.
				continue
			}
			firm := reservation{sem: sem, resource: of, firm: true}
			if need > burst && slices.Contains(older.waiter.reservations, firm) {
				return Never, b
			}
		}
		if ready := min(b.ReadyAt(min(need, burst)), Never-1); ready > at {
			at, short = ready, b
		}
	}
	return at, short
}

// updateReservations has the first candidate of a semaphore reserve what it needs of its other semaphores, and ends the
// reservations of the one that was first before. While the candidate waits for a refill or a backoff here, it reserves
// only its cost, so that the permits of the others do not idle. That reservation is firm, since it is known when the
// wait ends. At a closed semaphore it reserves nothing.
func (s *State) updateReservations(sem *semaphore) {
	r := sem.firstCandidate()
	if r != nil && (len(r.semaphores) == 1 || sem.closed()) {
		r = nil
	}
	if former := sem.queue.reserver; former != r {
		sem.queue.reserver = r
		if former != nil {
			s.setReservations(former, nil)
		}
	}
	if r == nil {
		return
	}
	due, _ := sem.readyAt(r)
	var reservations []reservation
	for _, other := range r.semaphores {
		if other == sem {
			continue
		}
		if due <= s.now {
			reservations = append(reservations, reservation{sem: other, resource: resource{kind: ofPermits}})
		}
		var next time.Duration
		reservations, next = other.appendCostReservations(reservations, s.now, due, due > s.now || r.waiter.lostCost)
		s.setAlarm(&sem.alarm, next)
	}
	s.setReservations(r, reservations)
}

// appendCostReservations reserves each budget of a semaphore that could not refill before a request is due. If the
// request is due in 60 s, and a bucket refills in 10 s, others may use that bucket for 50 s more. next is when the next
// budget has to be reserved, or Never.
func (sem *semaphore) appendCostReservations(
	list []reservation, now, due time.Duration, firm bool,
) (_ []reservation, next time.Duration) {
	next = Never
	if due == Never {
		return list, next
	}
	for b := range sem.budgets.Buckets {
		if from := due - b.RefillTime(); from > now {
			next = min(next, from)
		} else {
			of := resource{kind: ofBudget, budget: b.Name()}
			list = append(list, reservation{sem: sem, resource: of, firm: firm})
		}
	}
	return list, next
}

// pollerReservations returns what stays reserved for r, whose wait is over, until its next call. r must have come back
// after an earlier refusal: clients send keys unasked and most never call again, so each would hold up the queue for
// PlaceKept.
//
// r reserves the budgets of its share, and the common resources only if it is the first candidate. A request for one
// permit of one semaphore reserves no permit, since the next one that gets free is enough for it.
func (s *State) pollerReservations(r *request) (reservations []reservation) {
	sem := r.blockedAt()
	if !r.waiter.timedOutBefore || r.state != stateWaiting || sem.closed() {
		return nil
	}
	p := r.permits(sem)
	reservations = s.shareBudgetReservations(sem, r, false)
	if sem.firstCandidate() != r {
		return reservations
	}
	due, _ := sem.readyAt(r)
	for _, sem := range r.semaphores {
		reservations, _ = sem.appendCostReservations(reservations, s.now, due, false)
		if due <= s.now && (p.Weight > 1 || len(r.semaphores) > 1) {
			reservations = append(reservations, reservation{sem: sem, resource: resource{kind: ofPermits}})
		}
	}
	return reservations
}

// reserveForPromoted updates the reservations of the promoted requests that are away from the queue of a semaphore. A
// top-up or a refund can end their waits early, so this is done whenever the queue is served.
func (s *State) reserveForPromoted(sem *semaphore) {
	sem.queue.away.Scan(func(e entry) bool {
		if !e.r.promoted() { // Promoted requests come first.
			return false
		}
		s.setReservations(e.r, s.promotedReservations(e.r))
		return true
	})
}

// promotedReservations returns what is reserved for a promoted request that is away. Unlike another poller, it reserves
// from its first gap on, also one permit, and its cost firmly. Otherwise whatever gets free in a gap would go to the
// backlog, and an operator has decided that this request matters more than an idle permit. It also reserves room under
// its share's cap, or that share's own backlog would pass it.
//
// It reserves permits only if budgets and backoff let it be served while its place is kept: for a rate that refills in
// 5 s, but not for a quota that is hours away. While its own share holds it back for longer, it reserves only within
// that share.
//
// It does not wait for the refill to reserve, or a request that costs nothing could take the permit just before.
func (s *State) promotedReservations(r *request) (reservations []reservation) {
	deferred := r.waiter.awaitsRevoked && r.group.revoked.Len() > 0
	if deferred || slices.ContainsFunc(r.semaphores, (*semaphore).closed) {
		return nil
	}
	const firm = true
	keptUntil := r.waiter.timeout.at
	if sem := r.semaphores[0]; sem.shares != nil {
		reservations = s.shareBudgetReservations(sem, r, firm)
		own := resource{kind: ofSharePermits, share: r.permits(sem).Share}
		reservations = append(reservations, reservation{sem: sem, resource: own})
		if ready, _ := s.shareReadyAt(sem, r); ready > keptUntil || sem.capped(r) {
			return reservations
		}
	}
	var due time.Duration
	for _, sem := range r.semaphores {
		ready, _ := sem.readyAt(r)
		due = max(due, ready)
	}
	for _, sem := range r.semaphores {
		reservations, _ = sem.appendCostReservations(reservations, keptUntil, due, firm)
		if due <= keptUntil {
			reservations = append(reservations, reservation{sem: sem, resource: resource{kind: ofPermits}})
		}
	}
	return reservations
}

// shareBudgetReservations returns a reservation for each budget of the share of r.
func (s *State) shareBudgetReservations(sem *semaphore, r *request, firm bool) (reservations []reservation) {
	share := r.permits(sem).Share
	for b := range s.shareBalance(sem, share).Buckets {
		of := resource{kind: ofShareBudget, budget: b.Name(), share: share}
		reservations = append(reservations, reservation{sem: sem, resource: of, firm: firm})
	}
	return reservations
}

// setReservations replaces the reservations of a waiter. That changes what fits for others, so its semaphores become
// pending.
func (s *State) setReservations(r *request, reservations []reservation) {
	old := r.waiter.reservations
	if slices.Equal(old, reservations) {
		return
	}
	r.waiter.reservations = reservations
	for _, res := range old {
		res.sem.queue.reservations.remove(res.resource, r)
	}
	for _, res := range reservations {
		res.sem.queue.reservations.add(res.resource, r)
	}
	for _, sem := range r.semaphores {
		s.markPending(sem)
		if sem.shares != nil {
			s.updateCandidate(&sem.shares.open(r.permits(sem).Share).subqueue)
		}
	}
}

// reviseReservations applies the new definition of a semaphore to the heads that need it, whichever semaphore they wait
// for. If it is closed now, they become candidates here, so that they hold up nobody elsewhere.
func (s *State) reviseReservations(sem *semaphore) {
	if sem.shares != nil { // Its waiters need no other semaphore.
		return
	}
	for _, sub := range sem.queue.subqueues.Values() {
		head, _ := sub.Min()
		if sem.closed() {
			head.r.waiter.waitsFor = slices.Index(head.r.semaphores, sem)
			s.updateCandidate(sub)
		}
		s.updateReservations(head.r.blockedAt())
	}
}
