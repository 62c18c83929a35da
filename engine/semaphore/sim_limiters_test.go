package semaphore

import "slices"

// This file has the operations of a limiter for web routes (state_limiter.go). Their leases then meet all the other
// operations of the generator (sim_test.go), such as late attempts, failovers and losses of data.

// admitAgain sends a request that names a lease in Within, which may have ended, or belong to another user or
// semaphore. Only a lease that has permits of the same user and semaphore makes the request weightless.
func (g *generator) admitAgain() {
	g.passTime(sweepTime) // The lease must not end, and no template may arrive, between this choice and the request.
	outer := g.drawLease()
	if len(g.ended) > 0 && g.random.oneIn(8) {
		outer = pick(g.random, g.ended...)
	}
	if outer == nil || g.hasPolicies() || len(g.waiting) >= 25 {
		return
	}
	tenant, name := outer.request.tenant(), outer.Permits[0].Semaphore
	if g.random.oneIn(8) {
		tenant, name = pick(g.random, tenantNames...), pick(g.random, name, g.drawBook().name)
	}
	whole, paid := pick[int64](g.random, 0, 1, 3, 7, 9), pick[int64](g.random, 0, 0, 1, 5)
	r := g.newRequest(tenant, max(0, whole-paid))
	if !r.Holder.Trusted {
		return
	}
	r.sentCost = tokens(whole)
	r.Wants = []Want{{Semaphore: name, Permits: 1}}
	r.Limiter = &Limiter{Within: outer.ID, Paid: tokens(paid)}
	r.Consume = g.random.oneIn(4)
	if g.drawFeature("calls", 2) {
		r.Call = Call{ID: "call of " + r.ID, Attempt: 1}
		r.Key = r.Call.ID
	}
	if !isTemplateName(name) {
		r.Limit = limitOnUse
	}
	hasPermits := g.held[outer.ID] != nil && outer.Permits[0].Semaphore == name && outer.Permits[0].Weight > 0
	r.isWeightless = hasPermits && outer.request.tenant() == tenant
	if !r.isWeightless { // If it waited and came back, the model could not tell whether the lease is held by then.
		r.Wait = 0
	}

	g.sendAcquire(r)

	if slices.Contains(g.waiting, r) {
		g.Fatalf("%v waits, want a grant or a refusal", r)
	}
	g.away = slices.DeleteFunc(g.away, func(other *modelRequest) bool { return other == r })
}

// withWholeCost returns r with the cost that it sends, which includes what it has paid.
func (r *modelRequest) withWholeCost() *modelRequest {
	if r.sentCost == nil {
		return r
	}
	whole := *r
	whole.Cost = r.sentCost
	return &whole
}

// checkWeightlessGrant is the rest of checkGrant for a request that takes no permit, and may pass the waiters.
func (m *model) checkWeightlessGrant(r *modelRequest, l Lease) {
	p := l.Permits[0]
	b := m.books[p.Semaphore]
	if p.Weight != 0 || len(p.Slots)+len(p.SlotNames) > 0 || b.closed() {
		m.Fatalf("%v got %+v of %+v, want no permit, and no grant of a closed semaphore", r, p, b.Definition)
	}
	surelyUnpaid, mayBeUnpaid := b.blockedByBudget(r, false /* ownOnly */)
	if (l.OverLimit && !mayBeUnpaid) || (!l.OverLimit && surelyUnpaid) {
		m.Fatalf("%v got %+v, want OverLimit exactly if a budget is short", r, l)
	}
	if !l.OverLimit {
		m.checkCharge(b, r, p)
	}
	m.fence = max(m.fence, l.Fence)
	if !r.Consume {
		m.held[l.ID] = &modelLease{Lease: l, request: r, date: m.date}
	}
}

// checkWeightlessRefusal checks that neither the permits nor the queue have caused a refusal. A waiter may have
// reserved tokens, which the books do not know.
func (m *model) checkWeightlessRefusal(r *modelRequest) {
	b := m.books[r.Wants[0].Semaphore]
	isPaused := b.closed() || m.quotasHeld || m.now < m.pauseEndFor(r)
	mayReserve := func(other *modelRequest) bool { return len(other.Wants) > 1 || other.promotedAt > 0 || b.ShareBy != "" }
	mayBeReserved := b.HasBudgets() && (slices.ContainsFunc(m.waiting, mayReserve) || m.now < m.heldBackUntil)
	if !isPaused && !mayBeReserved && !m.mayLackTokens(r) {
		m.Fatalf("%v was refused, although it needs no permit and the budgets can pay", r)
	}
}

// releaseAndReportLater releases a lease with UsedFollows. The report comes within EndedKept, sometimes to a new
// leader, and must count. A second report must not.
func (g *generator) releaseAndReportLater() {
	l := g.drawLease()
	if l == nil {
		return
	}
	release := func(u Usage) {
		g.logStep("release %s %+v", l.ID, u)
		_, err := g.state.ReleaseWith(g.now, Ref{ID: l.ID}, 0, u)
		g.succeeded(err)
		g.drainEvents()
	}
	release(Usage{UsedFollows: true})
	if g.held[l.ID] != nil {
		g.Fatalf("%s outlasts its release, want that a report to come prolongs no permit", l.ID)
	}
	if g.random.oneIn(4) {
		g.failOver()
	}
	if g.random.oneIn(2) { // The first release is repeated.
		release(Usage{UsedFollows: true})
	}
	for _, p := range l.Permits {
		g.applyPendingTemplate(g.books[p.Semaphore])
	}
	used := tokens(pick[int64](g.random, 0, 2, 12))
	// Only a declared semaphore is certain to be the one that has paid.
	isDeclared := !g.anySemaphore(l.request, func(_ Want, b *book) bool { return !b.declared })
	g.correctCost(l, used, isDeclared)
	release(Usage{Used: used})
	release(Usage{Used: tokens(40)})
}
