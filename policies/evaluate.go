package policies

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// This file lets the author of a policy try it without affecting any semaphore: with an invented request, or with the
// real requests that the decision log has recorded.

// Evaluate tries a policy with an invented request, which counts neither for its metrics nor for its circuit breaker.
// The error is semaphore.ErrInvalid, ErrUnknown, ErrUnknownVersion or ErrUnavailable.
func (h *Host) Evaluate(ctx context.Context, name string, q Question) (Answer, error) {
	if _, err := h.leaderStore(); err != nil {
		return Answer{}, err
	}
	r, err := h.acquireRunner(ctx, name, q.Version)
	if err != nil {
		return Answer{}, err
	}
	defer r.release()
	return h.evaluateOnce(ctx, r.program, q)
}

// EvaluateModule tries a module without storing it. The error is a *Refusal or semaphore.ErrInvalid.
func (h *Host) EvaluateModule(ctx context.Context, module []byte, q Question) (Answer, error) {
	p, _, err := h.build(ctx, module)
	if err != nil {
		return Answer{}, err
	}
	defer p.close()
	return h.evaluateOnce(ctx, p, q)
}

// evaluateOnce evaluates a question in a new instance.
func (h *Host) evaluateOnce(ctx context.Context, p *program, q Question) (Answer, error) {
	r, err := q.request()
	if err != nil {
		return Answer{}, err
	}
	select {
	case h.evaluateSlots <- struct{}{}:
	case <-ctx.Done():
		return Answer{}, ctx.Err()
	}
	defer func() { <-h.evaluateSlots }()
	i, logs, err := p.instantiateWithRetry(q.Config)
	if err != nil {
		return Answer{Decision: Failed, Fault: err.(*Fault), Logs: logs}, nil
	}
	defer i.close()
	a, _ := i.answer(r, startAndTrialTimeout)
	a.Logs = append(logs, a.Logs...)
	a.Warnings = ReadBuiltinConfig(p.builtin, q.Config, nil).Warnings
	if time.Duration(a.EvaluateNS) > defaultCallTimeout {
		a.Warnings = append(a.Warnings, p.warnIfSlow(engine.Binding{Config: q.Config}, []request{*r})...)
	}
	a.Refused = refusal(r, &a)
	return a, nil
}

// Replay returns what module answers to the request of each recorded decision. It asks in order, with the recorded
// timeout and isolation, as a server would. It stores nothing and works without a leader. The error is a *Refusal for
// an unusable module. At an invalid request, Replay returns the answers so far and semaphore.ErrInvalid.
func (h *Host) Replay(ctx context.Context, module []byte, decisions []Decision) (answers []Answer, _ error) {
	run, err := h.newLocalRunner(ctx, module)
	if err != nil {
		return nil, err
	}
	defer run.release()
	for _, d := range decisions {
		b := engine.Binding{
			Config:    d.Request.Config,
			Timeout:   time.Duration(d.TimeoutMS) * time.Millisecond,
			Isolation: d.Isolation,
		}
		req, err := d.Request.request()
		if err := cmp.Or(err, checkBindingFields(b), ctx.Err()); err != nil {
			return answers, err
		}
		a := run.evaluatePatiently(&b, req)
		a.Refused = refusal(req, &a)
		answers = append(answers, a)
	}
	return answers, nil
}

// Outcome is what the policies of a semaphore decide together about a request.
type Outcome struct {
	// Answer is the result. It has a Fault only if the request fails.
	Answer
	// Steps has the policies that were asked, in order.
	Steps []StepAnswer `json:"steps,omitempty"`
}

// StepAnswer is the part of one policy in an Outcome.
type StepAnswer struct {
	Policy string `json:"policy"`
	Answer
}

// EvaluateSemaphore returns what the policies of s decide about each question, without asking the shadow. s.Definition
// must have its defaults, and modules must have the module of each of its Steps. The name, limit, configurations and
// other settings of s replace those of the questions. It stores nothing and works without a leader.
//
// The error is a *Refusal for an unusable module, or semaphore.ErrInvalid. The outcomes are nil if a binding is
// invalid. At an invalid question, they are those of the questions before it.
//
// A server in memory would not do, because a question must choose the clock and the usage. The server's circuit breaker
// would also let the timeouts of some questions fail the next.
func (h *Host) EvaluateSemaphore(
	ctx context.Context, s engine.Semaphore, modules [][]byte, questions []Question,
) ([]Outcome, error) {
	s.Definition.Shadow = engine.Binding{}
	steps, err := Steps(s.Definition.Policy)
	if err != nil {
		return nil, err
	}
	runners := map[engine.Binding]*runner{}
	for i, step := range steps {
		run, err := h.newLocalRunner(ctx, modules[i])
		if err == nil {
			defer run.release()
			run.program.builtin = builtinNamed(step.Name, run.sum)
			err = cmp.Or(checkBindingFields(step), run.program.checkBinding(step))
		}
		if err != nil {
			return nil, fmt.Errorf("step %d, %s: %w", i+1, step.Name, err)
		}
		runners[step] = run
	}
	outcomes := []Outcome{}
	for _, q := range questions {
		outcome, err := h.outcomeOf(&s, runners, q)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return outcomes, err
		}
		outcomes = append(outcomes, outcome)
	}
	return outcomes, nil
}

// outcomeOf answers one question with the functions that decide for Weigh. As on the leader, the rules check the
// request before and after the policies.
func (h *Host) outcomeOf(s *engine.Semaphore, runners map[engine.Binding]*runner, q Question) (o Outcome, _ error) {
	o.Steps = []StepAnswer{} // Nil would stand for the answer of a single module.
	q.Semaphore = s.Name
	q.Limit = s.Definition.Limit
	q.Available = cmp.Or(q.Available, new(s.Definition.EnabledSlots()))
	q.TTLMaxMS = s.Definition.TTLMax.Milliseconds()
	q.ObserveOnly = s.Definition.ObserveOnly
	acquire := engine.Acquire{
		ID:         "evaluation",
		Wants:      []engine.Want{{Semaphore: s.Name, Permits: cmp.Or(q.Requested, 1)}},
		Holder:     engine.Holder{Name: q.Holder, Principal: q.Client},
		Attributes: q.Attributes,
	}
	req, err := q.request()
	if err := cmp.Or(err, acquire.Validate()); err != nil {
		return Outcome{}, err
	}
	if err := semaphore.Refuses(s, &acquire, int(req.requested)); err != nil {
		o.Answer = Answer{Decision: NoOpinion, Weight: req.requested, Refused: err.Kind + ": " + err.Detail}
		return o, nil
	}
	req.askLocally = func(step *engine.Binding, req *request) Answer {
		a := runners[*step].evaluatePatiently(step, req)
		o.Steps = append(o.Steps, StepAnswer{Policy: step.Name, Answer: a})
		return a
	}
	o.Answer, _, err = h.decideFor(&acquire, s, req)
	o.Fault = nil // With OnFaultAllow, the request goes on after a fault.
	if err != nil {
		o.Answer = o.Steps[len(o.Steps)-1].Answer
	}
	o.Logs = nil // The steps have them.
	o.Refused = shadowed{acquire: acquire, semaphore: *s}.refusal(s.Definition.Policy, req, &o.Answer)
	return o, nil
}

// newLocalRunner checks a module as an upload does, and returns a runner for one call at a time. The caller must
// release it.
func (h *Host) newLocalRunner(ctx context.Context, module []byte) (*runner, error) {
	p, report, err := h.build(ctx, module)
	if err != nil {
		return nil, err
	}
	return newSerialRunner(report.SHA256, p), nil
}

// newSerialRunner returns a runner for one call at a time, which does no work in the background.
func newSerialRunner(sum string, p *program) *runner {
	const concurrentCalls = 1
	noBackgroundWork := func(func()) bool { return false }
	return newRunner(sum, p, concurrentCalls, noBackgroundWork)
}

// evaluatePatiently asks up to three times if the call times out, since the machine may only be busy.
func (r *runner) evaluatePatiently(b *engine.Binding, req *request) (a Answer) {
	for range 3 {
		a = r.evaluate(b, req)
		if !a.timedOut() {
			break
		}
	}
	return a
}

// refusal returns the text for Answer.Refused: why the server itself would refuse req after the answer a, or "".
func refusal(req *request, a *Answer) string {
	switch {
	case req.requested > req.limit && !req.observeOnly: // The server would not even ask the policy.
		return fmt.Sprintf("%s: %d permits are above the limit of %d",
			semaphore.ErrWeight.Kind, req.requested, req.limit)
	case a.Decision == Denied || a.Decision == Failed:
		return ""
	case a.Weight > semaphore.WeightMax:
		return fmt.Sprintf("%s: a request may weigh %d at most", ErrFailed.Kind, semaphore.WeightMax)
	case !validCosts(a.Cost):
		return ErrFailed.Kind + ": a cost must be between 0 and 2^53"
	case a.Weight > req.limit && !req.observeOnly:
		return fmt.Sprintf("%s: the weight %d is above the limit of %d", semaphore.ErrWeight.Kind, a.Weight, req.limit)
	}
	return ""
}

// request validates the question, fills in its defaults, and returns it in the form that a module reads.
func (q *Question) request() (*request, error) {
	limit := cmp.Or(q.Limit, 100)
	available := limit
	if q.Available != nil {
		available = *q.Available
	}
	switch {
	case len(q.Config) > semaphore.ConfigMax:
		return nil, invalid("config", "it has %d bytes; at most %d", len(q.Config), semaphore.ConfigMax)
	case !validCosts(q.Cost):
		return nil, invalid("cost", "must be between 0 and 2^53")
	case q.TTLMaxMS != 0 &&
		(q.TTLMaxMS < semaphore.TTLMin.Milliseconds() || q.TTLMaxMS > semaphore.TTLMaxMax.Milliseconds()):
		return nil, invalid("ttl_max_ms", "must be between %v and %v", semaphore.TTLMin, semaphore.TTLMaxMax)
	case q.Requested < 0 || limit < 1 || available < 0 || q.Waiting < 0:
		return nil, invalid("requested", "requested and limit must be 1 or more, available and waiting 0 or more")
	}
	if err := CheckAttributes(q.Attributes); err != nil {
		return nil, err
	}
	return &request{
		semaphore:   q.Semaphore,
		client:      q.Client,
		holder:      q.Holder,
		requested:   int64(cmp.Or(q.Requested, 1)),
		limit:       int64(limit),
		available:   int64(available),
		waiting:     int64(q.Waiting),
		attributes:  q.Attributes,
		cost:        q.Cost,
		id:          q.RequestID,
		now:         q.Time,
		ttlMax:      cmp.Or(time.Duration(q.TTLMaxMS)*time.Millisecond, time.Hour),
		observeOnly: q.ObserveOnly,
	}, nil
}
