package semaphore

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// This file has the random operations of TestSimulationOfEveryFeature (sim_test.go). Each one calls the State,
// and enters the expected effect in the model, which has a book with the definition and balances of each semaphore.
// drainEvents then has the model judge the events. drawFeature(name, n) is true one in n times if the run has that
// feature, and passTime(1) gives an operation a nanosecond of its own. A sweep applies a changed template in steps.

// Requests.

// drawRequest returns a random request, with some of the features that this run has.
func (g *generator) drawRequest() *modelRequest {
	tenant := pick(g.random, tenantNames...)
	r := g.newRequest(tenant, pick[int64](g.random, 0, 1, 3, 5, 7, 9))
	shuffled := g.random.Perm(len(g.names))
	count := pick(g.random, 1, 1, 1, 2, 2, 2, 3)
	for _, i := range shuffled[:count] {
		r.Wants = append(r.Wants, Want{Semaphore: g.names[i], Permits: pick(g.random, 1, 1, 1, 2, 2)})
	}
	if g.drawFeature("short waits", 2) {
		r.Wait = time.Duration(g.random.IntN(4)) * time.Second
	}
	if g.drawFeature("keys", 2) {
		r.Key = r.ID
	}
	if g.drawFeature("calls", 2) {
		r.Call = Call{ID: "call of " + r.ID, Attempt: 1}
		r.Key = pick(g.random, r.Call.ID, r.ID)
		r.ExclusiveKey = r.Key == r.ID
	}
	if g.drawFeature("priorities", 4) {
		r.Priority = pick(g.random, -1, 1)
	}
	if g.drawFeature("short TTLs", 3) {
		r.TTL = pick(g.random, time.Second, 5*time.Second, Never)
	}
	switch {
	case count > 1 && g.drawFeature("any", 2):
		r.Any = true
		r.listed = r.Wants
		r.leftOut = map[string]bool{}
	case g.drawFeature("consume", 5):
		r.Consume = true
	case g.drawFeature("all_free", 10) && !g.hasPolicies():
		r.AllFree = true
		r.Wants = []Want{{Semaphore: r.Wants[0].Semaphore}}
		r.Wait = 0
	case r.Wait > 0 && g.drawFeature("groups", 4):
		r.Supersede = "main"
		r.SupersedeHolders = g.random.oneIn(2)
		r.Revocable = g.random.oneIn(2)
	}
	if g.features["pollers"] && !r.Consume && !r.AllFree && g.random.oneIn(2) {
		g.drawStay(r)
	}
	if g.hasPolicies() {
		g.drawDecision(r)
	}
	if !g.anySemaphore(r, func(w Want, _ *book) bool { return isTemplateName(w.Semaphore) }) {
		r.Limit = limitOnUse
	}
	return r
}

// newRequest returns a request that lacks its Wants. Each has an arrival of its own, which it keeps when it is
// repeated.
func (g *generator) newRequest(tenant string, cost int64) *modelRequest {
	g.passTime(1)
	return &modelRequest{
		ID: g.newID(), Wait: WaitMax, Arrival: g.now, Told: Never, Cost: tokens(cost),
		Holder: Holder{Principal: tenant, Trusted: tenant != "2"}, Attributes: map[string]string{"tenant": tenant},
	}
}

func (g *generator) acquire() {
	if len(g.waiting) < 25 {
		g.sendAcquire(g.drawRequest())
	}
}

// sendAcquire puts a request in the model's queue, sends it to the state, and checks the answers. It reports whether
// the state had the policy weigh the request.
func (g *generator) sendAcquire(r *modelRequest) (weighed bool) {
	if r.Any {
		r.Wants = r.listed
	}
	g.logStep("acquire %v", r)
	r.staysUntil = 0
	g.enqueue(r)
	if g.now < g.sweepUntil {
		g.arriving = r
	}
	weighed = g.call(r)
	g.drainEvents()
	g.arriving = nil
	return weighed
}

// comeBack repeats a request whose client was away or polls.
func (g *generator) comeBack() {
	if len(g.away) == 0 {
		return
	}
	g.passTime(1)
	r := g.away[0]
	g.away = g.away[1:]
	if r.Key != "" {
		g.nextAttempt(r)
	}
	if r.promotedAt > 0 && (g.now >= r.promotedAt+PlaceValid || r.Supersede != "") {
		return // The model does not know whether the promotion has lapsed, or was superseded meanwhile.
	}
	g.sendAcquire(r)
}

// nextAttempt prepares a request with a key for being made again.
func (g *generator) nextAttempt(r *modelRequest) {
	r.ID = g.newID()
	if r.Call.ID != "" {
		r.Call.Attempt++
	}
}

// repeat retries a request that waits or holds, with its key. If the request names a Call, a delayed copy of the
// earlier attempt then arrives.
func (g *generator) repeat() {
	var earlier modelRequest
	if l := g.drawLease(); l != nil && l.request.Key != "" && g.random.oneIn(2) {
		if g.withholds(l) {
			g.repeatWithheld(l)
			return
		}
		earlier = *l.request
		g.nextAttempt(l.request)
		g.logStep("repeat %s as %s", l.ID, l.request.ID)
		g.call(l.request)
		l.mayBeInUse = l.mayBeInUse || earlier.Call.ID == ""
		g.drainEvents()
	} else if i := slices.IndexFunc(g.waiting, func(r *modelRequest) bool { return r.Key != "" }); i >= 0 {
		r := g.waiting[i]
		for _, w := range r.Wants {
			g.applyPendingTemplate(g.books[w.Semaphore])
		}
		if g.dequeue(r.ID) == nil {
			return
		}
		earlier = *r
		g.nextAttempt(r)
		g.sendAcquire(r)
	}
	g.arriveLate(earlier)
}

// repeatWithheld asks for l again during the pause after a loss of data, when the state withholds a lease until its
// holder has renewed or attached it. The lease must not change.
func (g *generator) repeatWithheld(l *modelLease) {
	again := *l.request
	if again.AllFree { // It would be refused, and the model knows only refusals of requests in the queue.
		return
	}
	g.nextAttempt(&again)
	again.Wait = WaitMax
	g.logStep("repeat %s in vain as %s", l.ID, again.ID)
	before, _ := g.state.HeldLease(l.ID)
	g.call(&again)
	if after, held := g.state.HeldLease(l.ID); held && !cmp.Equal(before, after) {
		g.Fatalf("a repetition in a recovery pause changed the lease: %s", cmp.Diff(before, after))
	}
	g.drainEvents()
}

// takeOver has a new call with ExclusiveKey take over a random lease whose key is not exclusive.
func (g *generator) takeOver() {
	l := g.drawLease()
	if l == nil || l.request.Key == "" || l.request.ExclusiveKey || l.Revoked || g.withholds(l) {
		return
	}
	l.request.ID = g.newID()
	l.request.Call = Call{ID: "call of " + l.request.ID, Attempt: 1}
	l.request.ExclusiveKey = true
	l.mayBeInUse = true
	l.takenOver = true
	g.logStep("%s takes %s over", l.request.ID, l.ID)
	g.call(l.request)
	g.drainEvents()
}

// checkOlderThan compares the search for old leases with a filter of all leases.
func (g *generator) checkOlderThan(all []LeaseInfo) {
	if g.hasFeature("long sweeps") { // Each search goes on with the sweep, which can grant leases.
		return
	}
	for _, youngest := range all {
		want := slices.DeleteFunc(slices.Clone(all), func(l LeaseInfo) bool { return l.Age < youngest.Age })
		got, _, _ := g.state.Leases(g.now, "", "", youngest.Age, 0, len(want))
		if !slices.EqualFunc(got, want, func(a, b LeaseInfo) bool { return a.Fence == b.Fence }) {
			g.Fatalf("the leases older than %v are %v, want %v", youngest.Age, got, want)
		}
	}
}

// arriveLate delivers an attempt that was overtaken or cancelled, if it names a call. The model fails if it is granted.
func (g *generator) arriveLate(r modelRequest) {
	if r.Call.ID == "" {
		return
	}
	r.ID = g.newID()
	g.logStep("attempt %+v arrives late as %s", r.Call, r.ID)
	g.call(&r)
}

// cancel ends a wait, or gives back a lease as if its client had never received it.
func (g *generator) cancel() {
	l := g.drawLease()
	if l != nil && g.random.oneIn(3) {
		g.cancelLease(l)
	} else if len(g.waiting) > 3 {
		g.cancelWaiter()
	}
}

// cancelLease cancels the call that was granted l. That refunds and ends the lease, unless somebody may be using it.
func (g *generator) cancelLease(l *modelLease) {
	if !l.mayBeInUse {
		g.correctCost(l, nil /* used */, true /* sure */)
		l.undone = l.request.Call.ID != ""
	}
	g.sendCancel(l.request)
	l.cancelledCall = l.request.Call.ID
	g.drainEvents()
	if !l.mayBeInUse && g.held[l.ID] != nil {
		g.Fatalf("%s outlasts a cancel, although nobody has received it", l.ID)
	}
}

// cancelWaiter has a random waiter cancelled by its client, or revoked by an operator.
func (g *generator) cancelWaiter() {
	r := g.dequeue(pick(g.random, g.waiting...).ID)
	if !g.drawFeature("revoked waiters", 2) {
		g.sendCancel(r)
		return
	}
	g.logStep("revoke %s", r.ID)
	_, err := g.state.Revoke(g.now, "", r.ID, "")
	g.succeeded(err)
}

// sendCancel cancels a request. If it names a Call, its cancelled attempt then arrives, sometimes at a new leader.
func (g *generator) sendCancel(r *modelRequest) {
	g.logStep("cancel %s", r.ID)
	if r.Call.ID == "" {
		g.state.Cancel(g.now, r.ID, false /* keepPlace */)
		return
	}
	g.succeeded(g.state.CancelCall(g.now, r.Holder, r.Key, r.Call.ID))
	g.drainEvents()
	if g.random.oneIn(8) {
		g.failOver()
	}
	g.arriveLate(*r)
}

// goAway has the client of a random waiter lose its server, or hang up.
func (g *generator) goAway() {
	if len(g.waiting) == 0 {
		return
	}
	r := g.dequeue(pick(g.random, g.waiting...).ID)
	g.logStep("%s goes away", r.ID)
	if r.Stay > 0 {
		g.waitForNextPoll(r)
	} else {
		g.reserveIfPromoted(r)
		g.away = append(g.away, r)
	}
	if g.random.oneIn(2) {
		g.state.Away(g.now, r.ID)
	} else {
		g.state.Cancel(g.now, r.ID, true /* keepPlace */)
	}
}

// Leases.

// correctCost enters a lease's real cost in the books of all its semaphores. See book.correctCost.
func (g *generator) correctCost(l *modelLease, used map[string]int64, sure bool) {
	for _, p := range l.Permits {
		g.books[p.Semaphore].correctCost(l, p.Cost, used, sure)
	}
}

// longestBackoff returns for how long the holder of l may close b, as the manual (rates.md) says.
func (g *generator) longestBackoff(l *modelLease, b *book, deliberate bool) time.Duration {
	expected := func(b *book) (most time.Duration, isPlain bool) {
		if own := b.LimitsOrNone().BackoffMax; own != nil {
			return *own, false
		}
		return time.Minute, !b.HasBudgets()
	}
	if most, isPlain := expected(b); !isPlain {
		return most
	}
	for _, p := range l.Permits {
		if most, isPlain := expected(g.books[p.Semaphore]); !isPlain && most > 0 {
			return 0
		}
	}
	if !deliberate || !l.Holder.Trusted || b.ShareBy != "" || b.Policy.Name != "" {
		return 0
	}
	return time.Minute
}

// release releases a random lease once or twice, sometimes with a report of usage or a backoff.
func (g *generator) release() {
	l := g.drawLease()
	if l == nil {
		return
	}
	var u Usage
	if g.random.oneIn(2) {
		u.Used = tokens(pick[int64](g.random, 0, 2, 8, 40, 900))
		g.correctCost(l, u.Used, true /* sure */)
	}
	if g.random.oneIn(10) {
		u.Backoff = pick(g.random, time.Second, 30*time.Second)
		u.Deliberate = u.Backoff == time.Second || g.calls%2 == 0
		for _, p := range l.Permits {
			b := g.books[p.Semaphore]
			until := g.now + min(u.Backoff, g.longestBackoff(l, b, u.Deliberate))
			b.backoffUntil.least = max(b.backoffUntil.least, until)
			b.backoffUntil.most = max(b.backoffUntil.most, until)
		}
	}
	u.Unfinished = g.drawFeature("unfinished jobs", 4)
	g.logStep("release %s %+v", l.ID, u)
	for range 1 + g.random.IntN(2) { // A second release must change nothing.
		_, err := g.state.ReleaseWith(g.now, Ref{ID: l.ID}, 0, u)
		g.succeeded(err)
		g.drainEvents()
		if g.drawFeature("failovers within a release", 40) {
			g.failOver()
		}
	}
	if u.Unfinished {
		g.arriveLate(*l.request)
	}
}

// shrink gives back all permits of a lease but one.
func (g *generator) shrink() {
	l := g.drawLease()
	if l == nil || len(l.Permits) > 1 || l.Permits[0].Weight <= 1 {
		return
	}
	g.logStep("shrink %s", l.ID)
	_, err := g.state.Release(g.now, Ref{ID: l.ID}, 1 /* keepPermits */)
	g.succeeded(err)
	kept, rest := l.Permits[0], l.Permits[0]
	named := min(1, len(kept.SlotNames))
	kept.Weight, kept.Slots, kept.SlotNames = 1, kept.Slots.Lowest(1), kept.SlotNames[:named]
	rest.Weight, rest.Slots, rest.SlotNames = rest.Weight-1, rest.Slots.Minus(kept.Slots), rest.SlotNames[named:]
	l.Permits = []Permits{kept}
	g.free(l, rest)
}

// alterLease renews, attaches, revokes, breaks or disconnects a random lease.
func (g *generator) alterLease() {
	l := g.drawLease()
	if l == nil {
		return
	}
	var err error
	ref, verb := Ref{ID: l.ID}, pick(g.random, "renew", "attach", "revoke", "break", "disconnect")
	g.logStep("%s %s", verb, l.ID)
	switch verb {
	case "renew":
		_, err = g.state.Renew(g.now, ref, pick(g.random, 0, 3*time.Second))
		l.confirmed = l.confirmed || err == nil
	case "attach":
		if l.cancelledCall != "" && l.cancelledCall == l.request.Call.ID {
			return // A call that was cancelled makes no further attempt.
		}
		ref.Call = l.request.Call
		_, err = g.state.Attach(g.now, ref)
		l.mayBeInUse = true
		l.confirmed = l.confirmed || err == nil
	case "revoke":
		_, err = g.state.Revoke(g.now, "", l.ID, "")
	case "break":
		_, err = g.state.Break(g.now, "", l.ID, "")
		g.ended = append(g.ended, l)
	case "disconnect":
		g.state.Disconnected(g.now, ref, pick(g.random, 0, time.Second))
		g.ended = append(g.ended, l)
	}
	g.succeeded(err, ErrRevoked)
}

// reportLate reports the usage of a lease that was broken or has lost its connection.
func (g *generator) reportLate() {
	if len(g.ended) == 0 {
		return
	}
	l, used := g.ended[len(g.ended)-1], tokens(pick[int64](g.random, 0, 12))
	g.ended = g.ended[:len(g.ended)-1]
	if g.held[l.ID] == nil {
		g.logStep("late report of %s: %v", l.ID, used)
		g.correctCost(l, used, false /* sure */)
		_, err := g.state.ReleaseWith(g.now, Ref{ID: l.ID}, 0, Usage{Used: used})
		g.succeeded(err, ErrBroken, ErrExpired, ErrUnknownLease)
	}
}

// Operators, clocks and leaders.

// wait lets up to 5 s pass.
func (g *generator) wait() {
	g.passTime(time.Duration(g.random.IntN(pick(g.random, 3, 1500, 1500, 5000))) * time.Millisecond)
}

// idle lets over an hour pass in which nobody waits, so that unused semaphores and full balances are dropped.
func (g *generator) idle() {
	g.logStep("idle")
	for len(g.waiting) > 0 {
		g.state.Cancel(g.now, g.dequeue(g.waiting[0].ID).ID, false /* keepPlace */)
		g.drainEvents()
	}
	g.away = nil
	g.passTime(UnusedKept + time.Minute)
}

func (g *generator) inspect() { g.inspectBook(g.drawBook()) }

// inspectBook compares the status of a semaphore with its book. Only an idle one that is not declared may be unknown.
func (g *generator) inspectBook(b *book) {
	g.logStep("inspect %s", b.name)
	sem, err := g.state.Semaphore(g.now, b.name)
	g.drainEvents()
	if g.succeeded(err, ErrUnknownSemaphore) {
		g.checkStatus(b, sem)
	} else if b.declared || len(g.taken(b.name)) > 0 {
		g.Fatal(err)
	}
}

// refill fills budgets of a name or of its template.
func (g *generator) refill() {
	b := g.drawBook()
	which := Refill{Budget: pick(g.random, "", "", "tokens", "own"), Tenant: pick(g.random, "", "", "1")}
	g.applyPendingTemplate(b)
	filled, ahead := []*book{b}, g.state.CalendarAhead(g.now) > 0
	var err error
	if pattern := g.templateOf(b.name); pattern != "" && g.random.oneIn(2) {
		g.logStep("refill %s %+v", pattern, which)
		filled = slices.DeleteFunc(slices.Collect(maps.Values(g.books)), func(b *book) bool {
			return b.declared || g.templateOf(b.name) != pattern
		})
		_, err = g.state.RefillTemplate(g.now, pattern, which)
	} else {
		g.logStep("refill %s %+v", b.name, which)
		_, err = g.state.Refill(g.now, b.name, which)
	}
	if !g.succeeded(err, ErrInvalid, ErrUnknownSemaphore, ErrTooMany) {
		return
	}
	if ahead {
		g.rewindCalendar()
	}
	for _, b := range filled {
		for name, a := range b.accounts {
			budgetMatches := which.Budget == "" || which.Budget == name.budget
			tenantMatches := which.Tenant == "" || which.Tenant == name.tenant
			if budgetMatches && tenantMatches {
				a.fill()
			}
		}
		b.doubtDroppablePayers()
	}
}

// topUp adds to a balance, or takes a top-up back.
func (g *generator) topUp() {
	b := g.drawBook()
	own := accountName{tenant: pick(g.random, tenantNames...), budget: "own"}
	name := pick(g.random, accountName{budget: "tokens"}, accountName{budget: "second"}, own)
	t := TopUp{Budget: name.budget, Tenant: name.tenant, Amount: pick[int64](g.random, 1, 8, 100, -5, -100)}
	g.applyPendingTemplate(b)
	g.logStep("top up %s %+v", b.name, t)
	result, err := g.state.TopUp(g.now, b.name, t)
	a := b.accounts[name]
	if !g.succeeded(err, ErrInvalid, ErrUnknownSemaphore, ErrTooMany) {
		valid := a != nil && (t.Amount > 0 || a.isQuota()) // Only a quota's top-up can be taken back.
		if valid && errors.Is(err, ErrInvalid) {
			g.Fatalf("got %v, want a top-up of %+v", err, a)
		}
		return
	}
	addedIsAllowed := a.topUp(t.Amount, result.Added)
	if !addedIsAllowed {
		g.Fatalf("the top-up of %d adds %d, but the books have %+v", t.Amount, result.Added, a)
	}
	balanceIsAllowed := a.narrowTo(result.Status)
	if !balanceIsAllowed {
		g.Fatalf("the top-up leaves %+v, but the books have %+v", result.Status, a)
	}
}

// promote puts a waiter first.
func (g *generator) promote() {
	g.passTime(1)
	if len(g.waiting) == 0 {
		return
	}
	r := pick(g.random, g.waiting...)
	for _, w := range r.Wants {
		g.applyPendingTemplate(g.books[w.Semaphore])
	}
	if g.dequeue(r.ID) == nil {
		return
	}
	g.logStep("promote %s", r.ID)
	r.promotedAt = g.now
	g.enqueue(r)
	_, _, err := g.state.Promote(g.now, r.Wants[0].Semaphore, r.ID)
	g.succeeded(err)
}

// rewindCalendar moves the windows of all quotas to the present date, as a refill does after the wall clock has jumped
// back. A quota's balance then depends on the window in which it was last used, which the books do not know.
func (g *generator) rewindCalendar() {
	g.date = int64((g.now + g.wallOffset) / time.Second)
	for _, b := range g.books {
		for _, a := range b.accounts {
			a.openWindow(g.date)
			if a.isQuota() {
				a.markUnknown()
			}
		}
	}
}

// setClock has the wall clock jump forwards or back.
func (g *generator) setClock() {
	jump := pick(g.random, 20*time.Minute, time.Hour, 24*time.Hour, -20*time.Minute, -2*time.Hour)
	g.logStep("the wall clock jumps by %v", jump)
	g.wallOffset += jump
	g.syncWallClock()
}

// syncWallClock passes the model's wall clock to the books and to the state.
func (g *generator) syncWallClock() {
	g.advance(g.now)
	g.state.SetTime(g.now, time.Unix(0, int64(g.now+g.wallOffset)))
}

// recoveryPause pauses all grants or only those with a limit for 3 s, as after a loss of data, and sometimes ends the
// pause early. Or it holds the quotas for one request and one wait, as after a clean reboot.
func (g *generator) recoveryPause() {
	g.logStep("recovery pause")
	switch g.random.IntN(4) {
	case 0:
		g.holdQuotas()
		return
	case 1:
		g.limitsPauseEnd = g.now + 3*time.Second
		g.state.BeginLimitsPause(g.limitsPauseEnd)
	default:
		g.recoveryPauseEnd = g.now + 3*time.Second
		g.state.BeginRecoveryPause(g.recoveryPauseEnd)
	}
	g.wait()
	if g.random.oneIn(2) {
		g.recoveryPauseEnd = g.now
		g.limitsPauseEnd = g.now
		g.state.EndRecoveryPause(g.now)
	}
}

func (g *generator) holdQuotas() {
	g.quotasHeld = true
	g.state.HoldQuotas()
	g.sendAcquire(g.drawRequest())
	g.wait()
	g.quotasHeld = false
	g.state.FreeQuotas(g.now)
}

// loseData empties all budgets, as a leader does after a loss of data.
func (g *generator) loseData() {
	if !g.hasFeature("losses of data") {
		return
	}
	g.logStep("data is lost")
	g.state.EmptyBudgets()
	g.lostData = true
	for _, b := range g.books {
		b.lostData = true
		for _, a := range b.accounts {
			// What a quota has spent of its top-ups becomes a debt.
			a.balance = bounds[float64]{a.balance.least - a.topUps.most, a.balance.most - a.topUps.least}
			// A rate keeps the debt of its last use, even if refills have paid that off: the lost grants may have spent
			// them.
			a.balance = bounds[float64]{min(-a.debtMax(), a.balance.least), min(0, a.balance.most)}
			a.topUps = exactly(0)
		}
	}
}

// failOver has a new leader load the records. Most waiters come back while it gathers them, and the others later.
func (g *generator) failOver() {
	g.passTime(1)
	g.logStep("failover")
	if g.random.oneIn(3) { // the old leader sends a client away first
		g.state.Drain()
		g.goAway()
		g.drainEvents()
	}
	before, _, _ := g.state.Leases(g.now, "", "", 0, 0, 1000)
	g.checkOlderThan(before)
	g.state = nextLeader(g, g.state, g.now, g.records)
	for _, b := range g.books {
		b.failOver()
	}
	for _, l := range g.held {
		l.confirmed = false
		l.inherited = true
	}
	after, _, _ := g.state.Leases(g.now, "", "", 0, 0, 1000)
	g.checkOlderThan(after)
	diff := cmp.Diff(before, after, cmpopts.IgnoreFields(Lease{}, "Report", "FirstID"))
	if diff != "" && !g.hasFeature("long sweeps") {
		g.Fatalf("the next leader has other leases: %s", diff)
	}
	returning := g.waiting
	g.waiting = nil
	g.recoveryPauseEnd = 0
	g.limitsPauseEnd = 0
	g.heldBackUntil = max(g.heldBackUntil, g.now+ReturnMax)
	g.state.Gather(true)
	g.random.Shuffle(len(returning), func(i, j int) { returning[i], returning[j] = returning[j], returning[i] })
	for _, r := range returning {
		if r.staysUntil > 0 || g.drawFeature("late returns", 8) {
			g.away = append(g.away, r)
		} else {
			g.sendAcquire(r)
		}
	}
	g.passTime(time.Duration(g.random.IntN(150)) * time.Millisecond)
	g.state.Gather(false)
	g.drainEvents()
}
