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
	a.Refused = refusal(r, &a)
	return a, nil
}

// replayAttempts is how often Replay asks a question that times out, since the machine may only be busy.
const replayAttempts = 3

// Replay returns what module answers to the request of each recorded decision. It asks in order, with the recorded
// timeout and isolation, as a server would. It stores nothing and works without a leader. The error is a *Refusal for
// an unusable module. At an invalid request, Replay returns the answers so far and semaphore.ErrInvalid.
func (h *Host) Replay(ctx context.Context, module []byte, decisions []Decision) (answers []Answer, _ error) {
	p, report, err := h.build(ctx, module)
	if err != nil {
		return nil, err
	}
	const concurrentCalls = 1
	noBackgroundWork := func(func()) bool { return false }
	run := newRunner(report.SHA256, p, concurrentCalls, noBackgroundWork)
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
		var a Answer
		for range replayAttempts {
			a = run.evaluate(&b, req)
			if a.Fault == nil || a.Fault.Kind != FaultTimeout {
				break
			}
		}
		a.Refused = refusal(req, &a)
		answers = append(answers, a)
	}
	return answers, nil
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
