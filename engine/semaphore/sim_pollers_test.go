package semaphore

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// This file adds requests with a Stay to the generator (sim_test.go) and to the model (sim_model_test.go). The model
// keeps them in its queue between their polls, so its checks of order, limits and idling cover pollers too.

// TestSimulationOfEveryFeatureWithPollers is TestSimulationOfEveryFeature with a Stay in half of the requests. The
// pollers come back at random, so some collect their leases and others let them lapse.
func TestSimulationOfEveryFeatureWithPollers(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, (simSeeds.Count+1)/2, func(t *testing.T, random dice) {
		g := newGenerator(t, random, map[string]bool{"pollers": true})
		g.addOperation(40, (*generator).poll)
		g.addOperation(10, (*generator).editAndCollect)
		g.addOperation(3, (*generator).endUncollected)
		g.run()
	})
}

// A collection matters only after a grant between two polls, and goes wrong only after a change that came in between.
// Few operations of a long run get that far, and a run has only half of the features. So each seed also has several
// short runs that do little else.
func TestSimulationOfCollections(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		for run := range 12 {
			g := newGenerator(t, random, map[string]bool{
				"pollers": true, "policies": run%4 > 0, "tenants": run%3 == 0, "slots": run%2 == 0,
				"long sweeps": false, "paused": false, "quotas": false, "slow rates": false,
			})
			g.runCollections()
		}
	})
}

func (g *generator) runCollections() {
	defer g.printLogIfFailed()
	g.operations = nil
	g.addOperation(6, (*generator).leaveUncollected)
	g.addOperation(8, (*generator).editAndCollect)
	g.addOperation(4, (*generator).poll)
	g.addOperation(4, (*generator).release)
	for _, do := range []func(*generator){
		(*generator).acquire, (*generator).wait, (*generator).edit, (*generator).endUncollected, (*generator).failOver,
	} {
		g.addOperation(1, do)
	}
	for range 60 {
		pick(g.random, g.operations...)(g)
		g.drainEvents()
	}
}

// Operations.

// drawStay makes a poller of r.
func (g *generator) drawStay(r *modelRequest) {
	r.Stay = min(pick(g.random, 2*time.Second, 5*time.Second, 20*time.Second), cmp.Or(r.TTL, Never))
	r.Wait = pick(g.random, 0, 0, time.Second, r.Wait)
	r.Key = r.ID
	r.SupersedeHolders = false
}

// leaveUncollected has a new poller refused in a short recovery pause, and then releases the leases that are in its
// way.
func (g *generator) leaveUncollected() {
	least := pick(g.random, 1, 2, 2) // Requests for several semaphores are granted less often.
	r := g.drawRequest()
	for r.Stay == 0 || len(r.Wants) < least {
		r = g.drawRequest()
	}
	r.Wait = 0
	g.recoveryPauseEnd = g.now + time.Millisecond
	g.state.BeginRecoveryPause(g.recoveryPauseEnd)
	g.sendAcquire(r)
	g.passTime(time.Millisecond)
	for slices.Contains(g.waiting, r) && len(g.leases(false /* uncollected */)) > 0 {
		g.releaseOldest()
	}
}

// collectionEdits change the definition of a semaphore at which p is uncollected. Most of them freeze p.
var collectionEdits = []func(g *generator, d *Definition, p Permits){
	func(_ *generator, d *Definition, _ Permits) { d.Paused = true },
	func(g *generator, d *Definition, p Permits) {
		d.Limits.DisabledSlots = []string{pick(g.random, g.books[p.Semaphore].slotNames(p)...)}
	},
	func(g *generator, d *Definition, _ Permits) {
		d.Limits.Slots, d.Limits.DisabledSlots = nil, nil
		g.drawSlots(d, false /* disableAll */)
	},
	func(_ *generator, d *Definition, _ Permits) { d.Limit = 1 },
}

// editAndCollect edits any semaphore of an uncollected lease, and has its poller ask again. It then takes the edit
// back, so that a request which has queued again is granted again.
func (g *generator) editAndCollect() {
	uncollected := g.leases(true /* uncollected */)
	if len(uncollected) == 0 {
		return
	}
	l := pick(g.random, uncollected...)
	if other := pick(g.random, uncollected...); len(other.Permits) > len(l.Permits) {
		l = other
	}
	p := pick(g.random, l.Permits...)
	name, before, put := p.Semaphore, g.books[p.Semaphore].Definition, g.put
	switch pattern := g.templateOf(name); {
	case g.books[name].declared:
	case pattern == "":
		return
	case g.random.oneIn(2):
		name, before, put = pattern, g.templates[pattern], g.setTemplate
	default: // The edit declares this one name of the template.
		before.ExpiresIn = 0 // The books do not know when a declared semaphore expires.
	}
	edited := before
	edited.Limits = new(*before.Limits)
	pick(g.random, collectionEdits...)(g, &edited, p)
	if edited.Validate() != nil {
		return
	}
	put(name, edited)
	if g.random.oneIn(8) {
		g.failOver()
	}
	g.collect(l)
	for _, p := range l.Permits {
		g.inspectBook(g.books[p.Semaphore])
	}
	put(name, before)
}

// betweenPolls returns the requests that wait without a caller.
func (g *generator) betweenPolls() []*modelRequest {
	return slices.DeleteFunc(slices.Clone(g.waiting), func(r *modelRequest) bool { return r.staysUntil == 0 })
}

// poll has a random poller ask again.
func (g *generator) poll() {
	uncollected, waiters := g.leases(true /* uncollected */), g.betweenPolls()
	if len(uncollected) > 0 && g.random.oneIn(2) {
		g.collect(pick(g.random, uncollected...))
	} else if len(waiters) > 0 {
		g.pollWaiter(pick(g.random, waiters...))
	}
}

// pollAll has each poller ask again, so that none leaves the queue unless it is served.
func (g *generator) pollAll() {
	for _, r := range g.betweenPolls() {
		g.pollWaiter(r)
	}
	for _, l := range g.leases(true /* uncollected */) {
		g.collect(l)
	}
}

// beforePoll lets the model judge what is due at the semaphores of r, before r asks again.
func (g *generator) beforePoll(r *modelRequest) {
	for _, w := range r.Wants {
		g.applyPendingTemplate(g.books[w.Semaphore])
	}
	g.passTime(1)
}

// newCall prepares r for its next poll, which may come from another machine. A library makes it with a new Call.
func (g *generator) newCall(r *modelRequest) {
	r.ID = g.newID()
	r.Holder.Name = "caller " + r.ID
	r.Keep = g.random.oneIn(2)
	r.omitsPlace = g.random.oneIn(2)
	if r.Call.ID != "" {
		r.Call = Call{ID: "call of " + r.ID, Attempt: 1}
	}
}

func (g *generator) pollWaiter(r *modelRequest) {
	g.beforePoll(r)
	if g.dequeue(r.ID) != nil {
		g.newCall(r)
		g.sendPoll(r, false /* mayWeigh */)
	}
}

// sendPoll sends a poll of a request that waits or queues again, and checks how r waits afterwards.
func (g *generator) sendPoll(r *modelRequest, mayWeigh bool) {
	if weighed := g.sendAcquire(r); weighed && !mayWeigh {
		g.Fatalf("the policy has weighed %v again, want its first decision to hold under one leader", r)
	}
	if slices.Contains(g.waiting, r) {
		g.checkWaiter(r)
	}
}

// collect has the poller of an uncollected lease ask again. The poller must get that lease, unless it is frozen.
func (g *generator) collect(l *modelLease) {
	r := l.request
	g.beforePoll(r)
	if g.held[l.ID] == nil {
		return
	}
	if g.withholds(l) {
		g.repeatWithheld(l)
		return
	}
	g.newCall(r)
	l.frozen = slices.ContainsFunc(l.Permits, func(p Permits) bool { return g.books[p.Semaphore].freezes(p) })
	if l.frozen {
		r.promotedAt = 0 // A promotion is good for one grant.
		g.sendPoll(r, l.inherited || r.Any /* mayWeigh */)
	} else {
		g.logStep("%s collects %s", r.ID, l.ID)
		r.staysUntil = 0
		g.call(r)
		g.drainEvents()
	}
	if g.held[l.ID] != nil && l.Uncollected {
		g.Fatalf("%s is still uncollected after the call %v", l.ID, r)
	}
}

// endUncollected has an operator revoke an uncollected lease, or its poller withdraw. The lease must end at once.
func (g *generator) endUncollected() {
	uncollected := g.leases(true /* uncollected */)
	if len(uncollected) == 0 {
		return
	}
	l := pick(g.random, uncollected...)
	if g.random.oneIn(2) {
		g.sendCancel(l.request)
	} else {
		g.logStep("revoke %s", l.ID)
		_, err := g.state.Revoke(g.now, "", l.ID, "")
		g.succeeded(err)
	}
	g.drainEvents()
	if g.held[l.ID] != nil {
		g.Fatalf("%s is still held, although nobody has received it", l.ID)
	}
}

// The model.

// slotNames returns the names by which an operator can disable the slots of p.
func (b *book) slotNames(p Permits) []string {
	names := slices.Clone(p.SlotNames)
	for n := range p.Slots.All() {
		if len(b.LimitsOrNone().Slots) == 0 || len(p.SlotNames) == 0 {
			names = append(names, strconv.Itoa(n))
		}
	}
	return names
}

// freezes reports whether the permits p must not be collected.
func (b *book) freezes(p Permits) bool {
	limits := b.LimitsOrNone()
	return b.closed() || slices.ContainsFunc(b.slotNames(p), func(name string) bool {
		unlisted := len(limits.Slots) > 0 && !slices.Contains(limits.Slots, name)
		return unlisted || slices.Contains(limits.DisabledSlots, name)
	})
}

// waitForNextPoll puts r, whose call is over, back in the queue.
func (m *model) waitForNextPoll(r *modelRequest) {
	r.staysUntil = cmp.Or(r.staysUntil, m.now+r.Stay)
	m.enqueue(r)
}

// dropGonePollers takes the pollers out of the queue whose stay is over, or that the state has superseded.
// Neither causes an event, since nobody listens.
func (m *model) dropGonePollers() {
	m.leaving = slices.DeleteFunc(m.leaving, func(r *modelRequest) bool { return r.staysUntil < m.now })
	for _, r := range slices.Clone(m.waiting) {
		superseded := r.staysUntil > 0 && r.Supersede != "" && m.state.Find(m.now, "", r.ID) == nil
		if superseded || (r.staysUntil > 0 && r.staysUntil <= m.now) {
			m.leaving = append(m.leaving, m.dequeue(r.ID))
		}
	}
}

func (m *model) checkPollRefusal(r *modelRequest, got *Refusal) {
	m.logStep("  %s stays", r.ID)
	if got.Stay != r.Stay || got.RetryAfter > r.Stay/2 || got.Arrival != r.Arrival {
		m.Fatalf("%v got %+v, want its stay and its arrival, and at most half the stay as RetryAfter", r, got)
	}
	m.waitForNextPoll(r)
}

// checkWaiter compares what an operator sees of the poller r with the model.
func (m *model) checkWaiter(r *modelRequest) {
	got, _ := m.state.Waiter(m.now, r.ID)
	if r.Any && len(got.Wants) == 1 {
		r = r.at(got.Wants[0].Semaphore)
	}
	hasWeights := slices.EqualFunc(got.Wants, r.Wants, func(got, want Want) bool { return got.Weight == want.Permits })
	if !hasWeights || got.Priority != r.Priority || !maps.Equal(got.Cost, r.Cost) {
		m.Fatalf("%v waits as %+v, want its weights, its cost and the priority %d", r, got, r.Priority)
	}
	if got.Waited != m.now-r.Arrival || got.StaysFor != r.Stay || got.Holder != r.Holder {
		m.Fatalf("%v waits as %+v, want its first arrival, its whole stay and the holder %+v", r, got, r.Holder)
	}
}

func (m *model) checkUncollectedGrant(e Event) {
	l := e.Granted
	m.logStep("  %s is granted, uncollected", l.ID)
	r := m.dequeue(l.ID)
	if i := slices.IndexFunc(m.leaving, func(r *modelRequest) bool { return r.ID == l.ID }); i >= 0 {
		r = m.leaving[i]
	}
	m.checkGrant(r, *l)
	if e.ID != "" || l.End != r.staysUntil {
		m.Fatalf("the call %q got %+v, want no call to get it, and an end at %v", e.ID, l, r.staysUntil)
	}
}

func (m *model) checkCollection(caller string, got *Lease) {
	l := m.held[got.ID]
	switch {
	case !l.Uncollected || l.request.ID != caller || l.frozen || m.withholds(l):
		m.Fatalf("%s collects %+v, which is collected already, frozen or withheld, or is not its own", caller, l)
	case got.Fence <= m.fence:
		m.Fatalf("the collection of %s got the fence %d, want more than %d", l.ID, got.Fence, m.fence)
	case got.Granted != m.now || got.End != leaseEnd(m.now, l.TTL) || got.Final:
		m.Fatalf("%s collects %+v at %v, want a whole lease from now", caller, got, m.now)
	case got.Uncollected || got.Holder != l.request.Holder || got.Kept != l.request.Keep:
		m.Fatalf("%s collects %+v, want it to belong to the call %+v", caller, got, l.request.Acquire)
	case !slices.EqualFunc(got.Permits, l.Permits, haveSameSlotsAndCost):
		m.Fatalf("%s collects %+v, want the slots and the cost of the grant: %+v", caller, got.Permits, l.Permits)
	}
	m.checkTerms(l.request, got)
	l.Uncollected = false
	l.Granted = got.Granted
	l.Fence = got.Fence
	m.fence = got.Fence
}

func haveSameSlotsAndCost(a, b Permits) bool {
	return slices.Equal(a.Slots, b.Slots) && slices.Equal(a.SlotNames, b.SlotNames) && maps.Equal(a.Cost, b.Cost)
}

// checkUncollectedEnd checks that an uncollected lease had a reason to expire, and refunds it in the books.
func (m *model) checkUncollectedEnd(l *modelLease, got *Ended) {
	mayEndEarly := l.frozen || l.request.Supersede != ""
	if got.Why == EndExpired && m.now != l.End && !mayEndEarly {
		m.Fatalf("%s has lapsed at %v, want it to last until %v", l.ID, m.now, l.End)
	}
	for _, p := range l.Permits {
		m.books[p.Semaphore].correctCost(l, p.Cost, nil /* used */, true /* sure */)
	}
}

func (m *model) checkPollerCounts(b *book, got Status) {
	var pollers, uncollected int
	for _, r := range m.waiting {
		if r.Stay > 0 && r.wants(b.name) {
			pollers++
		}
	}
	for _, l := range m.held {
		if l.Uncollected && l.isOf(b.name) {
			uncollected++
		}
	}
	if got.Pollers != pollers || got.Uncollected != uncollected {
		m.Fatalf("%s shows %+v, want %d pollers and %d uncollected leases", b.name, got, pollers, uncollected)
	}
}
