package policies

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine"
)

// Limits of a runner.
const (
	timeoutUsual = 50 * time.Millisecond
	// slotWaitMax is long enough to sit out a burst of crashes or timeouts.
	slotWaitMax = 2 * time.Second
	// idleMax limits the number of idle instances, and idleBytesMax their memory.
	idleMax      = 64
	idleBytesMax = 64 << 20
)

// runner runs one version of a policy, in up to as many instances as there are slots. Users hold references: the host
// has one while the version is in use, and each call has one. When the last is released, the runner is closed.
type runner struct {
	// sum is the SHA-256 of the module.
	sum     string
	program *program
	// meter is the policy's meter, once the runner is installed.
	meter *meter
	// background is Host.background.
	background func(func()) bool
	suspects   suspects
	refs       atomic.Int64

	// slots has an element for each call under way.
	slots chan struct{}
	// slotWait is slotWaitMax, except in tests.
	slotWait time.Duration

	// mu guards the fields that follow.
	mu sync.Mutex
	// idle has the most recently used instance last.
	idle      []*instance
	idleBytes int
	// busy counts the instances that are in a call, for each configuration.
	busy   map[string]int
	closed bool
}

// newRunner returns a runner with one reference.
func newRunner(sum string, p *program, slots int, background func(func()) bool) *runner {
	r := &runner{
		sum:        sum,
		program:    p,
		meter:      newMeter(),
		background: background,
		slots:      make(chan struct{}, slots),
		slotWait:   slotWaitMax,
		busy:       map[string]int{},
	}
	r.refs.Store(1)
	return r
}

func (r *runner) release() {
	if r.refs.Add(-1) > 0 {
		return
	}
	r.mu.Lock()
	r.closed = true
	for _, i := range r.idle {
		i.close()
	}
	r.idle = nil
	r.mu.Unlock()
	r.program.close()
}

// answer evaluates a request for a binding. A fault is an Answer, too.
func (r *runner) answer(b *engine.Binding, q *request, shadow bool) Answer {
	who := caller{q.semaphore, q.client, shadow}
	own := r.suspects.find(who)
	if own != nil {
		if own.refuses(time.Now()) {
			return failed(FaultBreakerOpen)
		}
		if !r.enter(own.slots) {
			return failed(FaultOverloaded)
		}
		defer leave(own.slots)
	}
	if !r.enter(r.slots) {
		return failed(FaultOverloaded)
	}
	defer leave(r.slots)
	allowed, probe := true, false
	own = r.suspects.find(who) // The breaker may have opened while this call waited.
	if own != nil {
		allowed, probe = own.allow(time.Now())
	}
	if !allowed {
		return failed(FaultBreakerOpen)
	}
	a := r.evaluate(b, q)
	if a.Fault != nil {
		own = r.suspects.blame(who, max(1, cap(r.slots)/2))
	}
	if a.Fault != nil && a.Fault.Kind != FaultTimeout {
		own.crashed(time.Now())
	} else if own != nil {
		own.ended(time.Now(), a.Fault != nil, probe)
	}
	return a
}

// enter takes one of the slots. The time that it waits does not count as the policy's.
func (r *runner) enter(slots chan struct{}) bool {
	select {
	case slots <- struct{}{}:
		return true
	default:
	}
	timer := time.NewTimer(r.slotWait)
	defer timer.Stop()
	select {
	case slots <- struct{}{}:
		return true
	case <-timer.C:
		return false
	}
}

func leave(slots chan struct{}) { <-slots }

// evaluate asks an instance. It asks again in a new instance if earlier calls may have spoiled the answer: the deadline
// of the previous one has just closed the instance, or they have leaked its memory.
func (r *runner) evaluate(b *engine.Binding, q *request) Answer {
	fresh := b.Isolation == IsolationFresh
	for retried := false; ; retried = true {
		i, logs, err := r.take(b.Config, fresh || retried)
		if err != nil {
			fault, _ := errors.AsType[*Fault](err)
			return Answer{Decision: Failed, Fault: fault, Logs: logs}
		}
		suspect := i.mayHaveLeaked()
		a, late := i.answer(q, cmp.Or(b.Timeout, timeoutUsual))
		spoiled := late || (suspect && (a.Fault != nil || i.call.effects.outOfMemory))
		r.giveBack(i, a.Fault == nil && !fresh)
		if fresh {
			r.prepareNext(b.Config)
		}
		if !spoiled || retried {
			return a
		}
	}
}

// take returns an idle instance for a configuration, or a new one; with fresh, one that was never used. Call giveBack
// afterwards. With an error it returns what the module logged.
func (r *runner) take(config string, fresh bool) (*instance, []LogLine, error) {
	if i := r.takeIdle(config, fresh); i != nil {
		return i, nil, nil
	}
	i, logs, err := r.program.instantiate(config)
	if err != nil {
		return nil, logs, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.busy[config]++
	return i, nil, nil
}

func (r *runner) takeIdle(config string, fresh bool) *instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	for at, i := range slices.Backward(r.idle) {
		if i.config != config || (fresh && i.uses > 0) {
			continue
		}
		r.remove(at)
		if i.spent(time.Now()) {
			i.close()
			continue
		}
		r.busy[config]++
		return i
	}
	return nil
}

// giveBack ends the use of an instance. Only a healthy one is kept.
func (r *runner) giveBack(i *instance, healthy bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.busy[i.config]--
	if r.busy[i.config] == 0 {
		delete(r.busy, i.config)
	}
	if !healthy {
		i.close()
		return
	}
	r.add(i)
}

// prepare makes an idle instance.
func (r *runner) prepare(config string) error {
	i, _, err := r.program.instantiatePatiently(config)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.add(i)
	return nil
}

// prepareNext makes an instance for the next call that needs a fresh one. If that fails, the call tries again and
// reports why.
func (r *runner) prepareNext(config string) {
	r.refs.Add(1)
	if !r.background(func() {
		defer r.release()
		_ = r.prepare(config)
	}) {
		r.release()
	}
}

// add keeps an instance for later calls, and closes instances that are too old or too many. mu is held.
func (r *runner) add(i *instance) {
	now := time.Now()
	if r.closed || i.spent(now) {
		i.close()
		return
	}
	r.idle = append(r.idle, i)
	r.idleBytes += int(i.module.Memory().Size())
	for len(r.idle) > idleMax || r.idleBytes > idleBytesMax || r.idle[0].spent(now) {
		oldest := r.idle[0]
		r.remove(0)
		oldest.close()
	}
}

// remove removes an idle instance from the list. mu is held.
func (r *runner) remove(at int) {
	r.idleBytes -= int(r.idle[at].module.Memory().Size())
	r.idle = slices.Delete(r.idle, at, at+1)
}

// warm makes as many idle instances as another runner has, so that requests are not slower after the runner is
// replaced.
func (r *runner) warm(like *runner) {
	like.mu.Lock()
	counts := map[string]int{}
	maps.Copy(counts, like.busy)
	for _, i := range like.idle {
		counts[i.config]++
	}
	like.mu.Unlock()
	for config, n := range counts {
		for range min(n, cap(r.slots)) {
			if r.prepare(config) != nil {
				break // perhaps the binding with this configuration has just changed
			}
		}
	}
}

func failed(kind string) Answer { return Answer{Decision: Failed, Fault: &Fault{Kind: kind}} }
