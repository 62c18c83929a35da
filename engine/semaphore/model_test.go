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

// model believes only what a state tells through its exported methods, and judges each grant and each wait by the manual.
// generator_test.go draws the operations, and books_test.go keeps the balances.
type model struct {
	*testing.T
	state   *State
	records map[string]string
	log     []string // the operations so far

	now        time.Duration
	wallOffset time.Duration // of the wall clock from now
	date       int64         // the latest that the wall clock has shown, in Unix seconds

	books   map[string]*book
	waiting []*order // in the order of the queue
	away    []*order // their clients may come back
	held    map[string]*holding
	cooling []*holding // each with the permits that cool of one semaphore
	fence   int64

	// arriving is a request that is being made during a sweep. The state applies the templates first, which may serve younger ones.
	arriving *order

	lostData      bool
	sweepUntil    time.Duration // the sweep after the change of a template may last until then
	restUntil     time.Duration // nothing may be granted before
	disorderUntil time.Duration // until then waiters may be held back: after a failover, or for one who polls
	refillUntil   time.Duration // up to this instant the oldest waiter has waited for a refill or a backoff
}

// order is a request that has no lease yet.
type order struct {
	Acquire
	refusals   int
	promotedAt time.Duration // It is 0 unless an operator has promoted the request.
}

// holding is a lease.
type holding struct {
	Lease
	order *order
	date  int64 // of the grant

	heard  bool // a caller may be using it, so a cancel leaves it alone
	undone bool // its call was cancelled, so its permits do not cool

	confirmed bool // It was renewed or attached under this leader.
	takenOver bool // Another call has asked for it, and is not answered yet.

	cancelledCall string // The lease has outlasted the cancel of this call, because another caller may have it.
}

func (r *order) tenant() string { return r.Holder.Principal }

func (r *order) mayBePrepaid() bool { return r.Consume && r.Key == "" }

// rank orders the queue.
func (r *order) rank() time.Duration {
	if r.promotedAt > 0 {
		return -time.Hour - r.promotedAt
	}
	return r.Arrival - time.Duration(r.Priority)*PriorityStep
}

func (r *order) wants(name string) bool {
	return slices.ContainsFunc(r.Wants, func(w Want) bool { return w.Semaphore == name })
}

func (r *order) String() string {
	return fmt.Sprintf("{%s %v of %s, cost %v, rank %v, wait %v, key %q, group %q}", r.ID, r.Wants, r.tenant(), r.Cost, r.rank(), r.Wait, r.Key, r.Supersede)
}

func (b *book) closed() bool { return b.Paused || len(b.LimitsOrNone().DisabledSlots) == b.Limit }

func (b *book) observes(r *order) bool { return b.ObserveOnly && !r.AllFree }

func (b *book) shareLimit(tenant string) int {
	return cmp.Or(b.LimitsOrNone().ShareOverrides[tenant], b.ShareMax, LimitMax)
}

// note adds a line to what a failure prints.
func (m *model) note(format string, args ...any) {
	m.log = append(m.log, fmt.Sprint(m.now, " ")+fmt.Sprintf(format, args...))
}

func (m *model) enqueue(r *order) {
	i, _ := slices.BinarySearchFunc(m.waiting, r.rank(), func(other *order, rank time.Duration) int { return cmp.Compare(other.rank(), rank) })
	m.waiting = slices.Insert(m.waiting, i, r)
}

func (m *model) dequeue(id string) *order {
	i := slices.IndexFunc(m.waiting, func(r *order) bool { return r.ID == id })
	if i < 0 {
		return nil
	}
	r := m.waiting[i]
	m.waiting = slices.Delete(m.waiting, i, i+1)
	return r
}

// pass lets time pass as the leader's loop does: the state is called only when it has asked for that.
func (m *model) pass(d time.Duration) {
	for end := m.now + d; m.now < end; {
		next := min(end, max(m.now, m.state.Next()))
		if oldest := m.oldest(); oldest != nil && m.mayLackTokens(oldest) {
			m.refillUntil = next
		}
		m.advance(next)
		m.state.Expire(m.now)
		m.hear()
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

// hear takes in what the state has told, and then does what is due at once, as the leader does. Call it after each call of the state.
func (m *model) hear() {
	for m.handleEvents(); m.state.Next() <= m.now; m.handleEvents() {
		m.state.Expire(m.now)
	}
	if m.orderly() {
		m.checkNothingIdles()
	}
}

func (m *model) handleEvents() {
	m.forgetWhatIsUnsure()
	m.dropCooled()
	for _, e := range takeAudited(m, m.state, m.records) {
		m.handle(e)
	}
}

// forgetWhatIsUnsure gives up on the balances that depend on whether the state has dropped them, which it does not tell. After a loss
// of data, a balance that was dropped comes back empty or full. A name without a template takes its balances and its backoff with it.
func (m *model) forgetWhatIsUnsure() {
	for _, b := range m.books {
		for name, a := range b.accounts {
			if b.orphaned || m.lostData && b.mayDrop(name) {
				a.forget()
			}
		}
		if b.orphaned {
			b.backoffUntil.least = 0
		}
	}
}

func (m *model) dropCooled() {
	m.cooling = slices.DeleteFunc(m.cooling, func(l *holding) bool { return l.Granted+m.books[l.Permits[0].Semaphore].MinHold <= m.now })
}

// free notes that a lease has given permits back.
func (m *model) free(l *holding, permits ...Permits) {
	for _, p := range permits {
		m.cooling = append(m.cooling, &holding{Lease: Lease{Granted: l.Granted, Permits: []Permits{p}}, order: l.order})
	}
	m.dropCooled()
}

func (m *model) handle(e Event) {
	switch {
	case e.Granted != nil && e.Granted.Replayed:
		m.grantedAgain(e.ID, e.Granted)
	case e.Granted != nil:
		m.note("  %s is granted", e.ID)
		m.granted(m.dequeue(e.ID), *e.Granted)
	case e.Ended != nil && e.Ended.Why != EndMoved:
		m.note("  %s is %s", e.Ended.Lease.ID, e.Ended.Why)
		l := m.held[e.Ended.Lease.ID]
		delete(m.held, l.ID)
		if !l.undone {
			m.free(l, l.Permits...)
		}
	case e.Refused != nil:
		m.note("  %s is refused", e.ID)
		m.refused(m.dequeue(e.ID))
	case e.Failed != nil:
		m.note("  %s fails: %v", e.ID, e.Failed)
		if r := m.dequeue(e.ID); r != nil && !m.mayFail(r, e.Failed) {
			m.Fatalf("%v could be served, and got: %v", r, e.Failed)
		}
	}
}

// withholds reports whether a repetition must not get the lease.
func (m *model) withholds(l *holding) bool { return m.now < m.restUntil && !l.confirmed }

// grantedAgain checks the answer to a repetition. Only a takeover gets a new fence.
func (m *model) grantedAgain(caller string, told *Lease) {
	l := m.held[told.ID]
	switch {
	case l == nil || l.order.ID != caller:
		m.Fatalf("%s is granted again to %s, but is not held, or by a later attempt", told.ID, caller)
	case m.withholds(l):
		m.Fatalf("%s is granted again to %s in a rest, although its holder has not shown up", told.ID, caller)
	case l.takenOver && told.Fence <= m.fence, !l.takenOver && told.Fence != l.Fence:
		m.Fatalf("%s had the fence %d and gets %d after %d; a takeover: %v", l.ID, l.Fence, told.Fence, m.fence, l.takenOver)
	}
	l.takenOver = false
	l.Fence = told.Fence
	m.fence = max(m.fence, told.Fence)
}

// refused keeps a request with a key, whose client may poll. From its second refusal on, it reserves what it needs.
func (m *model) refused(r *order) {
	if r.Key == "" {
		return
	}
	m.away = append(m.away, r)
	m.reserveIfPromoted(r)
	if r.refusals++; r.refusals > 1 {
		m.disorderUntil = max(m.disorderUntil, m.now+PlaceKept+1)
	}
}

// reserveIfPromoted is for a request whose client has gone. If it is promoted, it holds others back while its place is kept.
func (m *model) reserveIfPromoted(r *order) {
	if r.promotedAt > 0 {
		m.disorderUntil = max(m.disorderUntil, m.now+PlaceKept+1)
	}
}

func (m *model) mayFail(r *order, err error) bool {
	switch {
	case errors.Is(err, ErrSuperseded):
		return r.Supersede != ""
	case errors.Is(err, ErrUpgradeRequired):
		return r.Consume
	case errors.Is(err, ErrUnknownSemaphore), errors.Is(err, ErrTooMany):
		return m.any(r, func(_ Want, b *book) bool { return !b.declared })
	case errors.Is(err, ErrTooManyWaiters):
		return m.any(r, func(_ Want, b *book) bool { return b.MaxWaiters > 0 })
	}
	return m.hopeless(r)
}

// any reports whether something is true of a semaphore of a request.
func (m *model) any(r *order, is func(w Want, b *book) bool) bool {
	return slices.ContainsFunc(r.Wants, func(w Want) bool { return is(w, m.books[w.Semaphore]) })
}

// anyEnforced is any for the semaphores whose limits hold r back.
func (m *model) anyEnforced(r *order, is func(w Want, b *book) bool) bool {
	return m.any(r, func(w Want, b *book) bool { return !b.observes(r) && is(w, b) })
}

// taken lists the permits of a semaphore that are held or cool. Share is the tenant, whatever the definition says.
func (m *model) taken(name string) (list []Permits) {
	for _, l := range slices.AppendSeq(slices.Clone(m.cooling), maps.Values(m.held)) {
		for _, p := range l.Permits {
			if p.Semaphore == name {
				p.Share = l.order.tenant()
				list = append(list, p)
			}
		}
	}
	return list
}

// room returns how many permits are free by the limit, and how many a tenant may still have.
func (m *model) room(b *book, tenant string) (all, share int) {
	all, share = b.Limit, b.shareLimit(tenant)
	for _, p := range m.taken(b.name) {
		if all -= p.Weight; p.Share == tenant {
			share -= p.Weight
		}
	}
	return all, share
}

// hopeless reports whether a request can never be served.
func (m *model) hopeless(r *order) bool {
	return len(r.Wants) > 1 && m.any(r, func(_ Want, b *book) bool { return b.ShareBy != "" }) || m.anyEnforced(r, func(w Want, b *book) bool {
		for name, cost := range b.costs(r) {
			if float64(cost) > b.accounts[name].capacity() {
				return true
			}
		}
		enabled := cmp.Or(b.Limit-len(b.LimitsOrNone().DisabledSlots), b.Limit)
		return w.Permits > min(enabled, b.shareLimit(r.tenant()))
	})
}

func (m *model) lacksTokens(r *order) bool {
	return m.any(r, func(_ Want, b *book) bool {
		surely, _ := b.unpaid(r, m.now, false)
		return surely
	})
}

func (m *model) mayLackTokens(r *order) bool {
	return m.any(r, func(_ Want, b *book) bool {
		_, maybe := b.unpaid(r, m.now, false)
		return maybe
	})
}

// fits reports whether a request is surely within all limits, also if no disabled slot is among those that are taken.
func (m *model) fits(r *order) bool {
	return !m.mayLackTokens(r) && !m.any(r, func(w Want, b *book) bool {
		all, share := m.room(b, r.tenant())
		return b.closed() || !b.observes(r) && w.Permits > min(all-len(b.LimitsOrNone().DisabledSlots), share)
	})
}

// oldest returns the first waiter of semaphores that are open and have no shares, or nil.
func (m *model) oldest() *order {
	for _, r := range m.waiting {
		if !m.any(r, func(_ Want, b *book) bool { return b.closed() || b.ShareBy != "" }) {
			return r
		}
	}
	return nil
}

// orderly reports whether only the limits and the queue decide who is served now.
func (m *model) orderly() bool {
	return m.now >= max(m.restUntil, m.sweepUntil, m.disorderUntil) && !slices.ContainsFunc(m.waiting, func(r *order) bool { return r.SupersedeHolders })
}

// granted checks a grant, and enters it in the books.
func (m *model) granted(r *order, l Lease) {
	prepaid := r != nil && r.mayBePrepaid() && l.Fence == 0
	if r == nil {
		m.Fatalf("got %+v, want no grant that nobody asked for", l)
	}
	if l.Fence <= m.fence && !prepaid {
		m.Fatalf("%v got the fence %d, want more than %d", r, l.Fence, m.fence)
	}
	if m.now < m.restUntil {
		m.Fatalf("%v got %+v at %v, want no grant before the rest ends at %v", r, l, m.now, m.restUntil)
	}
	if m.lacksTokens(r) {
		m.Fatalf("%v got %+v, want no grant beyond a budget", r, l)
	}
	oldest := m.oldest()
	protected := m.orderly() && oldest != nil && oldest.rank() < r.rank() && !m.mayLackTokens(oldest) && m.now > m.refillUntil
	overLimit := false
	overflows := false // a full bucket does not wait for another request's permits
	for _, p := range l.Permits {
		b := m.books[p.Semaphore]
		if b.observes(r) && p.Slots[0].First >= b.Limit {
			m.checkOverLimit(b, r, p)
			overLimit = true
			continue
		}
		m.checkPermits(b, r, p)
		charged := map[string]int64{}
		for name, cost := range b.costs(r) {
			a := b.accounts[name]
			overflows, charged[name.budget] = overflows || a.mayBeFull(), cost
			a.add(-float64(cost), -float64(cost))
		}
		b.mayHavePrepaid = b.mayHavePrepaid || r.mayBePrepaid()
		if !maps.Equal(p.Cost, charged) {
			m.Fatalf("%v was charged %v at %s, want %v", r, p.Cost, b.name, charged)
		}
	}
	if l.OverLimit != overLimit {
		m.Fatalf("%v got %+v, whose mark does not go with its slots", r, l)
	}
	held := &holding{Lease: l, order: r, date: m.date}
	m.fence, m.held[l.ID] = max(m.fence, l.Fence), held
	m.checkNobodyIsOvertaken(r)
	if protected && (m.lacksTokens(oldest) && !overflows || m.anyEnforced(oldest, func(w Want, b *book) bool {
		all, _ := m.room(b, "")
		return r.wants(b.name) && all < w.Permits
	})) {
		m.Fatalf("%v took what the oldest waiter needs: %v", r, oldest)
	}
	if r.Consume {
		delete(m.held, l.ID)
		m.free(held, l.Permits...)
	}
}

// checkOverLimit checks permits whose slots lie beyond the limit: a limit is in their way, they are free of charge, and their slots are their own.
func (m *model) checkOverLimit(b *book, r *order, p Permits) {
	all, share := m.room(b, r.tenant())
	_, unpaid := b.short(r, false)
	overlaps := slices.ContainsFunc(m.taken(b.name), func(other Permits) bool { return other.Slots.Overlaps(p.Slots) })
	if p.Weight <= min(all, share) && !unpaid {
		m.Fatalf("%v got %+v over the limit of %+v, want it within: %d are free, and %d for the tenant", r, p, b.Definition, all, share)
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

func (m *model) checkPermits(b *book, r *order, p Permits) {
	if unpaid, _ := b.short(r, false); unpaid {
		m.Fatalf("%v got %+v beyond a budget, without the mark", r, p)
	}
	if all, share := m.room(b, r.tenant()); b.closed() || p.Weight > min(all, share) {
		m.Fatalf("%v got %d permits of %s, which has %d free, %d for the tenant, and is closed: %v", r, p.Weight, b.name, all, share, b.closed())
	}
	got := slices.Clone(p.SlotNames)
	for n := range p.Slots.All() {
		if len(b.LimitsOrNone().Slots) == 0 && n < b.Limit {
			got = append(got, strconv.Itoa(n))
		}
	}
	wrong := len(got) != p.Weight || slices.ContainsFunc(got, func(slot string) bool {
		return slices.Contains(b.LimitsOrNone().DisabledSlots, slot) || len(b.LimitsOrNone().Slots) > 0 && !slices.Contains(b.LimitsOrNone().Slots, slot)
	})
	for _, other := range m.taken(b.name) {
		wrong = wrong || other.Slots.Overlaps(p.Slots) || slices.ContainsFunc(got, func(slot string) bool { return slices.Contains(other.SlotNames, slot) })
	}
	if wrong {
		m.Fatalf("%v got the slots of %+v of %+v, beside %+v", r, p, b.Limits, m.taken(b.name))
	}
}

// checkNobodyIsOvertaken checks that no older waiter needs only semaphores that r was granted. One that supersedes holders is passed
// over while they stop. Between tenants, only a promoted waiter counts as older.
func (m *model) checkNobodyIsOvertaken(r *order) {
	for _, older := range m.waiting {
		contained := !m.any(older, func(_ Want, b *book) bool {
			otherTenant := b.ShareBy != "" && older.tenant() != r.tenant()
			return !r.wants(b.name) || otherTenant && (older.promotedAt == 0 || !m.orderly() || m.mayWaitForOwnLimit(b, older))
		})
		if contained && older.rank() < r.rank() && !older.SupersedeHolders && older != m.arriving {
			m.Fatalf("%v overtook %v, which needs nothing else", r, older)
		}
	}
}

// mayWaitForOwnLimit reports whether the cap or a budget of its tenant may hold a request back.
func (m *model) mayWaitForOwnLimit(b *book, r *order) bool {
	_, room := m.room(b, r.tenant())
	_, unpaid := b.unpaid(r, m.now, true)
	return unpaid || room < r.Wants[0].Permits
}

// checkNothingIdles checks that the oldest waiter does not fit, and that in each queue somebody who may be first does not.
func (m *model) checkNothingIdles() {
	if r := m.oldest(); r != nil && m.fits(r) {
		m.Fatalf("the oldest waiter fits: %v", r)
	}
	if i := slices.IndexFunc(m.waiting, m.hopeless); i >= 0 {
		m.Fatalf("%v waits in vain", m.waiting[i])
	}
	for _, b := range m.books {
		if heads := m.heads(b); len(heads) > 0 && !slices.ContainsFunc(heads, func(r *order) bool { return len(r.Wants) > 1 || !m.fits(r) }) {
			m.Fatalf("%s idles, and whoever is first fits: %v", b.name, heads)
		}
	}
}

// heads returns the first waiter of a semaphore, or that of each share which is not at a limit of its own.
func (m *model) heads(b *book) (heads []*order) {
	seen := map[string]bool{}
	for _, r := range m.waiting {
		switch {
		case !r.wants(b.name) || seen[r.tenant()]:
		case b.ShareBy == "":
			return []*order{r}
		default:
			seen[r.tenant()] = true
			_, room := m.room(b, r.tenant())
			if unpaid, _ := b.unpaid(r, m.now, true); b.observes(r) || room >= r.Wants[0].Permits && !unpaid {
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
		taken[p.Share] += p.Weight
	}
	free, _ := m.room(b, "")
	if s.InUse+s.Cooling != b.Limit-free || s.Available+s.Disabled-s.OverCommitted != free || sem.Definition.Paused != b.Paused {
		m.Fatalf("%s shows %+v of %+v, but the tenants have %v of %+v", b.name, s, sem.Definition, taken, b.Definition)
	}
	if s.Backoff < b.backoffUntil.least-m.now || s.Backoff > max(0, b.backoffUntil.most-m.now) {
		m.Fatalf("%s shows a backoff of %v, but it ends at %+v", b.name, s.Backoff, b.backoffUntil)
	}
	detail := cmp.Or(s.Detail, &Detail{})
	m.checkBalances(b, "", detail.Budgets)
	for _, sh := range detail.Shares {
		if sh.Permits != taken[sh.Name] {
			m.Fatalf("%s shows the share %+v, which has %d permits", b.name, sh, taken[sh.Name])
		}
		if sh.Budgets != nil && slices.Contains(tenantNames, sh.Name) {
			m.checkBalances(b, sh.Name, sh.Budgets.Budgets)
		}
	}
}

func (m *model) checkBalances(b *book, tenant string, shown []BudgetStatus) {
	for _, status := range shown {
		if a := b.accounts[accountName{tenant, status.Name}]; a == nil || !a.observe(status) {
			m.Fatalf("%s shows %+v for the tenant %q, but the books have %+v", b.name, status, tenant, a)
		}
	}
}

// printLog is for a failed test.
func (m *model) printLog() {
	const lines = 40
	m.Logf("the last operations:\n%s", strings.Join(m.log[max(0, len(m.log)-lines):], "\n"))
}
