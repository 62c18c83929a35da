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

// With one queue, a tenant that submits 1,000 jobs makes everybody else wait. So with ShareBy each tenant has a share
// with a subqueue of its own, and the share with the fewest permits is next. If acme holds 3 permits, and beta and
// gamma hold 1 each, beta or gamma is next.
//
// Such a tie goes round robin. A share draws a new turn when it begins to wait and with each grant, and the lowest turn
// is first. Only the first waiter of a share competes with other shares. It is called the share's candidate, and
// candidateEntry sorts it by both rules.
//
// While a budget is short, shares are ordered by their tags instead of their permits. A tag measures a share's past
// use, and a new share starts at a tag that is called the virtual time (queues_tenant_tags.go).

// tenantSet divides a semaphore with ShareBy among its users or tenants.
type tenantSet struct {
	sem    *semaphore
	byName map[string]*tenant
	// byHash has those of byName whose names are stored as a hash, by storedTenantName. An operator may know only that.
	byHash map[string]*tenant
	// active has the shares that wait or have permits, the busiest first.
	active *btree.BTreeG[*tenant]
	// idle has the other shares, by tag. They are kept only while their tags are ahead of the virtual time.
	idle *btree.BTreeG[*tenant]
	// long counts the requests of each share that have waited for ReturnMax (4 s) or more. A new leader gives such
	// requests that much time to reconnect (queues_failover.go).
	long map[string]int

	// latest has the highest time and the highest sequence of all turns so far.
	latest turn
	// newestBound has, for each set of constraints, the latest arrival of a granted request with those constraints.
	newestBound [addedLimit | addedRates + 1]time.Duration
	tags
}

// turn orders shares that are otherwise equal, by its time and then by its sequence.
type turn struct {
	at       time.Duration
	sequence int64
}

func (t turn) before(u turn) bool { return t.at < u.at || (t.at == u.at && t.sequence < u.sequence) }

// tenant is the permits and the requests of one user or tenant.
type tenant struct {
	tenants *tenantSet
	name    string
	// permits counts the share's permits that are held, or released but still blocked by MinHold.
	permits int
	// subqueue has the waiters that no addition binds, and bound has a subqueue for each other set of constraints that has
	// occurred (queues_named.go).
	subqueue subqueue
	bound    []*subqueue
	// turn breaks ties between shares. The lowest is first.
	turn turn
	// tag measures how much the share has used while a budget was short, in seconds. See queues_tenant_tags.go.
	tag       float64
	holdTimes holdtime.Stats
	// passed counts the share's waiters for a positionUpdate.
	passed tally
	// selfBlocked says that the share's own cap or budgets keep its first requests from being served within ReturnMax.
	selfBlocked bool
	// payable fires when the share's own budgets can pay its first request.
	payable alarm
	// holders is the share's part of semaphore.holders.
	holders btree.Map[int64, *request]
	// endedBelow is a fence below which all leases in holders have ended. See forecaster.heldBy.
	endedBelow int64

	// indexed has the sort keys with which the share is in shares.active and idle. Deleting it there needs them.
	indexed struct {
		waiting, permits int
		tag              float64
	}
}

// idleTenantsMax bounds shares.idle. Beyond it, the idle share with the lowest tag is forgotten, and the virtual time
// advances to that tag. So an endless stream of new shares cannot starve the shares with higher tags.
const idleTenantsMax = 1000

// attributesKept is the most bytes of attributes that a lease keeps. The attributes assign the lease to a share if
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

// tenantName returns the share that a request belongs to.
func tenantName(d *Definition, holder *Holder, attributes map[string]string) string {
	switch d.ShareBy {
	case "":
		return ""
	case "user":
		return holder.Principal
	}
	return attributes[d.ShareBy]
}

// tenantRoom returns how many more permits a share may have.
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

// noTenant is an empty share, which stands in for any share that is not in shares.byName. It is never changed.
var noTenant = &tenant{subqueue: subqueue{requestSet: newRequestSet()}}

// of returns the share with this name, or noTenant if there is none. The caller must not change the result.
func (ss *tenantSet) of(name string) *tenant { return cmp.Or(ss.byName[name], noTenant) }

// open returns a share for changing, and creates it if there is none. Call updateCandidate with its subqueue
// afterwards.
func (ss *tenantSet) open(name string) *tenant {
	sh := ss.byName[name]
	if sh == nil {
		sh = &tenant{tenants: ss, name: name}
		stored := storedTenantName(name)
		sh.subqueue = subqueue{requestSet: newRequestSet(), name: stored, tenant: sh}
		ss.byName[name] = sh
		if stored != name {
			ss.byHash[stored] = sh
		}
	}
	return sh
}

// subqueues yields the subqueues of sh, which may be empty.
func (sh *tenant) subqueues(yield func(*subqueue) bool) {
	more := yield(&sh.subqueue)
	for _, sub := range sh.bound {
		more = more && yield(sub)
	}
}

// subqueueFor returns the subqueue of sh for the waiters with these constraints, or nil if there is none.
func (sh *tenant) subqueueFor(b constraints) *subqueue {
	for sub := range sh.subqueues {
		if sub.constraints == b {
			return sub
		}
	}
	return nil
}

// waiting returns how many requests wait in the subqueues of sh.
func (sh *tenant) waiting() (n int) {
	for sub := range sh.subqueues {
		n += sub.Len()
	}
	return n
}

// forget undoes open.
func (ss *tenantSet) forget(sh *tenant) {
	delete(ss.byName, sh.name)
	delete(ss.byHash, storedTenantName(sh.name))
}

// tenantOfBalance returns the share whose balance has this key in the ledger, or nil if that share is not open. ss may
// be nil.
func (ss *tenantSet) tenantOfBalance(key string) *tenant {
	if ss == nil {
		return nil
	}
	_, stored, _ := strings.Cut(key, tenantSeparator)
	return cmp.Or(ss.byHash[stored], ss.byName[stored])
}

// count returns how many shares wait or have permits. ss may be nil.
func (ss *tenantSet) count() int {
	if ss == nil {
		return 0
	}
	return ss.active.Len()
}

// hasCommonBudgets reports whether the semaphore has budgets that all shares use together. Only then are tags needed.
func (ss *tenantSet) hasCommonBudgets() bool { return len(ss.sem.def.LimitsOrNone().Budgets) > 0 }

// candidateEntry returns the sort key that r has in queue.candidates as the first waiter of sh, which may be noTenant.
// Shares are ordered by their permits, and then by their turns.
//
// semaphore.predecessor also calls this for requests that are not queued yet. So it must change nothing, and must give
// all requests of a waiting share the same position.
func (ss *tenantSet) candidateEntry(sh *tenant, r *request) entry {
	return sh.entryAt(ss.turnOf(sh, r), r)
}

// entryAt is candidateEntry for a known turn.
func (sh *tenant) entryAt(t turn, r *request) entry {
	if kept := r.waiter.passedAt; kept != nil {
		return entry{at: kept.turn.at, sequence: kept.turn.sequence, r: r}
	}
	return entry{rank: float64(sh.permits), at: t.at, sequence: t.sequence, r: r}
}

// outOfTurnFirst adjusts e, the sort key with which the first waiter of a share competes against other shares. Promoted
// waiters come before all shares, and then those that have stepped aside. Any other key is returned unchanged.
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

// turnOf returns the turn of sh, whose first waiter is r. A share that already waits keeps its turn. Otherwise the turn
// is the arrival of r, or the share's last grant if that was later. So a new request goes to the back, and a request
// that returns after a reconnect or a failover has its old place, unless its share was served meanwhile.
func (ss *tenantSet) turnOf(sh *tenant, r *request) turn {
	next := ss.latest.sequence + 1
	switch {
	case sh.indexed.waiting > 0:
		return sh.turn
	case r.waiter.timedOutBefore:
		// r waits in short calls. It gets the turn that it saved at its timeout, or else goes behind all other shares.
		// If its arrival counted, a share with many such old requests would always be first.
		return cmp.Or(ss.savedTurn(r), turn{ss.latest.at, next})
	}
	lastGrant := ss.sem.queue.lastGrants[r.lease.Permits[0].Tenant]
	return turn{at: max(r.arrival, lastGrant), sequence: next}
}

// savedTurn returns the turn that r saved at a timeout. Several requests can save the same turn, but only one may use
// it. So the result is zero if the share of r has been served since.
func (ss *tenantSet) savedTurn(r *request) turn {
	if ss.sem.queue.lastGrants[r.lease.Permits[0].Tenant] > r.waiter.turn.at {
		return turn{}
	}
	return r.waiter.turn
}

// refreshTenant is updateCandidate for a share. It brings the share's turn, alarm, indexes and candidates up to date.
func (qs *queues) refreshTenant(sh *tenant) {
	ss := sh.tenants
	qs.stopAlarm(&sh.payable)
	var heads entriesByConstraints
	selfBlocked := sh.waiting() > 0
	for sub := range sh.subqueues {
		if head, ok := sub.Min(); ok {
			selfBlocked = selfBlocked && qs.tenantBlocks(ss.sem, head.r)
			heads[sub.constraints] = qs.refreshHead(sh, head.r)
			if kept := head.r.waiter.passedAt; kept != nil && heads[sub.constraints].r == nil {
				kept.wasHeldBack = true
			}
		}
	}
	if sh.bound != nil {
		sh.dropHeadsBehind(&heads)
	}
	qs.setSelfBlocked(sh, selfBlocked)
	if ss.hasCommonBudgets() {
		ss.reindexByTag(sh, &heads)
	}
	ss.reindex(sh)
	for sub := range sh.subqueues {
		qs.setCandidate(&sub.candidate, heads[sub.constraints])
	}
}

// refreshHead is the part of refreshTenant for the first waiter of a subqueue, and returns its entry as a candidate. A
// waiter that is at its share's cap, that the share's own budgets cannot pay, or that stands aside gets the zero entry:
// it is no candidate, and so holds up no other share.
func (qs *queues) refreshHead(sh *tenant, head *request) entry {
	ss := sh.tenants
	sh.turn = ss.turnOf(sh, head)
	ss.latest = turn{max(ss.latest.at, sh.turn.at), max(ss.latest.sequence, sh.turn.sequence)}
	ss.sem.queue.settleOwedTurn(head)
	ready, _ := qs.tenantBudgetsReadyAt(ss.sem, head)
	if ready > qs.now {
		sh.payable.fire = func() { qs.updateCandidate(&sh.subqueue) }
		qs.setAlarm(&sh.payable, ready)
	}
	if ready > qs.now+ReturnMax {
		qs.setAlarm(&sh.payable, ready-ReturnMax) // Then the share is no longer self-blocked.
	}
	if ready > qs.now || ss.sem.exceedsTenantCap(head) || head.waiter.standsAside {
		return entry{}
	}
	return outOfTurnFirst(sh.entryAt(sh.turn, head))
}

// updateTenantCandidates is updateCandidate for every share that has waiters.
func (qs *queues) updateTenantCandidates(sem *semaphore) {
	if sem.tenants != nil {
		for _, sub := range sem.queue.subqueues.Values() {
			qs.updateCandidate(sub)
		}
	}
}

// reindex sorts a share into the active or the idle ones, or forgets it. It also forgets the idle shares whose tags no
// longer matter.
func (ss *tenantSet) reindex(sh *tenant) {
	ss.active.Delete(sh)
	ss.idle.Delete(sh)
	sh.indexed.waiting = sh.waiting()
	sh.indexed.permits = sh.permits
	sh.indexed.tag = sh.tag
	switch {
	case sh.indexed.waiting > 0 || sh.permits > 0:
		ss.active.Set(sh)
	case sh.tag > ss.virtual:
		ss.idle.Set(sh)
	default:
		ss.forget(sh)
	}
	for {
		first, ok := ss.idle.Min()
		droppable := ok && (first.tag <= ss.virtual || ss.idle.Len() > idleTenantsMax)
		if !droppable {
			break
		}
		ss.virtual = max(ss.virtual, first.tag)
		ss.idle.Delete(first)
		ss.forget(first)
	}
}

// countTenantGrant counts a grant for its share, which then comes last among shares with as many permits.
func (qs *queues) countTenantGrant(sem *semaphore, r *request, p *Permits) {
	ss := sem.tenants
	if ss == nil {
		return
	}
	sh := ss.open(p.Tenant)
	sh.notePassing(r)
	r.advancedTenantTag = ss.budgetShort
	if r.advancedTenantTag {
		ss.advanceTag(sh, p, r.promoted() || r.waiter.passedAt != nil || r.isWeightless())
	}
	ss.latest = turn{qs.now, ss.latest.sequence + 1}
	sh.turn = ss.latest
	sem.queue.noteGrant(p.Tenant, qs.now, r.isOwedTurn())
	qs.addTenantPermits(sem, r, p.Weight)
	qs.creditPassed(ss)
}

// noteGrant records when a share was last served. To bound the memory, lastGrants is cleared once its entries outnumber
// the waiters by more than idleTenantsMax. At worst, a request that then returns with an old arrival gains its share one
// early turn. wasOwed says that the granted request had stepped aside.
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

// addTenantPermits adds n permits to the share of r, and updates the share's holders. n is negative when permits get
// free.
func (qs *queues) addTenantPermits(sem *semaphore, r *request, n int) {
	if sem.tenants == nil {
		return
	}
	i := slices.Index(r.semaphores, sem)
	sh := sem.tenants.open(r.lease.Permits[i].Tenant)
	sh.permits += n
	if n > 0 || r.heldOrCooling(i) > 0 {
		sh.holders.Set(r.lease.Fence, r)
	} else {
		sh.holders.Delete(r.lease.Fence)
	}
	qs.updateCandidate(&sh.subqueue)
}

// recountTenants rebuilds the shares of sem from its leases. Nobody may be in the queue. If shareByChanged is set, each
// lease is assigned to its new share, and the balances of the old shares are dropped.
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

// waiterToDisplace returns the waiter that has to make room for r in a full queue: the last one of the share with the
// most waiters. It returns nil without shares, or if the share of r would then have more waiters than that one.
//
// A fixed part of MaxWaiters for each share would refuse a lone tenant although the queue has room. And if new shares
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

func (ss *tenantSet) status() (list []TenantStatus) {
	if ss != nil {
		ss.active.Scan(func(sh *tenant) bool {
			list = append(list, TenantStatus{
				Name:    sh.name,
				Permits: sh.permits,
				Waiting: sh.waiting(),
				Max:     ss.sem.def.CapOf(sh.name),
			})
			return len(list) < TenantsListed
		})
	}
	return list
}
