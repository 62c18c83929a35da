package middleware

import (
	"sync/atomic"
	"time"
)

const logEvery = 10 * time.Second

// Outcome is how a request ended. Later releases may add more.
type Outcome string

// Outcomes of requests that reached the handler, and of refusals. In a dry run, refused requests reach it too.
const (
	// Served means that the request had a permit, whatever the status of the response.
	Served Outcome = "served"
	// Aborted means that the request had a permit, but the response did not come or was cut short.
	Aborted Outcome = "aborted"
	// Local means that the request ran under the local limit.
	Local Outcome = "local"
	// Passed means that the request needed no permit.
	Passed Outcome = "passed"

	// NoPermit means that no permit came in time, or that too many requests waited.
	NoPermit Outcome = "no_permit"
	// Denied means that a policy refused the request, or that NameBy gave an unknown semaphore.
	Denied Outcome = "denied"
	// Invalid means that the request is malformed, can never fit, or is a refused WebSocket.
	Invalid Outcome = "invalid"
	// Unavailable means that permitd cannot be used.
	Unavailable Outcome = "unavailable"
	// Left means that the caller left while it waited. Such a request pays nothing.
	Left Outcome = "left"
)

// Report describes a request that has ended.
type Report struct {
	Outcome Outcome
	// Wait is how long the request waited for its permit or its refusal. It is 0 if the request did not ask for a
	// permit.
	Wait time.Duration
	// Cost has, for each budget that Config names, the amount that the request used, or else its estimate.
	Cost map[string]int64
	// MissingUsage lists the budgets of Config.Used for which the response reported no amount, although it succeeded,
	// delivered output, or lost its caller. For a WebSocket it also lists the budgets of model tokens, which cannot be
	// counted there.
	MissingUsage []string
}

// Waiting returns how many requests count against MaxWaiting now.
func (l *Limiter) Waiting() int { return len(l.waiting) }

// Bypassing reports whether requests currently run without a permit because permitd was unavailable. That happens only
// with LocalLimit or DryRun.
func (l *Limiter) Bypassing() bool { return l.outage.Load() != nil }

// Bypassed returns how many requests have met a time in which Bypassing was true. A request counts at that moment, even
// if it then waits under LocalLimit or is refused. Config.Observe learns of a request only when the request ends.
func (l *Limiter) Bypassed() int64 { return l.bypassed.Load() }

// warn logs each message, which must be a constant, at most once in logEvery.
func (l *Limiter) warn(s *requestState, message string, args ...any) {
	if limit, _ := l.logs.LoadOrStore(message, &throttle{}); limit.(*throttle).allow(logEvery) {
		log := l.cfg.Log.With("semaphore", s.semaphore)
		l.logging.Do(func() { log.Warn(message, args...) })
	}
}

// warnOnce logs each message only the first time. No caller may be able to choose the message.
func (l *Limiter) warnOnce(s *requestState, message string, args ...any) {
	if _, logged := l.logs.Load(message); !logged {
		l.warn(s, message, args...)
	}
}

// throttle lets something happen at most once in a period.
type throttle struct{ last atomic.Pointer[time.Time] }

func (t *throttle) allow(period time.Duration) bool {
	last := t.last.Load()
	return (last == nil || time.Since(*last) >= period) && t.last.CompareAndSwap(last, new(time.Now()))
}
