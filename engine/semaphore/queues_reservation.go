package semaphore

import (
	"cmp"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// Two kinds of waiters are passed over although it is their turn, and could starve. One is a request for several
// semaphores, while it waits for one of them. The other is a request in statePlaceKept, whose caller waits in short
// calls without a Stay and is between two of them. So such a waiter reserves what it needs.
//
// A reservation takes nothing. It only makes other requests leave enough: semaphore.room subtracts reserved permits,
// and semaphore.payableAt adds reserved tokens to a request's cost. These are the rules:
//
//  1. A request for several semaphores reserves at the others once it is the first candidate, that is, next in turn, at
//     the one that it waits for (updateReservations).
//  2. A request whose place is kept reserves until its next call, from its second timeout on (reservationsAtTimeout).
//     If an operator has promoted it, it reserves sooner and more (promotedReservations).
//  3. Of the reservations of one resource, only the oldest is in force, and only against younger requests. A priority
//     counts as age. So the oldest request waits for no reservation, and there is no deadlock (priorReserver).
//  4. Tenants take turns whatever the age of their requests. So there, a reservation of what all tenants have
//     in common is in force against older requests too, unless those are promoted (priorReserver). Meanwhile only a
//     request with an earlier turn may reserve the same resource (reservedInEarlierTurn).
//  5. A request that waits for a refill or a backoff reserves no permits, which would only idle
//     (candidateReservations). But it keeps them if that wait is short beside its wait for permits (permitWait).
//  6. A request reserves no permits while an older reservation would keep it out even if all holders released.
//     Otherwise reservations would form a chain (mayReservePermits).
//  7. A budget is reserved as late as possible, which is when it could no longer refill in time
//     (appendCostReservations).
//  8. If a budget cannot hold both the reserved cost and that of a younger request, the younger one is served whenever
//     the budget is full. But if the reservation is firm, the younger one waits (payableAt). A reservation is firm if
//     its request is promoted, waits for a refill or a backoff, or has lost its turn to a drained budget before.
//  9. A request reserves nothing while one of its semaphores is paused or has no enabled slot (waitsForOperator).
//  10. Permits that a request is sure to inherit from the leases in its way need not stay free (permitsToLeave).
//  11. An added limit and added rates (queues_named.go) are resources of their own. A request that waits for one
//     counts as first if it is first among those that it binds, but then reserves only additions.
//
// reservationsFor decides what a waiter reserves, and queues.reserve applies that.
//
// Permits (rules 1, 3 and 6). A job wants 2 of 4 GPUs and the licence, and is first in the queue of the licence. It
// reserves 2 GPUs. A later request for 2 GPUs is granted, and one for 3 waits. Or say the lock 0 is stuck, and requests
// wait for the locks {0,1}, {1,2}, {2,3} and so on. The first reserves 1. The second does not reserve 2, or in the end
// all locks would idle.
//
// Inheritance (rule 10). Say the holder of the licence also has 2 GPUs. Its release gives the waiting job all that it
// needs, so later requests may take the other 2.
//
// Budgets (rules 5, 7 and 8). A job costs 80 tokens of the rate A and 80 of the rate B. A can pay in 60 s. B holds 100
// tokens, and refills in 10 s. For 50 s the job reserves nothing, and others use B freely. Then it reserves 80 tokens
// of B. A later request that costs 20 is granted if B is full. One that costs 30 waits until the job has been served.
//
// Tenants (rules 2 and 4). The tenants acme and beta share 4 permits. It is the turn of acme, whose request wants 3
// permits, but only 2 are free when its second wait ends. The request reserves 3 permits until its next call. A request
// of beta for 1 permit waits, even if it is older. If acme also has a budget of its own, the reservation of that budget
// holds back only the younger requests of acme.

// resource is a part of a semaphore that can be reserved: its permits or one of its budgets, or those of a tenant.
type resource struct {
	kind           resourceKind
	budget, tenant string
}

type resourceKind uint8

const (
	resourcePermits       resourceKind = iota // the semaphore's permits
	resourceBudget                            // a budget that is common to all tenants
	resourceTenantBudget                      // a budget of one tenant
	resourceTenantPermits                     // the room under the cap of one tenant
	resourceAddedPermits                      // the permits under an added limit
)

// reservation keeps a resource for a waiter. It has no amount: room and payableAt look up the waiter's weight or cost.
type reservation struct {
	sem *semaphore
	resource

	// firm makes a younger request wait even while the budget is full, if the budget cannot hold both costs (rule 8).
	firm bool
	// inheritable is the result of request.inheritable, for a reservation of permits. It is recorded only so that
	// setReservations sees it change, and has the queues served.
	inheritable int
}

// permitsOf returns a reservation of the permits of sem for r.
func permitsOf(sem *semaphore, r *request) reservation {
	return reservation{sem: sem, resource: sem.permitsFor(r)}
}

func (res resource) isOfPermits() bool {
	return res.kind == resourcePermits || res.kind == resourceAddedPermits
}

// reservationTable says who has reserved the resources of one semaphore. The zero value is empty.
type reservationTable struct {
	// byResource has the requests by waiter.entry. No set is empty.
	byResource map[resource]requestSet
}

func (t *reservationTable) add(res resource, r *request) {
	if t.byResource == nil {
		t.byResource = map[resource]requestSet{}
	}
	if t.byResource[res] == nil {
		t.byResource[res] = newRequestSet()
	}
	t.byResource[res].Set(r.waiter.entry)
}

func (t *reservationTable) remove(res resource, r *request) {
	t.byResource[res].Delete(r.waiter.entry)
	if t.byResource[res].Len() == 0 {
		delete(t.byResource, res)
	}
}

// priorReserver returns the other request that has reserved res ahead of r, or nil if there is none. r must leave
// enough of res for that request (rules 3 and 4).
func (sem *semaphore) priorReserver(res resource, r *request) *request {
	if len(sem.queue.reservations.byResource) == 0 { // This spares the usual request a call of the map's lookup.
		return nil
	}
	reservers := sem.queue.reservations.byResource[res]
	if reservers == nil || sem.observeOnlyFor(r) {
		return nil
	}
	// The tenant that has reserved a common resource was next in turn, so the age of r does not matter.
	common := res.isOfPermits() || res.kind == resourceBudget
	if sem.tenants != nil && common && !r.promoted() {
		if first, _ := reservers.Min(); first.r != r {
			return first.r
		}
	}
	return firstBefore(reservers, r.waiter.entry)
}

// permitsToLeave returns how many free permits of sem others must leave for r, which has reserved them (rule 10). r
// counts on no inheritance if a released permit may have to cool, or may have a disabled slot.
func (sem *semaphore) permitsToLeave(r *request) int {
	weight := r.permits(sem).Weight
	if sem.def.MinHold > 0 || sem.def.EnabledSlots() < sem.def.Limit {
		return weight
	}
	return weight - r.inheritable(sem)
}

// inheritanceScanMax bounds the work of inheritable. A request that waits for more leases than this inherits nothing.
const inheritanceScanMax = 16

// inheritable returns how many of the permits that r wants of sem will be released together with those that r waits
// for. Any lease of the awaited semaphore may be the first to end, so the lease with the fewest permits of sem decides.
func (r *request) inheritable(sem *semaphore) int {
	awaited := r.awaitedAsHead()
	leases := awaited.holders.Len()
	if r.state != stateWaiting || leases == 0 || leases > inheritanceScanMax {
		return 0
	}
	waitsForRelease := awaited.availableTo(r) < r.permits(awaited).Weight && awaited.def.MinHold == 0
	if !waitsForRelease {
		return 0
	}
	fewest := r.permits(sem).Weight
	awaited.holders.Scan(func(_ int64, holder *request) bool {
		held := 0
		if i := slices.Index(holder.semaphores, sem); i >= 0 && !(holder.lease.Permits[i].Uncounted && sem.isLimitedFor(r)) {
			held = holder.heldOrCooling(i)
		}
		fewest = min(fewest, held)
		return fewest > 0
	})
	return fewest
}

// mayReservePermits reports whether r, the first candidate of sem, may reserve permits of its other semaphores (rule
// 6). It may not if sem is too small for both r and an older reservation, since no release can help r then.
//
// If r reserves permits already, it keeps them until only the older reservation is in its way. In a chain of held
// locks, each change at the front would otherwise switch the reservations of all requests behind it.
//
// It would be simpler never to reserve behind another reservation. But say two of four GPUs are held and two are
// reserved, and r needs two GPUs and a database. A release can help r, so r must reserve the database. Otherwise later
// requests could hold the GPUs and the database in turns, and starve r (testdata/partly_reserved).
func (qs *queues) mayReservePermits(sem *semaphore, r *request) bool {
	older := sem.priorReserver(sem.permitsFor(r), r)
	bothFit := older == nil || older.permits(sem).Weight+r.permits(sem).Weight <= sem.limitFor(r)
	if bothFit {
		return true
	}
	reservesAlready := slices.ContainsFunc(r.waiter.reservations, reservation.isOfPermits)
	return reservesAlready && qs.shortageCause(sem, r) != CauseReserved
}

// payableAt returns when balance can pay the cost of r and still cover what is reserved for another request. If r costs
// 30 and 50 are reserved, that is when the bucket has 80. short is the bucket that takes the longest, if any. res says
// whose balance it is, the semaphore's or a tenant's, and needs no budget name.
//
// The time is Never only if the cost of r and a firm reservation together exceed the burst. A refill that takes longer
// than a Duration can express ends just before Never.
func (sem *semaphore) payableAt(
	r *request, balance *budget.Balance, res resource,
) (at time.Duration, short budget.Bucket) {
	at = balance.BackoffUntil()
	if sem.observeOnlyFor(r) {
		return at, short
	}
	for b := range balance.Buckets {
		need := b.Cost(r.waiter.cost)
		burst := b.Capacity()
		res.budget = b.Name()
		if older := sem.priorReserver(res, r); older != nil && need > 0 {
			need += b.Cost(older.waiter.cost)
			if b.ReadyAt(need) == 0 { // After a top-up, a quota may hold both although they exceed its capacity.
				continue
			}
			isFirm := slices.Contains(older.waiter.reservations, reservation{sem: sem, resource: res, firm: true})
			if need > burst && isFirm {
				return Never, b
			}
		}
		need = min(need, burst) // If the bucket cannot hold both costs, r only waits until it is full.
		if ready := min(b.ReadyAt(need), Never-1); ready > at {
			at, short = ready, b
		}
	}
	return at, short
}

// reservationsFor returns what the waiter r should have reserved now, and changes nothing. next is when time alone
// adds to that, or Never.
func (qs *queues) reservationsFor(r *request) (list []reservation, next time.Duration) {
	if r.waitsForOperator() {
		return nil, Never
	}
	switch {
	case r.state != statePlaceKept:
		return qs.candidateReservations(r)
	case r.promoted():
		return qs.promotedReservations(r), Never
	default:
		// A kept place is no candidate, so nothing shows any more whether it is its turn. It can only keep or lose the
		// result of reservationsAtTimeout.
		return r.waiter.reservations, Never
	}
}

// waitsForOperator reports whether a semaphore that is paused or has no enabled slot holds r back (rule 9).
//
// A candidate moves to such a semaphore (findBlocker), so only the one that it waits for counts. Its others may still
// show the pause of a template that has just been resumed. A kept place does not move.
func (r *request) waitsForOperator() bool {
	if r.state == statePlaceKept {
		return slices.ContainsFunc(r.semaphores, (*semaphore).pausedOrDisabled)
	}
	return r.awaitedAsHead().pausedOrDisabled()
}

// reserve brings the reservations of the waiter r up to date.
func (qs *queues) reserve(r *request) {
	list, next := qs.reservationsFor(r)
	qs.setAlarm(&r.awaitedAsHead().alarm, next)
	qs.setReservations(r, list)
}

// updateReservations makes the first candidate of sem reserve what it needs of its other semaphores, and ends the
// reservations of the previous first candidate (rule 1).
func (qs *queues) updateReservations(sem *semaphore) {
	qs.setReserver(&sem.queue.reserver, sem.firstCandidate())
	if sem.queue.candidates.bound != nil {
		qs.setReserver(&sem.queue.limitReserver, sem.firstAtAddedLimit())
	}
}

// setReserver makes r, which may be nil, the reserver if it wants several semaphores.
func (qs *queues) setReserver(reserver **request, r *request) {
	if r != nil && len(r.semaphores) == 1 {
		r = nil
	}
	if former := *reserver; former != r {
		*reserver = r
		if former != nil {
			qs.reserve(former)
		}
	}
	if r != nil {
		qs.reserve(r)
	}
}

// candidateReservations is reservationsFor for a waiter that has a caller or a Stay (rules 1 and 5).
func (qs *queues) candidateReservations(r *request) (list []reservation, next time.Duration) {
	next = Never
	sem := r.awaitedAsHead()
	isFirst := sem.queue.reserver == r
	if !isFirst && sem.queue.limitReserver != r {
		return nil, next
	}
	due, _ := sem.budgetsReadyAt(r)
	awaitsRefill := due > qs.now // It is known when that wait ends, so a firm reservation holds others up only briefly.
	firm := awaitsRefill || r.waiter.budgetWasDrained
	withPermits := due <= max(qs.now, r.waiter.permitWait.keepUntil) && qs.mayReservePermits(sem, r)
	if awaitsRefill && !isFirst { // serve sets the alarm for that refill only for the first candidate.
		next = due
	}
	for _, other := range r.semaphores {
		if other == sem {
			continue
		}
		if withPermits && (isFirst || other.isLimitedFor(r)) {
			res := permitsOf(other, r)
			res.inheritable = r.inheritable(other)
			list = append(list, res)
		}
		if isFirst {
			var nextOfOther time.Duration
			list, nextOfOther = other.appendCostReservations(list, r, qs.now, due, firm)
			next = min(next, nextOfOther)
		}
	}
	return list, next
}

// permitWait measures how long a request for several semaphores has lacked permits as a first candidate (rule 5).
//
// Say a job needs a lock and a token of a busy rate. After 20 minutes the lock is released, but the next token is 1 s
// away. If a later job took the lock, the firm reservation of that token would stop the rate for another 20 minutes. So
// the lock stays reserved. It would not for a token that is an hour away: permits idle for at most half as long as the
// request has waited for them.
type permitWait struct {
	// since is when the present wait for permits began, or 0 if there is none.
	since time.Duration
	// total is the length of the waits that have ended.
	total time.Duration
	// keepUntil is the time by which a refill or a backoff must end, for the permits to stay reserved.
	keepUntil time.Duration
}

// begin records that the request lacks permits, which it may have done before.
func (w *permitWait) begin(now time.Duration) { w.since = cmp.Or(w.since, now) }

// end records that something other than permits holds the request back.
func (w *permitWait) end(now time.Duration) {
	if w.since == 0 {
		return
	}
	w.total += now - w.since
	w.since = 0
	w.keepUntil = now + w.total/2
}

// appendCostReservations appends a reservation to list for each budget of sem that could not refill between now and
// due, the time when r can be served (rule 7). next is when the next budget has to be reserved, or Never.
//
// Without that reservation, a request for two rates could find each bucket drained by the time that the other has
// refilled. With an earlier one, a burst of 1 would stop everybody else. A request that waits for permits cannot know
// when it is due, so others may take from a full bucket until that has cost the request its turn once (rule 8).
func (sem *semaphore) appendCostReservations(
	list []reservation, r *request, now, due time.Duration, firm bool,
) (_ []reservation, next time.Duration) {
	next = Never
	if due == Never {
		return list, next
	}
	for _, balance := range [...]*budget.Balance{&sem.budgets, sem.addedBalanceOf(r)} {
		for b := range balance.Buckets {
			if from := due - b.RefillTime(); from > now {
				next = min(next, from)
			} else {
				res := resource{kind: resourceBudget, budget: b.Name()}
				list = append(list, reservation{sem: sem, resource: res, firm: firm})
			}
		}
	}
	return list, next
}

// reservationsAtTimeout returns what stays reserved for r, whose wait is over, until its next call (rule 2). Only a
// second timeout shows that the caller comes back. Clients send a key even if they will not ask again, and each of
// those requests would otherwise hold up the queue for the duration PlaceKept.
//
// r reserves the budgets of its tenant, and the common resources only if it is the first candidate, or would be
// recalled while its place is kept (queues_tenant_step_aside.go). A request for one permit of one semaphore reserves no
// permit, since the next one that gets free is enough for it.
func (qs *queues) reservationsAtTimeout(r *request) (reservations []reservation) {
	sem := r.blockedAt()
	if !r.waiter.timedOutBefore || r.state != stateWaiting || r.promoted() {
		return nil
	}
	p := r.permits(sem)
	const firm = false
	reservations = qs.tenantBudgetReservations(sem, r, firm)
	recalledSoon := r.waiter.standsAside && sem.quotasReadyAt(r) <= qs.now+PlaceKept
	isFirst := sem.firstCandidate() == r || recalledSoon
	if !isFirst && (sem.closedBy(r, 0) == 0 || sem.predecessor(r) != nil || qs.tenantBlocks(sem, r)) {
		return reservations
	}
	due, _ := sem.budgetsReadyAt(r)
	withPermits := p.Weight > 1
	if len(r.semaphores) > 1 {
		withPermits = qs.mayReservePermits(sem, r)
	}
	for _, wanted := range r.semaphores {
		reservations, _ = wanted.appendCostReservations(reservations, r, qs.now, due, firm)
		if due <= max(qs.now, r.waiter.permitWait.keepUntil) && withPermits {
			reservations = append(reservations, permitsOf(wanted, r))
		}
	}
	return slices.DeleteFunc(reservations, func(res reservation) bool {
		mayReserve := isFirst || res.kind == resourceTenantBudget || res.isOfAddition()
		return !mayReserve || sem.reservedInEarlierTurn(res, r)
	})
}

// reservedInEarlierTurn reports whether res is common to all tenants, and is reserved for a request whose saved turn
// comes before that of r (rule 4). If r reserved it too, two callers that sleep between their calls would each find it
// reserved for the other, forever.
func (sem *semaphore) reservedInEarlierTurn(res reservation, r *request) bool {
	if sem.tenants == nil || res.kind == resourceTenantBudget {
		return false
	}
	other := sem.priorReserver(res.resource, r)
	if other == nil {
		return false
	}
	if other.waiter.turn == r.waiter.turn { // Both requests belong to the same tenant.
		return other.waiter.before(r.waiter.entry)
	}
	return other.waiter.turn.before(r.waiter.turn)
}

// reserveForPromoted updates the reservations of the requests for sem that an operator has promoted, and whose places
// are kept. A top-up or a refund can end their waits early, so this runs whenever the queue is served.
func (qs *queues) reserveForPromoted(sem *semaphore) {
	sem.queue.placeKept.Scan(func(e entry) bool {
		if !e.r.promoted() { // Promoted requests come first.
			return false
		}
		qs.reserve(e.r)
		return true
	})
}

// promotedReservations returns what is reserved for the promoted request r between two of its calls. An operator has
// decided that r matters more than an idle permit, so r reserves more than rule 2 says. It reserves after its
// first timeout already, it reserves even a single permit, and its reservations of budgets are firm. It also reserves
// room under its tenant's cap, or the other waiters of that tenant would pass it.
//
// r reserves permits only if budgets and backoff let it be served while its place is kept. That holds for a rate that
// refills in 5 s, but not for a quota that is hours away. r then reserves the permits at once, or a request that costs
// nothing could take them just before the refill.
//
// If its own tenant is at its cap, or cannot pay while the place is kept, r reserves only within that tenant.
func (qs *queues) promotedReservations(r *request) (reservations []reservation) {
	deferred := r.waiter.supersedesHolders && r.group.revoked.Len() > 0
	if deferred {
		return nil
	}
	const firm = true
	keptUntil := r.waiter.timeout.at
	if sem := r.semaphores[0]; sem.tenants != nil {
		reservations = qs.tenantBudgetReservations(sem, r, firm)
		own := resource{kind: resourceTenantPermits, tenant: r.permits(sem).Tenant}
		reservations = append(reservations, reservation{sem: sem, resource: own})
		ready, _ := qs.tenantBudgetsReadyAt(sem, r)
		if ready > keptUntil || sem.exceedsTenantCap(r) {
			return reservations
		}
	}
	var due time.Duration
	for _, sem := range r.semaphores {
		ready, _ := sem.budgetsReadyAt(r)
		due = max(due, ready)
	}
	for _, sem := range r.semaphores {
		reservations, _ = sem.appendCostReservations(reservations, r, keptUntil, due, firm)
		if due <= keptUntil {
			reservations = append(reservations, permitsOf(sem, r))
		}
	}
	return reservations
}

// tenantBudgetReservations returns a reservation for each budget of the tenant of r.
func (qs *queues) tenantBudgetReservations(sem *semaphore, r *request, firm bool) (reservations []reservation) {
	tenant := r.permits(sem).Tenant
	for b := range qs.budgets.tenantBalance(sem, tenant).Buckets {
		res := resource{kind: resourceTenantBudget, budget: b.Name(), tenant: tenant}
		reservations = append(reservations, reservation{sem: sem, resource: res, firm: firm})
	}
	return reservations
}

// setReservations replaces the reservations of the waiter r. That changes which other requests fit, so the semaphores
// of r are marked to be served again.
func (qs *queues) setReservations(r *request, reservations []reservation) {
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
		qs.markPending(sem)
		if sem.tenants != nil {
			qs.updateCandidate(&sem.tenants.open(r.permits(sem).Tenant).subqueue)
		}
	}
	// If r has given up reserved permits, a younger request may no longer fall under rule 6. That request must reserve
	// before another queue is served, or the permits that it needs could be taken each time.
	for _, res := range old {
		if !res.isOfPermits() || slices.Contains(reservations, res) {
			continue
		}
		isYounger := func(next *request) bool { return next != nil && r.waiter.before(next.waiter.entry) }
		if isYounger(res.sem.firstCandidate()) || isYounger(res.sem.firstAtAddedLimit()) {
			qs.updateReservations(res.sem)
		}
	}
}

// reviseReservations updates the reservations after the definition of sem has changed. It looks at the head of each
// subqueue that wants sem, wherever that head waits. If sem is now paused or has no enabled slot, the heads wait at sem
// from now on, so that they hold up nobody at their other semaphores, and kept places lose their reservations (rule 9).
func (qs *queues) reviseReservations(sem *semaphore) {
	sem.queue.placeKept.Scan(func(e entry) bool {
		qs.reserve(e.r)
		return true
	})
	if sem.tenants != nil { // A request for a semaphore with tenants names no other semaphore.
		return
	}
	for _, sub := range sem.queue.subqueues.Values() {
		first, _ := sub.Min()
		head := first.r
		if sem.pausedOrDisabled() {
			head.waiter.awaitedIndex = uint8(slices.Index(head.semaphores, sem))
			qs.updateCandidate(sub)
		}
		qs.updateReservations(head.blockedAt())
	}
}
