package semaphore

import (
	"cmp"
	"slices"
	"time"
)

// This file lets the generator (sim_test.go) stand in for the leader and a policy. In a run with policies, each
// client asks for one permit at the default cost, priority and TTL. The policy replaces those by the values that the
// generator has drawn, which are the only ones that the model (sim_model_test.go) knows. So wherever the state falls
// back on what a call asked for, the model sees a wrong grant.

var (
	modelPolicy = Version{Name: "model", SHA256: "0123"}
	modelNote   = PolicyNote{Reason: "drawn at random"}
)

// hasPolicies reports whether most definitions of this run have a policy. Only runs with pollers can.
func (g *generator) hasPolicies() bool { return g.features["pollers"] && g.hasFeature("policies") }

// drawDecision makes the values of r those that a policy will decide. A short TTL cuts the stay.
func (g *generator) drawDecision(r *modelRequest) {
	r.asked = &Acquire{Stay: r.Stay}
	for _, w := range r.Wants {
		r.asked.Wants = append(r.asked.Wants, Want{Semaphore: w.Semaphore, Permits: 1})
	}
	r.Priority = pick(g.random, -1, 0, 1)
	r.TTL = pick(g.random, 3*time.Second, 10*time.Second, time.Minute)
	r.Stay = min(r.Stay, r.TTL)
}

// beforePolicy returns r as its client sends it.
func (r *modelRequest) beforePolicy() Acquire {
	a := r.Acquire
	if r.omitsPlace {
		a.Arrival = 0
	}
	a.Cost = r.withWholeCost().Cost
	if r.asked != nil {
		a.Wants, a.Cost, a.Priority, a.TTL, a.Stay = r.asked.Wants, nil, 0, 0, r.asked.Stay
	}
	return a
}

// afterPolicy returns r as the leader passes it on when the policy has run.
func (r *modelRequest) afterPolicy() Acquire {
	a := r.beforePolicy()
	a.MarkWeighed(new(a))
	if r.asked != nil {
		a.Policy = modelPolicy
		a.Cost, a.Priority, a.TTL = r.Cost, r.Priority, r.TTL
		a.Wants = nil
		for _, w := range r.Wants {
			a.Wants = append(a.Wants, Want{Semaphore: w.Semaphore, Permits: 1, Weight: w.Permits, Note: modelNote})
		}
	}
	return a
}

// call passes r to the state as the leader does, and reports whether the state had the policy weigh it.
func (g *generator) call(r *modelRequest) (weighed bool) {
	sent := r.asSent()
	before, after := sent.beforePolicy(), sent.afterPolicy()
	r.omitsPlace = false
	meetsPolicy := g.anySemaphore(sent, func(_ Want, b *book) bool { return b.Policy.Name != "" })
	if r.Any {
		meetsPolicy = !g.anySemaphore(sent, func(_ Want, b *book) bool { return b.Policy.Name == "" })
		after = withDecisions(before, after)
	}
	if r.asked != nil && !meetsPolicy {
		before = after // The model knows only one decision for r, so it must hold where no policy is bound too.
	}
	weighed = g.state.Acquire(g.now, before)
	if weighed && g.state.Acquire(g.now, after) {
		g.Fatalf("the state wants the policy to weigh %v twice in one call", r)
	}
	return weighed
}

// checkTerms checks that a lease is what its request asked for, or what the policy has decided.
func (m *model) checkTerms(r *modelRequest, l *Lease) {
	want := r.afterPolicy()
	hasPermits := slices.EqualFunc(want.Wants, l.Permits, func(w Want, p Permits) bool {
		sameNumbers := p.Requested == w.Permits && p.Weight == cmp.Or(w.Weight, w.Permits)
		return p.Semaphore == w.Semaphore && p.Note == w.Note && (sameNumbers || r.AllFree || r.isWeightless)
	})
	switch {
	case !hasPermits:
		m.Fatalf("%v got %+v, want %+v", r, l.Permits, want.Wants)
	case l.Policy != want.Policy:
		m.Fatalf("%v got a lease of the policy %+v, want %+v", r, l.Policy, want.Policy)
	case r.TTL != 0 && l.TTL != r.TTL:
		m.Fatalf("%v got the TTL %v, want %v", r, l.TTL, r.TTL)
	case l.Waited != m.now-r.Arrival:
		m.Fatalf("%v has waited %v by its lease, want %v", r, l.Waited, m.now-r.Arrival)
	}
}
