package semaphore

import (
	"slices"
	"strings"

	"github.com/permitd/permitd/engine/internal/budget"
)

// Some waiters must be passed over. Say 100,000 requests for db and licence wait for the licence, and behind them one
// request wants only db. With a single list, each release of db would walk past all 100,000 to find it.
//
// So waiters that are held back for the same reason share a subqueue, and only its head competes for a grant. The head
// is called a candidate at the semaphore that it waits for. Here there are two subqueues. The head of "db and licence"
// is a candidate at licence, and the head of "db" is the only candidate at db. Many similar subqueues can form a
// bundle, which has one candidate for all of them.
//
// Two more things split waiters into subqueues. A semaphore with Definition.ShareBy has subqueues for each tenant. And
// a limit or a rate that requests have added to an operator's definition holds back only the waiters that name such a
// thing. Those are a waiter's constraints (queues_named.go). Waiters with different constraints are in different
// subqueues.

// subqueue has waiters that are served strictly in order. They have the same constraints, and the same tenant or
// semaphores.
type subqueue struct {
	// requestSet has the waiters, by waiter.entry.
	requestSet
	// name is the subqueue's key in queue.subqueues, and without a tenant also in queues.subqueues.
	name string
	// total is what the waiters ask for together, which forecasts need.
	total total
	// tenant is nil without ShareBy.
	tenant *tenant
	// constraints and byTag are set only with a tenant. byTag is the entry of the candidate in tenantSet.byTag.
	constraints constraints
	byTag       entry
	// behind is an earlier waiter of the same tenant that keeps the head from being a candidate. See
	// waitBehindOwnTenant.
	behind *request
	// candidate is zero while the subqueue is empty or in a bundle, or while refreshTenant holds its head back.
	candidate candidate
	// bundle is the bundle that the subqueue belongs to, or nil.
	bundle *bundle
	// bundled is the entry of the subqueue's head in bundle.heads.
	bundled entry
}

// candidate says where the head of a subqueue or a bundle is listed, so that it can be taken out again.
type candidate struct {
	// sem is the semaphore whose queue.candidates has the head.
	sem         *semaphore
	head        entry
	constraints constraints
}

// subqueueName returns the same name for any order of the semaphores, which it sorts.
func subqueueName(semaphores []string) string {
	slices.Sort(semaphores)
	return strings.Join(semaphores, "\x00")
}

// subqueueOf returns the subqueue that r is in or would enter, or nil if there is none yet.
func (qs *queues) subqueueOf(r *request) *subqueue {
	if r.waiter.subqueue != nil {
		return r.waiter.subqueue
	}
	if tenants := r.semaphores[0].tenants; tenants != nil {
		return tenants.of(r.lease.Permits[0].Tenant).subqueueFor(tenants.sem.added.constraintsOf(r))
	}
	return qs.subqueues[subqueueName(r.lease.semaphoreNames())+r.constraintsSuffix()]
}

// openSubqueue returns the subqueue for r, and creates it if there is none.
func (qs *queues) openSubqueue(r *request) *subqueue {
	if tenants := r.semaphores[0].tenants; tenants != nil { // A request for a semaphore with tenants names no other.
		tn, b := tenants.open(r.lease.Permits[0].Tenant), tenants.sem.added.constraintsOf(r)
		if tn.subqueueFor(b) == nil {
			name := tn.subqueue.name + b.suffix()
			tn.bound = append(tn.bound, &subqueue{requestSet: newRequestSet(), name: name, tenant: tn, constraints: b})
		}
		return tn.subqueueFor(b)
	}
	name := subqueueName(r.lease.semaphoreNames()) + r.constraintsSuffix()
	if qs.subqueues[name] == nil {
		qs.subqueues[name] = &subqueue{requestSet: newRequestSet(), name: name}
	}
	return qs.subqueues[name]
}

// enterSubqueue adds the waiter r to its subqueue. While a subqueue has waiters, each of its semaphores lists it.
func (qs *queues) enterSubqueue(r *request) {
	sub := qs.openSubqueue(r)
	r.waiter.subqueue = sub
	sub.Set(r.waiter.entry)
	if sub.Len() == 1 {
		for _, sem := range r.semaphores {
			sem.queue.subqueues.Set(sub.name, sub)
		}
	}
	sub.total.add(r, 1)
	qs.updateCandidate(sub)
}

// leaveSubqueue undoes enterSubqueue. If r stands aside, which lets other tenants spend a quota that is too low for r
// (queues_tenant_step_aside.go), that ends too.
func (qs *queues) leaveSubqueue(r *request) {
	sub := r.waiter.subqueue
	r.waiter.subqueue = nil
	sub.Delete(r.waiter.entry)
	if r.waiter.standsAside {
		r.semaphores[0].queue.endAside(r)
		qs.markPending(r.semaphores[0]) // asideMax may have kept the first candidate from stepping aside.
	}
	if sub.Len() == 0 {
		for _, sem := range r.semaphores {
			sem.queue.subqueues.Delete(sub.name)
		}
		if sub.tenant == nil {
			delete(qs.subqueues, sub.name)
		}
	}
	sub.total.add(r, -1)
	qs.updateCandidate(sub)
}

// updateCandidate makes the head of a subqueue a candidate at the semaphore that it waits for, by itself or through a
// bundle. Call it after any change of the subqueue or its tenant.
func (qs *queues) updateCandidate(sub *subqueue) {
	if sub.tenant != nil {
		qs.refreshTenant(sub.tenant)
		return
	}
	head, _ := sub.Min()
	name := bundleName(head.r)
	if old := sub.bundle; old != nil {
		old.remove(sub)
		if old.name != name { // If the subqueue stays in the same bundle, that is updated below.
			qs.updateBundle(old)
		}
	}
	if name == "" { // The subqueue belongs in no bundle.
		qs.setCandidate(&sub.candidate, head)
		return
	}
	qs.setCandidate(&sub.candidate, entry{})
	qs.openBundle(name).add(sub, head)
	qs.updateBundle(sub.bundle)
}

// setCandidate withdraws the candidate c, and lists head in its place, at the semaphore that head waits for. If head is
// zero, c is only withdrawn. Another request may then be first at the old or the new semaphore, so both are served
// again.
func (qs *queues) setCandidate(c *candidate, head entry) {
	old := *c
	*c = candidate{head: head}
	if head.r != nil {
		c.sem = head.r.awaitedAsHead()
		c.constraints = c.sem.added.constraintsOf(head.r)
	}
	if *c == old {
		return
	}
	if old.sem != nil {
		old.sem.queue.candidates.remove(old.head, old.constraints)
	}
	if c.sem != nil {
		c.sem.queue.candidates.add(head, c.constraints)
	}
	for _, sem := range []*semaphore{old.sem, c.sem} {
		if sem != nil {
			qs.updateReservations(sem)
			qs.markPending(sem)
		}
	}
}

// total is what some requests ask for together.
type total struct {
	requests int
	// weight is the sum of the permits that each request takes of its first semaphore.
	weight int
	// extra sums what the requests cost beyond the default of 1 each, by the cost's name. It has floats because a sum
	// may exceed an int64.
	extra map[string]float64
}

// add adds r to the total if sign is 1, and subtracts r if sign is -1.
func (t *total) add(r *request, sign int) {
	t.weight += sign * r.lease.Permits[0].Weight
	t.requests += sign
	if t.requests == 0 {
		clear(t.extra) // Only rounding errors are left.
		return
	}
	for name, n := range r.waiter.cost {
		if t.extra == nil {
			t.extra = map[string]float64{}
		}
		t.extra[name] += float64(sign) * float64(n-1)
		if t.extra[name] == 0 {
			delete(t.extra, name)
		}
	}
}

// cost returns how many tokens the requests take of b together.
func (t *total) cost(b budget.Bucket) float64 { return float64(t.requests) + t.extra[b.Counts()] }

// Waiters for the same set of semaphores form a subqueue. Only its first waiter, the head, competes for a grant: it is
// a candidate at the one semaphore that holds it back. Bundles make it cheap to move many candidates.
//
// Say 10,000 tenants each ask for a semaphore of their own, and for db and api, which all of them use. That makes
// 10,000 subqueues, whose heads are candidates at db while db is full. When db has room and api is full, State.serve
// would move each head to api, and a moment later move each one back.
//
// So subqueues that wait for the same widely used semaphores are bundled, and only the first of their heads is a
// candidate. One move then does for all 10,000. A subqueue whose head waits for the tenant's own semaphore leaves the
// bundle, and holds nobody up.

// bundle stands in for subqueues that have the same widely used semaphores, and wait for one of those.
type bundle struct {
	// name is the bundle's key in queues.bundles.
	name string
	// heads has the head of each of its subqueues, by waiter.entry.
	heads requestSet
	// candidate is the first of heads.
	candidate candidate
}

// bundleMin is how many subqueues must need a semaphore for it to count as widely used.
const bundleMin = 8

// bundleName returns the name of the bundle for the subqueue with this head, or "" if the head is a candidate by
// itself. With fewer than three semaphores a bundle would save nothing: all requests for the same two are in one
// subqueue already.
func bundleName(head *request) string {
	if head == nil || len(head.semaphores) < 3 || head.awaitedAsHead().queue.subqueues.Len() < bundleMin {
		return ""
	}
	var common []string
	for _, sem := range head.semaphores {
		if sem.queue.subqueues.Len() >= bundleMin {
			common = append(common, sem.name)
		}
	}
	return subqueueName(common) + head.constraintsSuffix()
}

func (b *bundle) add(sub *subqueue, head entry) {
	b.heads.Set(head)
	sub.bundle, sub.bundled = b, head
}

func (b *bundle) remove(sub *subqueue) {
	b.heads.Delete(sub.bundled)
	sub.bundle, sub.bundled = nil, entry{}
}

// openBundle returns the bundle with this name, and creates it if there is none.
func (qs *queues) openBundle(name string) *bundle {
	if qs.bundles[name] == nil {
		qs.bundles[name] = &bundle{name: name, heads: newRequestSet()}
	}
	return qs.bundles[name]
}

// updateBundle makes the first head of a bundle its candidate, or drops a bundle that is empty. Call it after add and
// remove.
func (qs *queues) updateBundle(b *bundle) {
	head, ok := b.heads.Min()
	if !ok {
		delete(qs.bundles, b.name)
	}
	qs.setCandidate(&b.candidate, head)
}
