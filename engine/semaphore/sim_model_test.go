package semaphore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// model is an independent account of what a state should do. It sees only the state's exported methods and events, and
// judges each grant and each wait by the manual. sim_test.go draws the operations. A book (sim_model_budgets_test.go)
// has the definition and balances of one semaphore. It knows a balance only within bounds, so a request may lack tokens
// "surely" or "maybe". A grant is wrong only in the first case, and a wait is allowed in both.
type model struct {
	*testing.T
	state   *State
	records map[string]string
	log     []string // the operations so far

	now        time.Duration
	wallOffset time.Duration // The wall clock shows now + wallOffset.
	date       int64         // date is the latest time that the wall clock has shown, in Unix seconds.

	books   map[string]*book
	waiting []*modelRequest // in the order of the queue
	away    []*modelRequest // their clients may come back
	leaving []*modelRequest // Their stay ends at this instant, in which they may still be granted.
	held    map[string]*modelLease
	cooling []*modelLease // Each has released permits of one semaphore, which MinHold still keeps back.
	fence   int64

	// arriving is a request that is being made during a sweep, which applies a changed template in steps. The state
	// applies the template before it queues the request, and so may serve younger waiters first.
	arriving *modelRequest

	lostData         bool
	sweepUntil       time.Duration // A sweep may last until then.
	recoveryPauseEnd time.Duration // The pause after a loss of data lasts until then.
	limitsPauseEnd   time.Duration // The pause of only the semaphores with a limit lasts until then.
	quotasHeld       bool          // Quotas wait for a save.
	heldBackUntil    time.Duration // Until then, waiters may be held back for clients that are expected to return.
	refillUntil      time.Duration // up to this instant the oldest waiter has waited for a refill or a backoff
}

// modelRequest is what the model knows of a request.
type modelRequest struct {
	// Acquire has the values that count. If a policy has decided them, the Permits of its Wants are the weights.
	Acquire
	asked *Acquire // It is nil unless a policy decides. See sim_policies_test.go.
	// sentCost is the cost that a request with Limiter.Paid sends. Its Cost is the rest.
	sentCost map[string]int64
	// isWeightless says that the request is within a held lease. See sim_limiters_test.go.
	isWeightless bool
	refusals     int
	promotedAt   time.Duration // It is 0 unless an operator has promoted the request.

	staysUntil time.Duration // The request waits without a caller until then. It is 0 while a call is open.
	omitsPlace bool          // The next call has no Arrival, like each poll of permitd run.

	// listed is what a request with Any sends. Its Wants have the names at which it waits, and then the one that it
	// holds. leftOut has the names that have had a reason to leave it out. See sim_any_test.go.
	listed  []Want
	leftOut map[string]bool
}

// modelLease is what the model knows of a lease.
type modelLease struct {
	Lease
	request *modelRequest
	date    int64 // of the grant

	mayBeInUse bool // a caller may be using it, so a cancel leaves it alone
	undone     bool // its call was cancelled, so its permits do not cool

	confirmed bool // It was renewed or attached under this leader.
	inherited bool // It was granted by an earlier leader.
	takenOver bool // Another call has asked for it, and is not answered yet.
	frozen    bool // Its poller has come back while it must not be collected.

	cancelledCall string // The lease has outlasted the cancel of this call, because another caller may have it.
}

func (r *modelRequest) tenant() string { return r.Holder.Principal }

func (r *modelRequest) mayBePrepaid() bool { return r.Consume && r.Key == "" }

// rank returns r's sort key in the queue. The latest promotion comes first, and a priority is a head start.
func (r *modelRequest) rank() time.Duration {
	if r.promotedAt > 0 {
		return -time.Hour - r.promotedAt
	}
	return r.Arrival - time.Duration(r.Priority)*PriorityStep
}

func (r *modelRequest) wants(name string) bool {
	return slices.ContainsFunc(r.Wants, func(w Want) bool { return w.Semaphore == name })
}

func (r *modelRequest) String() string {
	return fmt.Sprintf("{%s %s%v of %s, cost %v, rank %v, wait %v, stay %v, key %q, group %q}",
		r.ID, textIf(r.Any, "any of "), r.Wants, r.tenant(), r.Cost, r.rank(), r.Wait, r.Stay, r.Key, r.Supersede)
}

func (b *book) closed() bool { return b.Paused || len(b.LimitsOrNone().DisabledSlots) == b.Limit }

// observes reports whether the semaphore would grant r beyond its limits, and only mark the lease as OverLimit.
func (b *book) observes(r *modelRequest) bool { return b.ObserveOnly && !r.AllFree }

func (b *book) tenantLimit(tenant string) int {
	return cmp.Or(b.LimitsOrNone().TenantOverrides[tenant], b.TenantMax, LimitMax)
}

// logStep adds a line to what a failure prints.
func (m *model) logStep(format string, args ...any) {
	m.log = append(m.log, fmt.Sprint(m.now, " ")+fmt.Sprintf(format, args...))
}

func (m *model) enqueue(r *modelRequest) {
	i, _ := slices.BinarySearchFunc(m.waiting, r.rank(), func(other *modelRequest, rank time.Duration) int {
		return cmp.Compare(other.rank(), rank)
	})
	m.waiting = slices.Insert(m.waiting, i, r)
}

// dequeue takes the waiter with this ID out of the queue and returns it, or nil if there is none.
func (m *model) dequeue(id string) *modelRequest {
	i := slices.IndexFunc(m.waiting, func(r *modelRequest) bool { return r.ID == id })
	if i < 0 {
		return nil
	}
	r := m.waiting[i]
	m.waiting = slices.Delete(m.waiting, i, i+1)
	return r
}

// passTime lets the time d pass as the leader's loop does, which wakes at each time that State.Next returns.
func (m *model) passTime(d time.Duration) {
	for end := m.now + d; m.now < end; {
		next := min(end, max(m.now, m.state.Next()))
		if oldest := m.oldest(); oldest != nil && m.mayLackTokens(oldest) {
			m.refillUntil = next
		}
		m.advance(next)
		m.state.Expire(m.now)
		m.drainEvents()
	}
}

// advance brings the books to a time.
func (m *model) advance(to time.Duration) {
	m.date = max(m.date, int64((to+m.wallOffset)/time.Second))
	for _, b := range m.books {
		b.refill(m.now, to, m.date)
	}
	m.now = to
}

// drainEvents checks the state's events, and then runs what is due at once, as the leader does. Call it after each call
// of the state.
func (m *model) drainEvents() {
	m.handleEvents()
	for m.state.Next() <= m.now {
		m.state.Expire(m.now)
		m.handleEvents()
	}
	if m.queueDecides() {
		m.checkNothingIdles()
	}
}

func (m *model) handleEvents() {
	m.markUncertainBalances()
	m.dropCooled()
	m.dropGonePollers()
	m.followLeftOutNames()
	for _, e := range takeAudited(m, m.state, m.records) {
		m.handle(e)
	}
}

// markUncertainBalances gives up on the balances that depend on whether the state has dropped them, which it does not
// report. After a loss of data, a balance that was dropped comes back empty or full. A name without a template takes
// its balances and its backoff with it.
func (m *model) markUncertainBalances() {
	for _, b := range m.books {
		for name, a := range b.accounts {
			if b.orphaned || (m.lostData && b.mayDrop(name)) {
				a.markUnknown()
			}
		}
		if b.orphaned {
			b.backoffUntil.least = 0
		}
	}
}

func (m *model) dropCooled() {
	m.cooling = slices.DeleteFunc(m.cooling, func(l *modelLease) bool {
		return l.Granted+m.books[l.Permits[0].Semaphore].MinHold <= m.now
	})
}

// free notes that a lease has given permits back.
func (m *model) free(l *modelLease, permits ...Permits) {
	for _, p := range permits {
		part := Lease{Granted: l.Granted, Permits: []Permits{p}}
		m.cooling = append(m.cooling, &modelLease{Lease: part, request: l.request})
	}
	m.dropCooled()
}

func (m *model) handle(e Event) {
	switch {
	case e.Granted != nil && e.Granted.Replayed:
		m.checkReplay(e.ID, e.Granted)
	case e.Granted != nil && e.Granted.Uncollected:
		m.checkUncollectedGrant(e)
	case e.Granted != nil && m.held[e.Granted.ID] != nil:
		m.checkCollection(e.ID, e.Granted)
	case e.Granted != nil:
		m.logStep("  %s is granted", e.ID)
		m.checkGrant(m.dequeue(e.ID), *e.Granted)
	case e.Ended != nil && e.Ended.Why == EndCorrected:
		m.logStep("  the cost of %s is corrected", e.Ended.Lease.ID)
	case e.Ended != nil && e.Ended.Why != EndMoved:
		m.logStep("  %s is %s", e.Ended.Lease.ID, e.Ended.Why)
		l := m.held[e.Ended.Lease.ID]
		delete(m.held, l.ID)
		if l.Uncollected {
			m.checkUncollectedEnd(l, e.Ended)
		} else if !l.undone {
			m.free(l, l.Permits...)
		}
	case e.Refused != nil && e.Refused.Stay > 0:
		m.checkPollRefusal(m.dequeue(e.ID), e.Refused)
	case e.Refused != nil:
		m.logStep("  %s is refused", e.ID)
		m.handleRefusal(m.dequeue(e.ID))
	case e.Failed != nil:
		m.logStep("  %s fails: %v", e.ID, e.Failed)
		r := m.dequeue(e.ID)
		if r != nil && !m.mayFail(r, e.Failed) {
			m.Fatalf("%v could be served, and got: %v", r, e.Failed)
		}
	}
}

// withholds reports whether a retry must not get l, because grants are paused and its holder has not shown up.
func (m *model) withholds(l *modelLease) bool {
	return m.now < m.pauseEndFor(l.request) && !l.confirmed
}

// pauseEndFor returns when the pause after a loss of data is over for r.
func (m *model) pauseEndFor(r *modelRequest) time.Duration {
	hasLimit := func(_ Want, b *book) bool {
		return !b.ObserveOnly && (b.Limit < LimitMax || b.TenantMax > 0 || len(b.LimitsOrNone().TenantOverrides) > 0)
	}
	if m.now < m.limitsPauseEnd && m.anySemaphore(r, hasLimit) {
		return max(m.recoveryPauseEnd, m.limitsPauseEnd)
	}
	return m.recoveryPauseEnd
}

// hasEnforcedQuota reports whether a semaphore of r has a quota that it does not only observe.
func (m *model) hasEnforcedQuota(r *modelRequest) bool {
	return m.anySemaphore(r, func(_ Want, b *book) bool {
		for _, each := range b.AllBudgets {
			if each.Window != "" {
				return !b.ObserveOnly
			}
		}
		return false
	})
}

// checkReplay checks the answer to a repetition. Only a takeover gets a new fence.
func (m *model) checkReplay(caller string, got *Lease) {
	l := m.held[got.ID]
	switch {
	case l == nil || l.request.ID != caller:
		m.Fatalf("%s is granted again to %s, but is not held, or by a later attempt", got.ID, caller)
	case m.withholds(l):
		m.Fatalf("%s is granted again to %s in a recovery pause, although its holder has not shown up", got.ID, caller)
	case l.takenOver && got.Fence <= m.fence:
		m.Fatalf("the takeover of %s got the fence %d, want more than %d", l.ID, got.Fence, m.fence)
	case !l.takenOver && got.Fence != l.Fence:
		m.Fatalf("the repetition of %s got the fence %d, want %d as before", l.ID, got.Fence, l.Fence)
	}
	l.takenOver = false
	l.Fence = got.Fence
	m.fence = max(m.fence, got.Fence)
}

// handleRefusal remembers a refused request with a key, since its client may ask again. From the second refusal on, the
// state reserves what the request needs.
func (m *model) handleRefusal(r *modelRequest) {
	if r.Stay > 0 {
		m.Fatalf("%v was refused without a stay, want it to stay in the queue", r)
	}
	if r.isWeightless {
		m.checkWeightlessRefusal(r)
		return
	}
	if r.Key == "" {
		return
	}
	m.away = append(m.away, r)
	m.reserveIfPromoted(r)
	r.refusals++
	if r.refusals > 1 {
		m.heldBackUntil = max(m.heldBackUntil, m.now+PlaceKept+1)
	}
}

// reserveIfPromoted is for a request whose client has gone. If it is promoted, it holds others back while its place is
// kept.
func (m *model) reserveIfPromoted(r *modelRequest) {
	if r.promotedAt > 0 {
		m.heldBackUntil = max(m.heldBackUntil, m.now+PlaceKept+1)
	}
}

// mayFail reports whether the manual allows this error for r.
func (m *model) mayFail(r *modelRequest, err error) bool {
	switch {
	case r.Any && errors.Is(err, ErrTooManyWaiters): // All its queues are full, or another tenant has displaced it.
		return m.anySemaphore(r, func(_ Want, b *book) bool { return b.MaxWaiters > 0 && b.ShareBy != "" }) ||
			!m.anySemaphore(r, func(w Want, b *book) bool { return b.MaxWaiters == 0 && !m.mayLeaveOut(r, w) })
	case r.Any && !errors.Is(err, ErrSuperseded):
		return !slices.ContainsFunc(r.Wants, func(w Want) bool { return !m.mayLeaveOut(r, w) })
	case errors.Is(err, ErrSuperseded):
		return r.Supersede != ""
	case errors.Is(err, ErrUnknownSemaphore), errors.Is(err, ErrTooMany):
		return m.anySemaphore(r, func(_ Want, b *book) bool { return !b.declared })
	case errors.Is(err, ErrTooManyWaiters):
		return m.anySemaphore(r, func(_ Want, b *book) bool { return b.MaxWaiters > 0 })
	}
	return m.unservable(r)
}

// anySemaphore reports whether the predicate holds for any semaphore of r.
func (m *model) anySemaphore(r *modelRequest, is func(w Want, b *book) bool) bool {
	return slices.ContainsFunc(r.Wants, func(w Want) bool { return is(w, m.books[w.Semaphore]) })
}

// anyEnforced is anySemaphore for the semaphores whose limits hold r back.
func (m *model) anyEnforced(r *modelRequest, is func(w Want, b *book) bool) bool {
	return m.anySemaphore(r, func(w Want, b *book) bool { return !b.observes(r) && is(w, b) })
}

// taken lists the permits of a semaphore that are held or cool. Tenant is set whatever the definition says.
func (m *model) taken(name string) (list []Permits) {
	for _, l := range slices.AppendSeq(slices.Clone(m.cooling), maps.Values(m.held)) {
		for _, p := range l.Permits {
			if p.Semaphore == name {
				p.Tenant = l.request.tenant()
				list = append(list, p)
			}
		}
	}
	return list
}

// freePermits returns how many permits are free by the limit, and how many a tenant may still have.
func (m *model) freePermits(b *book, tenant string) (all, ofTenant int) {
	all, ofTenant = b.Limit, b.tenantLimit(tenant)
	for _, p := range m.taken(b.name) {
		all -= p.Weight
		if p.Tenant == tenant {
			ofTenant -= p.Weight
		}
	}
	return all, ofTenant
}

// unservable reports whether a request can never be served.
func (m *model) unservable(r *modelRequest) bool {
	hasTenants := func(_ Want, b *book) bool { return b.ShareBy != "" }
	if len(r.Wants) > 1 && m.anySemaphore(r, hasTenants) {
		return true
	}
	return m.anyEnforced(r, func(w Want, b *book) bool {
		for name, cost := range b.costs(r.withWholeCost()) {
			if float64(cost) > b.accounts[name].capacity() {
				return true
			}
		}
		// While all slots are disabled, requests wait as in a pause.
		enabled := cmp.Or(b.Limit-len(b.LimitsOrNone().DisabledSlots), b.Limit)
		return w.Permits > min(enabled, b.tenantLimit(r.tenant()))
	})
}

// lacksTokens reports whether a budget or a backoff surely holds r back.
func (m *model) lacksTokens(r *modelRequest) bool {
	return m.anySemaphore(r, func(_ Want, b *book) bool {
		surely, _ := b.blockedByBudgetOrBackoff(r, m.now, false /* ownOnly */)
		return surely
	})
}

// mayLackTokens reports whether a budget or a backoff may hold r back.
func (m *model) mayLackTokens(r *modelRequest) bool {
	return m.anySemaphore(r, func(_ Want, b *book) bool {
		_, maybe := b.blockedByBudgetOrBackoff(r, m.now, false /* ownOnly */)
		return maybe
	})
}

// fits reports whether r is surely within all limits. It assumes the worst case, that all disabled slots are free ones.
func (m *model) fits(r *modelRequest) bool {
	return !m.mayLackTokens(r) && !m.anySemaphore(r, func(w Want, b *book) bool {
		all, ofTenant := m.freePermits(b, r.tenant())
		room := min(all-len(b.LimitsOrNone().DisabledSlots), ofTenant)
		return b.closed() || (!b.observes(r) && w.Permits > room)
	})
}

// oldest returns the first waiter of semaphores that are open and have no tenants, or nil.
func (m *model) oldest() *modelRequest {
	for _, r := range m.queue() {
		if !m.anySemaphore(r, func(_ Want, b *book) bool { return b.closed() || b.ShareBy != "" }) {
			return r
		}
	}
	return nil
}

// queueDecides reports whether only the limits and the queue decide who is served now.
func (m *model) queueDecides() bool {
	if m.quotasHeld || m.now < max(m.recoveryPauseEnd, m.limitsPauseEnd, m.sweepUntil, m.heldBackUntil) {
		return false
	}
	return !slices.ContainsFunc(m.waiting, func(r *modelRequest) bool { return r.SupersedeHolders })
}

// checkGrant checks a grant, and enters it in the books.
func (m *model) checkGrant(r *modelRequest, l Lease) {
	if r == nil {
		m.Fatalf("got %+v, want no grant that nobody asked for", l)
	}
	m.checkChoice(r, &l)
	if betweenPolls := r.staysUntil > 0; l.Uncollected != betweenPolls {
		m.Fatalf("%v got %+v, want Uncollected to be %v", r, l, betweenPolls)
	}
	prepaid := r.mayBePrepaid() && l.Fence == 0
	if l.Fence <= m.fence && !prepaid {
		m.Fatalf("%v got the fence %d, want more than %d", r, l.Fence, m.fence)
	}
	if end := m.pauseEndFor(r); m.now < end {
		m.Fatalf("%v got %+v at %v, want no grant before the pause ends at %v", r, l, m.now, end)
	}
	if m.quotasHeld && m.hasEnforcedQuota(r) {
		m.Fatalf("%v got %+v, want no grant while quotas wait for a save", r, l)
	}
	if m.lacksTokens(r) {
		m.Fatalf("%v got %+v, want no grant beyond a budget", r, l)
	}

	m.checkTerms(r, &l)

	if r.isWeightless {
		m.checkWeightlessGrant(r, l)
		return
	}

	protected := m.protectedFrom(r) // This must be decided before the grant is in the books.
	overLimit, paidFromFullBucket := false, false
	for _, p := range l.Permits {
		b := m.books[p.Semaphore]
		if b.observes(r) && p.Slots[0].First >= b.Limit {
			m.checkOverLimit(b, r, p)
			overLimit = true
			continue
		}
		m.checkPermits(b, r, p)
		paidFromFullBucket = paidFromFullBucket || b.mayPayFromFullBucket(r)
		m.checkCharge(b, r, p)
	}
	if l.OverLimit != overLimit {
		m.Fatalf("%v got %+v, want OverLimit to be %v, as its slots show", r, l, overLimit)
	}
	held := &modelLease{Lease: l, request: r, date: m.date}
	m.held[l.ID] = held
	m.fence = max(m.fence, l.Fence)

	m.checkNobodyIsOvertaken(r)
	if protected != nil {
		m.checkReservationsAreKept(protected, r, paidFromFullBucket)
	}
	if r.Consume {
		delete(m.held, l.ID)
		m.free(held, l.Permits...)
	}
}

// checkCharge enters the cost of r in a book, and checks that the state has charged the same.
func (m *model) checkCharge(b *book, r *modelRequest, p Permits) {
	if charged := b.charge(r); !maps.Equal(p.Cost, charged) {
		m.Fatalf("%v was charged %v at %s, want %v", r, p.Cost, b.name, charged)
	}
}

// protectedFrom returns the oldest waiter if a grant to r must leave it all that it needs, and otherwise nil. A waiter
// that may be waiting for a refill or a backoff reserves less.
func (m *model) protectedFrom(r *modelRequest) *modelRequest {
	oldest := m.oldest()
	if !m.queueDecides() || oldest == nil || oldest.rank() >= r.rank() {
		return nil
	}
	if m.mayLackTokens(oldest) || m.now <= m.refillUntil {
		return nil
	}
	return oldest
}

// checkReservationsAreKept checks that a grant has left the oldest waiter its tokens and its permits. The tokens of a
// full bucket are exempt, since such a bucket serves others while the oldest waits for permits.
func (m *model) checkReservationsAreKept(oldest, granted *modelRequest, paidFromFullBucket bool) {
	if m.lacksTokens(oldest) && !paidFromFullBucket {
		m.Fatalf("%v took tokens that the oldest waiter needs: %v", granted, oldest)
	}
	tookPermits := m.anyEnforced(oldest, func(w Want, b *book) bool {
		free, _ := m.freePermits(b, "")
		return granted.wants(b.name) && free+m.inheritable(oldest, b) < w.Permits
	})
	if tookPermits {
		m.Fatalf("%v took permits that the oldest waiter needs: %v", granted, oldest)
	}
}

// inheritable returns how many permits of b are in each of the leases that keep r out of another of its semaphores.
func (m *model) inheritable(r *modelRequest, b *book) (most int) {
	if b.MinHold > 0 || len(b.LimitsOrNone().DisabledSlots) > 0 {
		return 0
	}
	for _, w := range r.Wants {
		other := m.books[w.Semaphore]
		free, _ := m.freePermits(other, "")
		if other == b || free-len(other.LimitsOrNone().DisabledSlots) >= w.Permits {
			continue
		}
		var inEachLease []int
		for _, l := range m.held {
			weights := map[string]int{}
			for _, p := range l.Permits {
				weights[p.Semaphore] = p.Weight
			}
			if weights[other.name] > 0 {
				inEachLease = append(inEachLease, weights[b.name])
			}
		}
		if len(inEachLease) > 0 {
			most = max(most, slices.Min(inEachLease))
		}
	}
	return most
}

// checkOverLimit checks permits that an observing semaphore has granted beyond its limits. A limit must really be
// exceeded, nothing may be charged, and no other lease may have the slots.
func (m *model) checkOverLimit(b *book, r *modelRequest, p Permits) {
	all, ofTenant := m.freePermits(b, r.tenant())
	_, unpaid := b.blockedByBudget(r, false /* ownOnly */)
	overlaps := slices.ContainsFunc(m.taken(b.name), func(other Permits) bool {
		return other.Slots.Overlaps(p.Slots)
	})
	if p.Weight <= min(all, ofTenant) && !unpaid {
		m.Fatalf("%v got %+v over the limit of %+v, want it within: %d are free, and %d for the tenant",
			r, p, b.Definition, all, ofTenant)
	}
	if b.closed() {
		m.Fatalf("%v got %+v, want no grant of the closed %+v", r, p, b.Definition)
	}
	if len(p.Cost) > 0 {
		m.Fatalf("%v was charged %v over the limit, want no charge", r, p.Cost)
	}
	if p.Slots.Len() != p.Weight || overlaps {
		m.Fatalf("%v got the slots %v over the limit, want %d that nobody else has", r, p.Slots, p.Weight)
	}
}

// checkPermits checks permits that were granted within the limits of a semaphore.
func (m *model) checkPermits(b *book, r *modelRequest, p Permits) {
	if unpaid, _ := b.blockedByBudget(r, false /* ownOnly */); unpaid {
		m.Fatalf("%v got %+v beyond a budget, without the mark", r, p)
	}
	if b.closed() {
		m.Fatalf("%v got %+v, want no grant of the closed %+v", r, p, b.Definition)
	}
	if all, ofTenant := m.freePermits(b, r.tenant()); p.Weight > min(all, ofTenant) {
		m.Fatalf("%v got %d permits of %s, which has %d free, and %d for the tenant",
			r, p.Weight, b.name, all, ofTenant)
	}
	m.checkSlots(b, r, p)
}

// checkSlots checks that each permit has a slot that exists and is enabled, and that nobody else holds or cools.
func (m *model) checkSlots(b *book, r *modelRequest, p Permits) {
	listed, disabled := b.LimitsOrNone().Slots, b.LimitsOrNone().DisabledSlots
	names := slices.Clone(p.SlotNames)
	for n := range p.Slots.All() {
		if len(listed) == 0 && n < b.Limit { // Without a list, a slot's number is its name.
			names = append(names, strconv.Itoa(n))
		}
	}
	if len(names) != p.Weight {
		m.Fatalf("%v got %+v with the valid slots %q, want %d of them", r, p, names, p.Weight)
	}
	for _, name := range names {
		if slices.Contains(disabled, name) {
			m.Fatalf("%v got the slot %q of %s, want none of the disabled %q", r, name, b.name, disabled)
		}
		if len(listed) > 0 && !slices.Contains(listed, name) {
			m.Fatalf("%v got the slot %q of %s, want one of %q", r, name, b.name, listed)
		}
	}
	for _, other := range m.taken(b.name) {
		otherHas := func(name string) bool { return slices.Contains(other.SlotNames, name) }
		if slices.ContainsFunc(names, otherHas) || other.Slots.Overlaps(p.Slots) {
			m.Fatalf("%v got %+v, want none of the slots of %+v", r, p, other)
		}
	}
}

// checkNobodyIsOvertaken checks that no older waiter needs only semaphores that r was granted.
func (m *model) checkNobodyIsOvertaken(r *modelRequest) {
	for _, older := range m.queue() {
		if older.rank() >= r.rank() || (m.arriving != nil && older.ID == m.arriving.ID) {
			continue
		}
		if older.SupersedeHolders { // It is passed over while the holders stop.
			continue
		}
		if !m.anySemaphore(older, func(_ Want, b *book) bool { return m.mayPass(b, r, older) }) {
			m.Fatalf("%v overtook %v, which needs nothing else", r, older)
		}
	}
}

// mayPass reports whether b, one of the semaphores of an older waiter, is a reason to serve r first.
func (m *model) mayPass(b *book, r, older *modelRequest) bool {
	if !r.wants(b.name) {
		return true
	}
	if b.ShareBy == "" || older.tenant() == r.tenant() {
		return false
	}
	// Between tenants, only a promoted waiter counts as older.
	return older.promotedAt == 0 || !m.queueDecides() || m.mayWaitForOwnLimit(b, older)
}

// mayWaitForOwnLimit reports whether the cap or a budget of its tenant may hold a request back.
func (m *model) mayWaitForOwnLimit(b *book, r *modelRequest) bool {
	_, room := m.freePermits(b, r.tenant())
	_, unpaid := b.blockedByBudgetOrBackoff(r, m.now, true /* ownOnly */)
	return unpaid || room < r.Wants[0].Permits
}

// checkNothingIdles checks that nobody waits without a reason. The oldest waiter must not fit. The model does not know
// which tenant's turn it is, so at each semaphore it is enough that one of the first waiters may be blocked.
func (m *model) checkNothingIdles() {
	if r := m.oldest(); r != nil && m.fits(r) {
		m.Fatalf("the oldest waiter fits: %v", r)
	}
	if i := slices.IndexFunc(m.queue(), m.unservable); i >= 0 {
		m.Fatalf("%v waits in vain", m.queue()[i])
	}
	mayBeBlocked := func(r *modelRequest) bool { return len(r.Wants) > 1 || !m.fits(r) }
	for _, b := range m.books {
		heads := m.heads(b)
		if len(heads) > 0 && !slices.ContainsFunc(heads, mayBeBlocked) {
			m.Fatalf("%s idles, and whoever is first fits: %v", b.name, heads)
		}
	}
}

// heads returns the first waiter of a semaphore, or that of each tenant which is not at a limit of its own.
func (m *model) heads(b *book) (heads []*modelRequest) {
	seen := map[string]bool{}
	for _, r := range m.queue() {
		switch {
		case !r.wants(b.name) || seen[r.tenant()]:
		case b.ShareBy == "":
			return []*modelRequest{r}
		default:
			seen[r.tenant()] = true
			_, room := m.freePermits(b, r.tenant())
			unpaid, _ := b.blockedByBudgetOrBackoff(r, m.now, true /* ownOnly */)
			withinOwnLimits := room >= r.Wants[0].Permits && !unpaid
			if withinOwnLimits || b.observes(r) {
				heads = append(heads, r)
			}
		}
	}
	return heads
}

// checkStatus compares what an operator sees of a semaphore with the books.
func (m *model) checkStatus(b *book, sem Semaphore) {
	b.unsweptUntil = 0
	s, taken := sem.Status, map[string]int{}
	for _, p := range m.taken(b.name) {
		taken[p.Tenant] += p.Weight
	}
	free, _ := m.freePermits(b, "")
	if s.InUse+s.Cooling != b.Limit-free {
		m.Fatalf("%s shows %+v, want %d permits in use or cooling: the tenants have %v", b.name, s, b.Limit-free, taken)
	}
	if s.Available+s.Disabled-s.OverCommitted != free {
		m.Fatalf("%s shows %+v, want %d free permits of %+v", b.name, s, free, b.Definition)
	}
	m.checkPollerCounts(b, s)
	if sem.Definition.Paused != b.Paused {
		m.Fatalf("%s shows Paused as %v, want %v", b.name, sem.Definition.Paused, b.Paused)
	}
	if s.Backoff < b.backoffUntil.least-m.now || s.Backoff > max(0, b.backoffUntil.most-m.now) {
		m.Fatalf("%s shows a backoff of %v, but it ends at %+v", b.name, s.Backoff, b.backoffUntil)
	}
	detail := cmp.Or(s.Detail, &Detail{})
	m.checkBalances(b, "", detail.Budgets)
	for _, tn := range detail.Tenants {
		if tn.Permits != taken[tn.Name] {
			m.Fatalf("%s shows the tenant %+v, which has %d permits", b.name, tn, taken[tn.Name])
		}
		if tn.Budgets != nil && slices.Contains(tenantNames, tn.Name) {
			m.checkBalances(b, tn.Name, tn.Budgets.Budgets)
		}
	}
}

// checkBalances compares the balances that the state shows with the books, and narrows the books down to them.
func (m *model) checkBalances(b *book, tenant string, shown []BudgetStatus) {
	for _, status := range shown {
		a := b.accounts[accountName{tenant, status.Name}]
		if a == nil || !a.narrowTo(status) {
			m.Fatalf("%s shows %+v for the tenant %q, but the books have %+v", b.name, status, tenant, a)
		}
	}
}

// printLogIfFailed logs the last operations of a test that has failed.
func (m *model) printLogIfFailed() {
	const lines = 40
	if m.Failed() {
		m.Logf("the last operations:\n%s", strings.Join(m.log[max(0, len(m.log)-lines):], "\n"))
	}
}
