package semaphore

import (
	"cmp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// This file adds requests with a Stay to the generator (generator_test.go) and to the model (model_test.go). The model
// keeps them in its queue between their polls, so its checks of order, limits and idling cover pollers too.

// TestSimulationOfEveryFeatureWithPollers is TestSimulationOfEveryFeature with a Stay in half of the requests. The
// pollers come back at random, so some collect their leases and others let them lapse.
func TestSimulationOfEveryFeatureWithPollers(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, (simSeeds.Count+1)/2, func(t *testing.T, random dice) {
		g := newGenerator(t, random)
		g.hasPollers = true
		g.operations = append(g.operations, slices.Repeat([]func(*generator){(*generator).poll}, 40)...)
		g.operations = append(g.operations, slices.Repeat([]func(*generator){(*generator).endUncollected}, 3)...)
		g.run()
	})
}

// Operations.

// drawStay makes a poller of r.
func (g *generator) drawStay(r *modelRequest) {
	r.Stay = min(pick(g.random, 2*time.Second, 5*time.Second, 20*time.Second), cmp.Or(r.TTL, Never))
	r.Wait = pick(g.random, 0, 0, time.Second, r.Wait)
	r.Key = r.ID
	r.SupersedeHolders = false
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

// newCall prepares r for its next poll, which a library makes with a new Call.
func (g *generator) newCall(r *modelRequest) {
	r.ID = g.newID()
	if r.Call.ID != "" {
		r.Call = Call{ID: "call of " + r.ID, Attempt: 1}
	}
}

func (g *generator) pollWaiter(r *modelRequest) {
	g.beforePoll(r)
	if g.dequeue(r.ID) != nil {
		g.newCall(r)
		g.sendAcquire(r)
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
		g.sendAcquire(r)
	} else {
		g.logStep("%s collects %s", r.ID, l.ID)
		r.staysUntil = 0
		g.state.Acquire(g.now, r.Acquire)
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

// freezes reports whether the permits p must not be collected.
func (b *book) freezes(p Permits) bool {
	limits := b.LimitsOrNone()
	names := slices.Clone(p.SlotNames)
	for n := range p.Slots.All() {
		if len(limits.Slots) == 0 || len(p.SlotNames) == 0 {
			names = append(names, strconv.Itoa(n))
		}
	}
	return b.closed() || slices.ContainsFunc(names, func(name string) bool {
		unlisted := len(limits.Slots) > 0 && !slices.Contains(limits.Slots, name)
		return unlisted || slices.Contains(limits.DisabledSlots, name)
	})
}

// stayOn puts r, whose call is over, back in the queue.
func (m *model) stayOn(r *modelRequest) {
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
	m.stayOn(r)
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
	}
	l.Uncollected = false
	l.Granted = got.Granted
	l.Fence = got.Fence
	m.fence = got.Fence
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
