package policies

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// Weigh asks the policies of a request's semaphores, and returns the request with what they decided: it is the
// engine.Config.Weigh. If there are several policies, the highest priority and cost and the shortest TTL count. Shadows
// are asked in the background and change nothing. The error is an *engine.Error: invalid (attributes), ErrDenied,
// ErrFailed or ErrUnavailable.
func (h *Host) Weigh(a engine.Acquire, semaphores []engine.Semaphore) (engine.Acquire, error) {
	if err := CheckAttributes(a.Attributes); err != nil {
		return a, err
	}
	ttlMax := semaphore.TTLMaxMax
	for i := range semaphores {
		ttlMax = min(ttlMax, cmp.Or(semaphores[i].Definition.TTLMax, ttlMax))
	}
	weighed := a
	weighed.Weighed = true
	weighed.Wants = slices.Clone(a.Wants)
	var priority *int
	var ttl time.Duration
	var cost map[string]int64
	for i := range semaphores {
		s := &semaphores[i]
		q := h.question(&a, s, a.Wants[i].Permits, ttlMax)
		answer := Answer{Decision: NoOpinion, Weight: q.requested}
		var err error
		if b := &s.Definition.Policy; b.Name != "" {
			var sum string
			answer, sum, err = h.decide(b, q)
			if weighed.Policy.Name == "" {
				weighed.Policy = engine.Version{Name: b.Name, SHA256: sum, Generation: h.generation(b.Name, sum)}
			}
		}
		if b := &s.Definition.Shadow; b.Name != "" {
			own := *q
			own.shadowed = &shadowed{a, *s}
			h.askShadow(*b, &own, answer)
		}
		if err != nil {
			return a, err
		}
		weighed.Wants[i].Note = semaphore.PolicyNote{Reason: answer.Reason}
		if answer.Fault != nil {
			weighed.Wants[i].Note.Fault = answer.Fault.Kind
		}
		if answer.Decision == Allowed {
			weighed.Wants[i].Weight = int(answer.Weight)
		}
		if p := answer.Priority; p != nil && (priority == nil || *p > *priority) {
			priority = p
		}
		if d := time.Duration(answer.TTLMS) * time.Millisecond; d > 0 && (ttl == 0 || d < ttl) {
			ttl = d
		}
		cost = highestCosts(cost, answer.Cost)
	}
	weighed.Cost = overrideCosts(a.Cost, cost)
	if priority != nil {
		weighed.Priority = *priority
	}
	if ttl > 0 {
		weighed.TTL = ttl
	}
	return weighed, nil
}

// question describes a request to the policy of one of its semaphores.
func (h *Host) question(a *engine.Acquire, s *engine.Semaphore, permits int, ttlMax time.Duration) *request {
	if a.AllFree {
		permits = max(1, min(s.Status.Available, semaphore.WeightMax))
	}
	return &request{
		semaphore:   s.Name,
		client:      a.Holder.Principal,
		holder:      a.Holder.Name,
		id:          a.ID,
		requested:   int64(permits),
		limit:       int64(s.Definition.Limit),
		available:   int64(s.Status.Available),
		waiting:     int64(s.Status.Waiting),
		attributes:  a.Attributes,
		cost:        a.Cost,
		ttlMax:      ttlMax,
		now:         time.Now(),
		wants:       a.Wants,
		priority:    a.Priority,
		ttl:         cmp.Or(a.TTL, s.Definition.TTL),
		definedBy:   definer{cmp.Or(s.Template, s.Name), s.Template != ""},
		observeOnly: s.Definition.ObserveOnly,
	}
}

// decide asks the policy that a semaphore is bound to. After a fault, the binding says whether there is an answer or an
// error.
func (h *Host) decide(b *engine.Binding, q *request) (a Answer, sum string, err error) {
	a, sum = h.askPolicy(b, q, false)
	h.decisions.add(b, sum, q, &a, nil)
	if h.log.Enabled(context.Background(), slog.LevelDebug) {
		h.log.Debug("a policy answered",
			"policy", b.Name, "semaphore", q.semaphore, "holder", q.holder, "answer", a.String(), "logged", a.Logs)
	}
	switch {
	case a.Decision == Denied:
		detail := fmt.Sprintf("the policy %q denies it", b.Name)
		if a.Reason != "" {
			detail += ": " + a.Reason
		}
		return a, sum, &engine.Error{Kind: ErrDenied.Kind, Semaphore: q.semaphore, Reason: a.Reason, Detail: detail}
	case a.Weight > semaphore.WeightMax: // no Fault, or on_fault could let the heaviest requests in at face value
		return a, sum, &engine.Error{Kind: ErrFailed.Kind, Semaphore: q.semaphore, Detail: fmt.Sprintf(
			"the policy %q gives the request the weight %d, but a request may weigh %d at most",
			b.Name, a.Weight, semaphore.WeightMax)}
	case !validCosts(a.Cost): // no Fault either
		return a, sum, &engine.Error{Kind: ErrFailed.Kind, Semaphore: q.semaphore, Detail: fmt.Sprintf(
			"the policy %q gives the request a cost that is not between 0 and 2^53", b.Name)}
	case a.Fault == nil:
		return a, sum, nil
	}
	// One warning a second is enough, because the decision log has all faults.
	if second := q.now.Unix(); !a.Fault.Temporary() && h.warnedAt.Swap(second) != second {
		h.log.Warn("a policy failed",
			"policy", b.Name, "sha256", sum, "semaphore", q.semaphore, "fault", a.Fault.Error())
	}
	if b.OnFault == OnFaultAllow {
		return Answer{Decision: NoOpinion, Weight: q.requested, Fault: &Fault{Kind: a.Fault.Kind}}, sum, nil
	}
	kind := ErrFailed.Kind
	if b.OnFault == OnFaultUnavailable || a.Fault.Temporary() {
		kind = ErrUnavailable.Kind
	}
	why := a.Fault.Kind // the detail is for the author of the module
	if why == FaultNotLoaded {
		why = a.Fault.Detail
	}
	detail := fmt.Sprintf("the policy %q failed: %s", b.Name, why)
	return a, sum, &engine.Error{Kind: kind, Semaphore: q.semaphore, Detail: detail}
}

// askPolicy asks the policy of a binding. It waits if the policy is being loaded.
func (h *Host) askPolicy(b *engine.Binding, q *request, shadow bool) (a Answer, sum string) {
	r := h.running(b.Name, b.Version)
	if r == nil {
		ctx, cancel := context.WithTimeout(h.ctx, loadWait)
		defer cancel()
		var err error
		if r, err = h.runner(ctx, b.Name, b.Version); err != nil {
			return Answer{Decision: Failed, Fault: &Fault{FaultNotLoaded, err.Error()}}, ""
		}
	}
	defer r.release()
	a = r.answer(b, q, shadow)
	r.meter.count(&a)
	return a, r.sum
}
