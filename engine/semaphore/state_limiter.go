package semaphore

import (
	"maps"
	"slices"
)

// This file has what the limiters for web routes need, so that none of their libraries keeps accounts.
//
// Each admission of a web request is a request of its own, and pays at its grant. Say a web request holds anna's only
// permit, and meets the limiter again with the cost 800. It must not wait for its own permit. So it names the first
// lease in Within, and gets a lease of weight 0, whose release corrects only those 800.
//
// If the cost were added to the first lease, each library would have to keep accounts, and the cost would be paid only
// at the release. Four requests could then each count on the same 800 tokens. The second lease never waits, because a
// queue entry that passes everybody would need an order of its own. The prices are that operators see one more lease,
// and that a policy prices each admission.
//
// Invariant: a request of weight 0 takes no slot, and is in no queue. Budgets, pauses and backoffs apply to it as to
// any other. It passes the waiters only while a lease with permits is held, and so delays them no longer than that
// holder.

// Limiter marks the request of a limiter. Such a request has one semaphore.
type Limiter struct {
	// Within is the ID of a lease that the same web request holds. It is ignored unless that lease still has permits of
	// the semaphore, and belongs to the same user.
	Within string `json:"within,omitempty"`
	// Paid is what the web request has paid already, by the name of the cost. Only the rest is charged.
	Paid map[string]int64 `json:"paid,omitempty"`
	// NewPlan makes a Refill first replace the rates with those that it names.
	NewPlan bool `json:"new_plan,omitempty"`
	// ImpliesTokens says that the server has added the cost tokens. It is then no mistake if no budget counts them. The
	// server adds them before the policy runs, which should see the cost that will be charged. If the engine added them
	// afterwards, they would copy the policy's price for requests, and the caller's settle would miss them. A repeated
	// grant runs no policy, so the answer's tokens_follow is computed from what the lease has paid.
	ImpliesTokens bool `json:"implies_tokens,omitempty"`
}

// validateLimiter keeps Within and Paid from guests, because they pass the queue and lower a policy's price.
func (a *Acquire) validateLimiter() error {
	switch l := a.Limiter; {
	case l == nil:
		return nil
	case len(a.Wants) > 1 || a.Any || a.AllFree || a.Supersede != "" || a.Stay > 0:
		return invalid("limiter", "is for one semaphore, and cannot be combined with any, all_free, supersede or stay")
	case !a.Holder.Trusted && (l.Within != "" || len(l.Paid) > 0):
		return invalid("limiter", "cannot admit a request twice with a guest's token; see /docs/security#what-a-guest-sees")
	}
	return validCosts("limiter.paid", a.Limiter.Paid)
}

// costAt returns the cost of a, without implied tokens that no budget of sem counts. As a method, it would slow down
// builds: see engine.leaderOf.
func costAt(a *Acquire, sem *semaphore) map[string]int64 {
	if a.Limiter == nil || !a.Limiter.ImpliesTokens || slices.Contains(sem.costs(), tokensCost) {
		return a.Cost
	}
	cost := maps.Clone(a.Cost)
	delete(cost, tokensCost)
	return cost
}

// applyLimiter gives the new request r the cost and the weight that a.Limiter asks for. outer is the request
// that a.Limiter.Within names, or nil.
func (r *request) applyLimiter(a *Acquire, outer *request) {
	sem := r.semaphores[0]
	r.waiter.byLimiter = true
	r.waiter.cost = unpaid(costAt(a, sem), a.Limiter.Paid)
	hasPermits := outer != nil && outer.state == stateHeld && outer.semaphores[0] == sem && !outer.isWeightless()
	if hasPermits && outer.lease.Holder.qualifiedUser() == a.Holder.qualifiedUser() {
		r.lease.Permits[0].Weight = 0
	}
}

// unpaid returns by how much each cost exceeds what was paid. It does not change its arguments.
func unpaid(cost, paid map[string]int64) map[string]int64 {
	if len(paid) == 0 {
		return cost
	}
	rest := map[string]int64{}
	maps.Copy(rest, cost)
	for name, amount := range paid {
		whole, isNamed := cost[name]
		if !isNamed {
			whole = 1
		}
		rest[name] = max(0, whole-amount)
	}
	return rest
}

// isWeightless reports whether r is within another lease.
func (r *request) isWeightless() bool { return r.lease.Permits[0].Weight == 0 }

// limiterWarning returns the text for a limiter whose concurrency is not enforced, or else "".
func (r *request) limiterWarning() string {
	sem := r.semaphores[0]
	if !r.waiter.byLimiter || r.waiter.limit == 0 || sem.limitFor(r) <= r.waiter.limit || sem.def.ObserveOnly {
		return ""
	}
	return "a template, a declaration or another token gives " + sem.label() + " a higher limit than its concurrency"
}

// refillForLimiter is refillRates for a limiter. It never fails, so that no change of a rate makes logins fail.
func (s *State) refillForLimiter(sem *semaphore, a *Acquire) *semaphore {
	if a.Limiter.NewPlan && sem.wasAdded() {
		if plan, _ := s.planNamed(sem, a); plan != sem {
			s.applyNamed(sem, plan)
		}
	}
	if filled, err := s.refillRates(sem, a); err == nil {
		return filled
	}
	return sem // noteUnfilled reports the rate that stays spent.
}
