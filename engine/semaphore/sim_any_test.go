package semaphore

import (
	"slices"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// This file adds requests with Any to the model (sim_model_test.go). The model judges such a request as a separate
// waiter at each of its names, so its checks of order, limits, charges and idling apply to each name as they are.

// Half of the runs of TestSimulationOfEveryFeature have such requests. These runs all have them, and pollers too.
func TestSimulationOfEveryFeatureWithAny(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, (simSeeds.Count+1)/2, func(t *testing.T, random dice) {
		g := newGenerator(t, random, map[string]bool{"any": true, "pollers": true})
		g.addOperation(20, (*generator).poll)
		g.addOperation(5, (*generator).editAndCollect)
		g.run()
	})
}

// at returns a copy of r that wants only this one of its names.
func (r *modelRequest) at(name string) *modelRequest {
	one := *r
	one.Wants = slices.DeleteFunc(slices.Clone(r.Wants), func(w Want) bool { return w.Semaphore != name })
	return &one
}

// asSent returns r with all the names that its client lists.
func (r *modelRequest) asSent() *modelRequest {
	if !r.Any {
		return r
	}
	sent := *r
	sent.Wants = r.listed
	return &sent
}

// withDecisions returns after as the leader passes on a request with Any: each name has the policy's decision, and the
// request itself is as it was before.
func withDecisions(before, after Acquire) Acquire {
	decision := Decision{Cost: after.Cost, TTL: after.TTL, Priority: after.Priority, Policy: after.Policy}
	after.Decisions = slices.Repeat([]Decision{decision}, len(after.Wants))
	after.Cost, after.TTL, after.Priority, after.Policy = before.Cost, before.TTL, before.Priority, before.Policy
	return after
}

// queue returns the waiters in order, with one for each name of a request with Any.
func (m *model) queue() (queue []*modelRequest) {
	for _, r := range m.waiting {
		if !r.Any {
			queue = append(queue, r)
			continue
		}
		for _, w := range r.Wants {
			queue = append(queue, r.at(w.Semaphore))
		}
	}
	return queue
}

// mayLeaveOut reports whether the manual allows the name of w to refuse r, now or earlier in its wait.
func (m *model) mayLeaveOut(r *modelRequest, w Want) bool {
	b := m.books[w.Semaphore]
	return r.leftOut[b.name] || !b.declared || m.unservable(r.at(b.name))
}

// followLeftOutNames takes the names from each request with Any at which it no longer waits, and checks that each had a
// reason. No event announces that.
func (m *model) followLeftOutNames() {
	for _, r := range slices.Concat(m.waiting, m.away) {
		if !r.Any {
			continue
		}
		shown, waits := m.state.Waiter(m.now, r.ID)
		remaining := modelRequest{Wants: slices.Concat(shown.Wants, shown.Alternatives)}
		r.Wants = slices.DeleteFunc(slices.Clone(r.Wants), func(w Want) bool {
			if remaining.wants(w.Semaphore) || !waits {
				return false
			}
			if !m.mayLeaveOut(r, w) {
				m.Fatalf("%v no longer waits at %s, which could serve it", r, w.Semaphore)
			}
			r.leftOut[w.Semaphore] = true
			return true
		})
	}
}

// checkChoice checks that a request with Any has got exactly one of its names. From then on, r wants only that name.
func (m *model) checkChoice(r *modelRequest, l *Lease) {
	if !r.Any {
		return
	}
	if len(l.Permits) != 1 || !r.wants(l.Permits[0].Semaphore) {
		m.Fatalf("%v got %+v, want exactly one of its names", r, l.Permits)
	}
	r.Wants = r.at(l.Permits[0].Semaphore).Wants
}
