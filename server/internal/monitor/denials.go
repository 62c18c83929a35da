package monitor

import (
	"cmp"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
)

// The alert PermitdDeniesEverybody fires if, within denialsWindow, denialsMin requests were denied and none passed. A
// request is denied by a policy, or for being too large. It has passed if it was granted, or only found no room.
const (
	denialsWindow = 10 * time.Minute
	denialsMin    = 3
)

// kindNoPermit is api.KindNoPermit. That package imports this one.
const kindNoPermit = "no_permit"

// Denials finds the semaphores and templates that deny everybody, from the same counters as the alert. The zero value
// is ready. Only one goroutine may call Sample, and the other methods are safe for concurrent use.
type Denials struct {
	// byLabel is replaced by each sample, and never changed.
	byLabel atomic.Pointer[map[string]outcomes]
}

// outcomes has the counters of one semaphore or template at the last sample, and the times at which they rose.
type outcomes struct {
	denied, passed float64
	// deniedAt has the times of the last denials, the newest first.
	deniedAt [denialsMin]time.Time
	passedAt time.Time
}

// Sample reads the counters of m. Call it every SampleEvery.
func (d *Denials) Sample(m *Monitor) {
	now := time.Now()
	next := map[string]outcomes{}
	for label, t := range m.events.snapshot() {
		o := d.outcomesOf(label)
		denied := t.acquires(policies.ErrDenied.Kind, policies.ErrFailed.Kind,
			semaphore.ErrWeight.Kind, semaphore.ErrCost.Kind)
		for range min(denialsMin, int(denied-o.denied)) {
			copy(o.deniedAt[1:], o.deniedAt[:])
			o.deniedAt[0] = now
		}
		passed := t.acquires("granted", kindNoPermit, semaphore.ErrTooManyWaiters.Kind)
		if passed != o.passed {
			o.passedAt = now
		}
		next[label] = outcomes{denied: denied, passed: passed, deniedAt: o.deniedAt, passedAt: o.passedAt}
	}
	d.byLabel.Store(&next)
}

func (t tally) acquires(kinds ...string) (sum float64) {
	for _, kind := range kinds {
		sum += t[series{acquiresTotal, kind}]
	}
	return sum
}

func (d *Denials) outcomesOf(label string) outcomes {
	if all := d.byLabel.Load(); all != nil {
		return (*all)[label]
	}
	return outcomes{}
}

// DeniesEverybody reports whether the alert's condition holds. label is the pattern of a template, or the name of a
// semaphore without a template. The result is false for a semaphore that has no metric label of its own.
func (d *Denials) DeniesEverybody(label string) bool {
	o := d.outcomesOf(label)
	deniedOften := o.denied > 0 && time.Since(o.deniedAt[denialsMin-1]) < denialsWindow
	return deniedOften && time.Since(o.passedAt) >= denialsWindow
}

// Severity is like the function Severity, but returns at least 0.5 for a semaphore that denies everybody. That ranks
// below all other trouble, or the many semaphores of one such template would push other trouble out of view.
func (d *Denials) Severity(s *engine.Semaphore) float64 {
	return max(Severity(s), oneIf(d.DeniesEverybody(cmp.Or(s.Template, s.Name)))/2)
}
