package semaphore

import (
	"sort"
	"time"

	"github.com/tidwall/btree"
)

// A semaphore's queue answers two questions. Callers and operators ask who waits, and how many are ahead. State.serve
// asks who is next, and must not walk the waiters to find out. So the queue lists all waiters in order, and also groups
// them into subqueues, by the semaphores that they want or by their tenant. Only the head of a subqueue competes for a
// grant. It is called a candidate of the semaphore that it waits for.
//
// Say a and b wait for db, c waits for db and licence while the licence is taken, and d is between two short calls for
// db. In the queue of db, present has a, b and c, and placeKept has d. subqueues has two: one with a and b, and one
// with c. candidates has only a, since b is behind a, and c is a candidate at licence.
//
// A waiter is in one of four states. Only a request with a Stay is called a poller.
//
//	State                       A call is open  It can be granted  Its timeout is
//	--------------------------  --------------  -----------------  ------------------------------------------------
//	stateWaiting                yes             yes                the end of the call's Wait
//	stateWaiting, betweenPolls  no              yes, uncollected   the end of its Stay (state_polling.go)
//	stateDeferred               yes             no                 not before the leases that it revoked have ended
//	statePlaceKept              no              no                 PlaceKept after the end of its call

// waiter is the part of a request that is needed only until its grant. Each stand-in (state_any.go) has its own,
// with the sharedWait of its original. The small fields stand together, so that both parts fit in 384 bytes.
type waiter struct {
	*sharedWait
	// entry is the request's sort key in the queues. Unless the request is promoted, entry.at is its arrival less the
	// head start of its priority. See setPromotion.
	entry
	// subqueue is nil unless the request is in stateWaiting.
	subqueue *subqueue
	// lastPosition is the position that the caller was sent last.
	lastPosition position
	// lastCause is the reason for the wait that the caller was sent last.
	lastCause cause
	// steppedAsideAt is when the request last stepped aside. It is 0 unless the request is owed a turn for that.
	steppedAsideAt time.Duration
	// turn saves the tenant's place in the round robin while the request is between two calls. It is zero until the
	// request has timed out. See tenantSet.savedTurn.
	turn turn
	// passedAt is nil unless a later request of the same tenant has passed this one.
	passedAt *standing
	// reservations has what is reserved for the request now.
	reservations []reservation

	// cost, priority and weighed are the fields of Acquire with these names, as the policies have left them.
	cost     map[string]int64
	priority int32
	weighed  bool

	// standsAside says that the request is in queue.aside.
	standsAside bool
	// awaitedIndex is an index in request.semaphores. The request is a candidate at that semaphore once it is the head
	// of its subqueue.
	awaitedIndex uint8
	// countedAsBack keeps a new leader from counting the request twice while it waits for the last leader's waiters to
	// come back. See failoverState.
	countedAsBack bool
}

// sharedWait is what a waiter has once, at however many names it waits.
type sharedWait struct {
	// wait is the longest Acquire.Wait of the request's calls. A client that reconnects sends only what is left of it.
	wait time.Duration
	// deadline is the end of the latest call's wait, or of the stay between two polls. A request that supersedes
	// holders may time out later.
	deadline time.Duration
	// stay is Acquire.Stay of the latest call, cut to the lease's TTL.
	stay time.Duration
	// deferredAt is when the request began to wait for revoked leases, or 0. See resumeDeferred.
	deferredAt time.Duration
	// timeout ends the wait, or the time for which the place is kept.
	timeout    alarm
	permitWait permitWait

	// choice is nil without Acquire.Any.
	choice *choice
	// promotion is nil unless an operator has put the request first.
	promotion *promotion
	// keylessFingerprint stands in for request.fingerprint in the promotion of a request that has no key.
	keylessFingerprint uint64
	// nestedIn is Acquire.NestedIn of the latest call.
	nestedIn string
	// credential is Acquire.Credential of the latest call.
	credential string
	// paidInBatch is the number of the last batch of writes that is needed to store the payment. See budgets.charge.
	paidInBatch int64
	// limit, rate and longerRates are the fields of Acquire with these names.
	limit       int
	rate        *Budget
	longerRates []Budget
	// allFree is Acquire.AllFree.
	allFree bool
	// byLimiter says that the request has Acquire.Limiter.
	byLimiter bool
	// betweenPolls says that the latest call is over, and that the request waits on without a caller
	// (state_polling.go).
	betweenPolls bool
	// timedOutBefore says that an earlier wait of the request has ended. See reservationsAtTimeout.
	timedOutBefore bool

	// supersedesHolders is Acquire.SupersedeHolders: the request revokes the older leases of its group
	// (state_supersede.go), and waits in stateDeferred until they have ended.
	supersedesHolders bool
	// supersedeDelayed says that the request has not revoked those leases yet, because it could not have been served
	// within its wait anyway. See supersedeIfDue.
	supersedeDelayed bool

	// lackedPermits says that the request is for several semaphores, and was first when one of them had too few
	// permits. See findBlocker.
	lackedPermits bool
	// budgetWasDrained says that, after lackedPermits was set, other requests drained a budget that this request needs.
	// From then on it reserves budgets with reservation.firm, so that it does not starve.
	budgetWasDrained bool
}

// allocateWaiter returns a waiter with this shared part, in one allocation.
func allocateWaiter(shared sharedWait) *waiter {
	both := &struct {
		own    waiter
		shared sharedWait
	}{shared: shared}
	both.own.sharedWait = &both.shared
	return &both.own
}

// queue is everybody who waits for a semaphore. A request for several semaphores is in the queue of each.
type queue struct {
	// present has the requests in stateWaiting or stateDeferred, by waiter.entry.
	present requestSet
	// placeKept has the requests in statePlaceKept, by waiter.entry.
	placeKept requestSet

	// subqueues has every subqueue whose requests want this semaphore, even if they now wait for a different one.
	subqueues btree.Map[string, *subqueue]
	// candidates has the heads that wait for this semaphore. See firstCandidate for their order.
	candidates candidateSet
	// aside has the requests that let other tenants spend the rest of a quota (queues_tenant_step_aside.go).
	aside []*request

	// reservations says who has reserved this semaphore's permits and budgets.
	reservations reservationTable
	// reserver is the first candidate, if that one wants other semaphores too.
	reserver *request
	// limitReserver is the same for the first candidate that an added limit holds back.
	limitReserver *request
	// delayedSupersedes has the requests that have put off revoking the leases of their groups. See
	// wakeDelayedSupersedes.
	delayedSupersedes []*request

	// recent has the present requests that have waited for less than ReturnMax, by arrival.
	recent requestSet
	// long counts the requests that have waited longer, and that the next leader would wait for. See
	// queues_failover.go.
	long int
	// pollers counts the requests with a stay, which are neither in recent nor in long.
	pollers int
	// joint counts the requests that have other names too. See jointGroup.
	joint map[jointGroup]jointCount

	// lastGrants says when each tenant was last served while others waited. It outlasts the tenant, which is forgotten
	// when it is idle. Otherwise a tenant could come back with the same old place after each release, and always be
	// first. See tenantSet.turnOf.
	lastGrants map[string]time.Duration
	// lastOwedGrants is like lastGrants, but only for requests that had stepped aside. See queue.settleOwedTurn.
	lastOwedGrants map[string]time.Duration

	demand demand
	// rateKeptUntil is the time before which no request replaces the rate or the limit. See replacementPause.
	rateKeptUntil time.Duration
	update        positionUpdate
}

// emptyQueue is the queue of every semaphore without waiters, which saves memory. It is never changed.
var emptyQueue = newQueue()

func newQueue() *queue {
	return &queue{
		present: newRequestSet(), placeKept: newRequestSet(), recent: newRequestSet(), candidates: newCandidateSet(),
	}
}

func (q *queue) len() int { return q.present.Len() + q.placeKept.Len() }

// list returns the first n waiters, in any state.
func (q *queue) list(n int) []entry { return q.listFrom(queueStart, n) }

// queueStart comes before every entry of a queue.
var queueStart = entry{at: -Never}

// listFrom returns the first n waiters, in any state, that do not come before from.
func (q *queue) listFrom(from entry, n int) []entry {
	var list []entry
	for _, set := range []requestSet{q.present, q.placeKept} {
		end := len(list) + n
		set.Ascend(from, func(e entry) bool {
			list = append(list, e)
			return len(list) < end
		})
	}
	sort.Slice(list, func(i, j int) bool { return list[i].before(list[j]) })
	return list[:min(n, len(list))]
}

// setOf returns the set that r belongs in by its state.
func (q *queue) setOf(r *request) requestSet {
	if r.state == statePlaceKept {
		return q.placeKept
	}
	return q.present
}

// firstBefore returns the first request of a set if it comes before e, and otherwise nil.
func firstBefore(set requestSet, e entry) *request {
	if first, ok := set.Min(); ok && first.before(e) {
		return first.r
	}
	return nil
}

// requestSet has requests in the order of entry.before. To delete one, pass the same entry with which it was set.
type requestSet = *btree.BTreeG[entry]

// entry is a request with its sort key in one requestSet. Each set defines what the key means: for example,
// waiter.entry is a position in a queue, and request.endEntry the end of a lease. No two entries of a set may have the
// same key.
type entry struct {
	at       time.Duration
	sequence int64
	r        *request
	// rank is 0, except for the candidates of tenants. See tenantSet.candidateEntry.
	rank float64
}

// before orders entries by rank, then by at, and then by sequence. All sets use it, so to reorder one set, change the
// keys of its entries.
func (e entry) before(f entry) bool {
	if e.rank != f.rank {
		return e.rank < f.rank
	}
	return e.at < f.at || (e.at == f.at && e.sequence < f.sequence)
}

func newRequestSet() requestSet { return newTree(entry.before) }

func newTree[T any](less func(a, b T) bool) *btree.BTreeG[T] {
	return btree.NewBTreeGOptions(less, btree.Options{NoLocks: true})
}

// lastWaiter returns the last request that matches, or nil. It looks at no more than most requests, and prefers those
// whose client is present.
func (q *queue) lastWaiter(most int, matches func(*waiter) bool) (last *request) {
	for _, set := range []requestSet{q.present, q.placeKept} {
		set.Reverse(func(e entry) bool {
			if last == nil && matches(e.r.waiter) {
				last = e.r
			}
			most--
			return last == nil && most > 0
		})
	}
	return last
}
