package semaphore

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/holdtime"
)

// With one queue, a tenant that submits 1,000 jobs makes everybody else wait. So with ShareBy each tenant has a
// subqueue of its own, and the tenant with the fewest permits is next. If acme holds 3 permits, and beta and
// gamma hold 1 each, beta or gamma is next.
//
// Such a tie goes round robin. A tenant draws a new turn when it begins to wait and with each grant, and the lowest
// turn is first. Only the first waiter of a tenant competes with other tenants. It is called the tenant's candidate,
// and candidateEntry sorts it by both rules.
//
// While a budget is short, tenants are ordered by their tags instead of their permits. A tag measures a tenant's past
// use, and a new tenant starts at a tag that is called the virtual time (queues_tenant_tags.go).

// tenantSet divides a semaphore with ShareBy among its tenants.
type tenantSet struct {
	sem    *semaphore
	byName map[string]*tenant
	// byHash has those of byName whose names are stored as a hash, by storedTenantName. An operator may know only that.
	byHash map[string]*tenant
	// active has the tenants that wait or have permits, the busiest first.
	active *btree.BTreeG[*tenant]
	// idle has the other tenants, by tag. They are kept only while their tags are ahead of the virtual time.
	idle *btree.BTreeG[*tenant]
	// long counts the requests of each tenant that have waited for ReturnMax (4 s) or more. A new leader gives such
	// requests that much time to reconnect (queues_failover.go).
	long map[string]int

	// latest has the highest time and the highest sequence of all turns so far.
	latest turn
	// newestBound has, for each set of constraints, the latest arrival of a granted request with those constraints.
	newestBound [addedLimit | addedRates + 1]time.Duration
	tags
}

// turn orders tenants that are otherwise equal, by its time and then by its sequence.
type turn struct {
	at       time.Duration
	sequence int64
}

func (t turn) before(u turn) bool { return t.at < u.at || (t.at == u.at && t.sequence < u.sequence) }

// tenant is the permits and the requests of one tenant.
type tenant struct {
	tenants *tenantSet
	name    string
	// permits counts the tenant's permits that are held, or released but still blocked by MinHold.
	permits int
	// subqueue has the waiters that no addition binds, and bound has a subqueue for each other set of constraints that
	// has occurred (queues_named.go).
	subqueue subqueue
	bound    []*subqueue
	// turn breaks ties between tenants. The lowest is first.
	turn turn
	// tag measures how much the tenant has used while a budget was short, in seconds. See queues_tenant_tags.go.
	tag       float64
	holdTimes holdtime.Stats
	// passed counts the tenant's waiters for a positionUpdate.
	passed tally
	// selfBlocked says that the tenant's own cap or budgets keep its first requests from being served within ReturnMax.
	selfBlocked bool
	// payable fires when the tenant's own budgets can pay its first request.
	payable alarm
	// holders is the tenant's part of semaphore.holders.
	holders btree.Map[int64, *request]
	// endedBelow is a fence below which all leases in holders have ended. See forecaster.heldBy.
	endedBelow int64

	// indexed has the sort keys with which the tenant is in tenantSet.active and idle. Deleting it there needs them.
	indexed struct {
		waiting, permits int
		tag              float64
	}
}

// idleTenantsMax bounds tenantSet.idle. Beyond it, the idle tenant with the lowest tag is forgotten, and the virtual
// time advances to that tag. So an endless stream of new tenants cannot starve the tenants with higher tags.
const idleTenantsMax = 1000

// attributesKept is the most bytes of attributes that a lease keeps. The attributes assign the lease to a tenant if
// ShareBy changes while the lease is held.
const attributesKept = 512

func newTenantSet(sem *semaphore) *tenantSet {
	if sem.def.ShareBy == "" {
		return nil
	}
	return &tenantSet{
		sem:    sem,
		byName: map[string]*tenant{},
		byHash: map[string]*tenant{},
		long:   map[string]int{},
		byTag:  newCandidateSet(),
		scarce: map[string]bool{},
		active: newTree(func(a, b *tenant) bool {
			return cmp.Or(
				cmp.Compare(b.indexed.waiting, a.indexed.waiting),
				cmp.Compare(b.indexed.permits, a.indexed.permits),
				cmp.Compare(a.name, b.name),
			) < 0
		}),
		idle: newTree(func(a, b *tenant) bool {
			return cmp.Or(cmp.Compare(a.indexed.tag, b.indexed.tag), cmp.Compare(a.name, b.name)) < 0
		}),
	}
}

// tenantName returns the tenant that a request belongs to.
func tenantName(d *Definition, holder *Holder, attributes map[string]string) string {
	switch d.ShareBy {
	case "":
		return ""
	case "user":
		return holder.Principal
	}
	return attributes[d.ShareBy]
}

// tenantRoom returns how many more permits a tenant may have.
func (sem *semaphore) tenantRoom(name string) int {
	if most := sem.def.CapOf(name); most > 0 {
		return most - sem.tenants.of(name).permits
	}
	return math.MaxInt
}

// keptAttributes returns what a lease keeps of its request's attributes.
func keptAttributes(attributes map[string]string) map[string]string {
	size := 0
	for name, value := range attributes {
		size += len(name) + len(value)
	}
	if size > attributesKept {
		return nil
	}
	return attributes
}

// noTenant is an empty tenant, which stands in for any tenant that is not in tenantSet.byName. It is never changed.
var noTenant = &tenant{subqueue: subqueue{requestSet: newRequestSet()}}

// of returns the tenant with this name, or noTenant if there is none. The caller must not change the result.
func (ts *tenantSet) of(name string) *tenant { return cmp.Or(ts.byName[name], noTenant) }

// open returns a tenant for changing, and creates it if there is none. Call updateCandidate with its subqueue
// afterwards.
func (ts *tenantSet) open(name string) *tenant {
	tn := ts.byName[name]
	if tn == nil {
		tn = &tenant{tenants: ts, name: name}
		stored := storedTenantName(name)
		tn.subqueue = subqueue{requestSet: newRequestSet(), name: stored, tenant: tn}
		ts.byName[name] = tn
		if stored != name {
			ts.byHash[stored] = tn
		}
	}
	return tn
}

// subqueues yields the subqueues of tn, which may be empty.
func (tn *tenant) subqueues(yield func(*subqueue) bool) {
	more := yield(&tn.subqueue)
	for _, sub := range tn.bound {
		more = more && yield(sub)
	}
}

// subqueueFor returns the subqueue of tn for the waiters with these constraints, or nil if there is none.
func (tn *tenant) subqueueFor(c constraints) *subqueue {
	for sub := range tn.subqueues {
		if sub.constraints == c {
			return sub
		}
	}
	return nil
}

// waiting returns how many requests wait in the subqueues of tn.
func (tn *tenant) waiting() (n int) {
	for sub := range tn.subqueues {
		n += sub.Len()
	}
	return n
}

// forget undoes open.
func (ts *tenantSet) forget(tn *tenant) {
	delete(ts.byName, tn.name)
	delete(ts.byHash, storedTenantName(tn.name))
}

// tenantOfBalance returns the tenant whose balance has this key in the ledger, or nil if that tenant is not open. ts
// may be nil.
func (ts *tenantSet) tenantOfBalance(key string) *tenant {
	if ts == nil {
		return nil
	}
	_, stored, _ := strings.Cut(key, tenantSeparator)
	return cmp.Or(ts.byHash[stored], ts.byName[stored])
}

// count returns how many tenants wait or have permits. ts may be nil.
func (ts *tenantSet) count() int {
	if ts == nil {
		return 0
	}
	return ts.active.Len()
}

// hasCommonBudgets reports whether the semaphore has budgets that all tenants use together. Only then are tags needed.
func (ts *tenantSet) hasCommonBudgets() bool { return len(ts.sem.def.LimitsOrNone().Budgets) > 0 }

// candidateEntry returns the sort key that r has in queue.candidates as the first waiter of tn, which may be noTenant.
// Tenants are ordered by their permits, and then by their turns.
//
// semaphore.predecessor also calls this for requests that are not queued yet. So it must change nothing, and must give
// all requests of a waiting tenant the same position.
func (ts *tenantSet) candidateEntry(tn *tenant, r *request) entry {
	return tn.entryAt(ts.turnOf(tn, r), r)
}

// entryAt is candidateEntry for a known turn.
func (tn *tenant) entryAt(t turn, r *request) entry {
	if kept := r.waiter.passedAt; kept != nil {
		return entry{at: kept.turn.at, sequence: kept.turn.sequence, r: r}
	}
	return entry{rank: float64(tn.permits), at: t.at, sequence: t.sequence, r: r}
}

// outOfTurnFirst adjusts e, the sort key with which the first waiter of a tenant competes against other tenants.
// Promoted waiters come before all tenants, and then those that have stepped aside. Any other key is returned
// unchanged.
func outOfTurnFirst(e entry) entry {
	switch {
	case e.r.promoted():
		e = e.r.waiter.entry
		e.rank = -math.MaxFloat64
	case e.r.isOwedTurn():
		e.rank = -math.MaxFloat64 / 2
	}
	return e
}

// turnOf returns the turn of tn, whose first waiter is r. A tenant that already waits keeps its turn. Otherwise the
// turn is the arrival of r, or the tenant's last grant if that was later. So a new request goes to the back, and a
// request that returns after a reconnect or a failover has its old place, unless its tenant was served meanwhile.
func (ts *tenantSet) turnOf(tn *tenant, r *request) turn {
	next := ts.latest.sequence + 1
	switch {
	case tn.indexed.waiting > 0:
		return tn.turn
	case r.waiter.timedOutBefore:
		// r waits in short calls. It gets the turn that it saved at its timeout, or else goes behind all other tenants.
		// If its arrival counted, a tenant with many such old requests would always be first.
		return cmp.Or(ts.savedTurn(r), turn{ts.latest.at, next})
	}
	lastGrant := ts.sem.queue.lastGrants[r.lease.Permits[0].Tenant]
	return turn{at: max(r.arrival, lastGrant), sequence: next}
}

// savedTurn returns the turn that r saved at a timeout. Several requests can save the same turn, but only one may use
// it. So the result is zero if the tenant of r has been served since.
func (ts *tenantSet) savedTurn(r *request) turn {
	if ts.sem.queue.lastGrants[r.lease.Permits[0].Tenant] > r.waiter.turn.at {
		return turn{}
	}
	return r.waiter.turn
}

// refreshTenant is updateCandidate for a tenant. It brings the tenant's turn, alarm, indexes and candidates up to date.
func (qs *queues) refreshTenant(tn *tenant) {
	ts := tn.tenants
	qs.stopAlarm(&tn.payable)
	var heads entriesByConstraints
	selfBlocked := tn.waiting() > 0
	for sub := range tn.subqueues {
		if head, ok := sub.Min(); ok {
			selfBlocked = selfBlocked && qs.tenantBlocks(ts.sem, head.r)
			heads[sub.constraints] = qs.refreshHead(tn, head.r)
			if kept := head.r.waiter.passedAt; kept != nil && heads[sub.constraints].r == nil {
				kept.wasHeldBack = true
			}
		}
	}
	if tn.bound != nil {
		tn.dropHeadsBehind(&heads)
	}
	qs.setSelfBlocked(tn, selfBlocked)
	if ts.hasCommonBudgets() {
		ts.reindexByTag(tn, &heads)
	}
	ts.reindex(tn)
	for sub := range tn.subqueues {
		qs.setCandidate(&sub.candidate, heads[sub.constraints])
	}
}

// refreshHead is the part of refreshTenant for the first waiter of a subqueue, and returns its entry as a candidate. A
// waiter that is at its tenant's cap, that the tenant's own budgets cannot pay, or that stands aside gets the zero
// entry: it is no candidate, and so holds up no other tenant.
func (qs *queues) refreshHead(tn *tenant, head *request) entry {
	ts := tn.tenants
	tn.turn = ts.turnOf(tn, head)
	ts.latest = turn{max(ts.latest.at, tn.turn.at), max(ts.latest.sequence, tn.turn.sequence)}
	ts.sem.queue.settleOwedTurn(head)
	ready, _ := qs.tenantBudgetsReadyAt(ts.sem, head)
	if ready > qs.now {
		tn.payable.fire = func() { qs.updateCandidate(&tn.subqueue) }
		qs.setAlarm(&tn.payable, ready)
	}
	if ready > qs.now+ReturnMax {
		qs.setAlarm(&tn.payable, ready-ReturnMax) // Then the tenant is no longer self-blocked.
	}
	if ready > qs.now || ts.sem.exceedsTenantCap(head) || head.waiter.standsAside {
		return entry{}
	}
	return outOfTurnFirst(tn.entryAt(tn.turn, head))
}

// updateTenantCandidates is updateCandidate for every tenant that has waiters.
func (qs *queues) updateTenantCandidates(sem *semaphore) {
	if sem.tenants != nil {
		for _, sub := range sem.queue.subqueues.Values() {
			qs.updateCandidate(sub)
		}
	}
}

// reindex sorts a tenant into the active or the idle ones, or forgets it. It also forgets the idle tenants whose tags
// no longer matter.
func (ts *tenantSet) reindex(tn *tenant) {
	ts.active.Delete(tn)
	ts.idle.Delete(tn)
	tn.indexed.waiting = tn.waiting()
	tn.indexed.permits = tn.permits
	tn.indexed.tag = tn.tag
	switch {
	case tn.indexed.waiting > 0 || tn.permits > 0:
		ts.active.Set(tn)
	case tn.tag > ts.virtual:
		ts.idle.Set(tn)
	default:
		ts.forget(tn)
	}
	for {
		first, ok := ts.idle.Min()
		droppable := ok && (first.tag <= ts.virtual || ts.idle.Len() > idleTenantsMax)
		if !droppable {
			break
		}
		ts.virtual = max(ts.virtual, first.tag)
		ts.idle.Delete(first)
		ts.forget(first)
	}
}

// countTenantGrant counts a grant for its tenant, which then comes last among tenants with as many permits.
func (qs *queues) countTenantGrant(sem *semaphore, r *request, p *Permits) {
	ts := sem.tenants
	if ts == nil {
		return
	}
	tn := ts.open(p.Tenant)
	tn.notePassing(r)
	r.advancedTenantTag = ts.budgetShort
	if r.advancedTenantTag {
		ts.advanceTag(tn, p, r.promoted() || r.waiter.passedAt != nil || r.isWeightless())
	}
	ts.latest = turn{qs.now, ts.latest.sequence + 1}
	tn.turn = ts.latest
	sem.queue.noteGrant(p.Tenant, qs.now, r.isOwedTurn())
	qs.addTenantPermits(sem, r, p.Weight)
	qs.creditPassed(ts)
}

// noteGrant records when a tenant was last served. To bound the memory, lastGrants is cleared once its entries
// outnumber the waiters by more than idleTenantsMax. At worst, a request that then returns with an old arrival gains
// its tenant one early turn. wasOwed says that the granted request had stepped aside.
func (q *queue) noteGrant(tenant string, now time.Duration, wasOwed bool) {
	if q == emptyQueue {
		return
	}
	if q.lastGrants == nil || len(q.lastGrants) > q.len()+idleTenantsMax {
		q.lastGrants = map[string]time.Duration{}
		q.lastOwedGrants = map[string]time.Duration{}
	}
	q.lastGrants[tenant] = now
	if wasOwed {
		q.lastOwedGrants[tenant] = now
	}
}

// addTenantPermits adds n permits to the tenant of r, and updates the tenant's holders. n is negative when permits get
// free.
func (qs *queues) addTenantPermits(sem *semaphore, r *request, n int) {
	if sem.tenants == nil {
		return
	}
	i := slices.Index(r.semaphores, sem)
	tn := sem.tenants.open(r.lease.Permits[i].Tenant)
	tn.permits += n
	if n > 0 || r.heldOrCooling(i) > 0 {
		tn.holders.Set(r.lease.Fence, r)
	} else {
		tn.holders.Delete(r.lease.Fence)
	}
	qs.updateCandidate(&tn.subqueue)
}

// recountTenants rebuilds the tenants of sem from its leases. Nobody may be in the queue. If shareByChanged is set,
// each lease is assigned to its new tenant, and the balances of the old tenants are dropped.
func (qs *queues) recountTenants(sem *semaphore, shareByChanged bool) {
	sem.tenants = newTenantSet(sem)
	if shareByChanged {
		qs.budgets.dropTenantBalances(sem)
	}
	for _, r := range sem.holders.Values() {
		i := slices.Index(r.semaphores, sem)
		if shareByChanged {
			r.lease = new(*r.lease) // Other goroutines may be reading the old lease.
			r.lease.Permits = slices.Clone(r.lease.Permits)
			r.lease.Permits[i].Tenant = tenantName(&sem.def, &r.lease.Holder, r.attributes)
			qs.changes.markLeaseDirty(r)
		}
		qs.addTenantPermits(sem, r, r.heldOrCooling(i))
	}
}

// waiterToDisplace returns the waiter that has to make room for r in a full queue: the last one of the tenant with the
// most waiters. It returns nil without tenants, or if the tenant of r would then have more waiters than that one.
//
// A fixed part of MaxWaiters for each tenant would refuse a lone tenant although the queue has room. And if new tenants
// could exceed MaxWaiters, the queue would have no bound.
func (sem *semaphore) waiterToDisplace(r *request) *request {
	if sem.tenants.count() == 0 {
		return nil
	}
	longest, _ := sem.tenants.active.Min()
	if longest.waiting() <= sem.tenants.of(r.lease.Permits[0].Tenant).waiting()+1 {
		return nil
	}
	last := queueStart
	for sub := range longest.subqueues {
		if e, ok := sub.Max(); ok && last.before(e) {
			last = e
		}
	}
	return last.r
}

func (ts *tenantSet) status() (list []TenantStatus) {
	if ts != nil {
		ts.active.Scan(func(tn *tenant) bool {
			list = append(list, TenantStatus{
				Name:    tn.name,
				Permits: tn.permits,
				Waiting: tn.waiting(),
				Max:     ts.sem.def.CapOf(tn.name),
			})
			return len(list) < TenantsListed
		})
	}
	return list
}
