package limiter

// This file has what an admitted request holds.

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/permitd/permitd/server/client"
)

// Admission is a request that may go on. Its methods are safe for concurrent use.
type Admission struct {
	limiter   *Limiter
	semaphore string
	// byHandler is false for an admission of Admit.
	byHandler bool
	// earlier is the admission that the request got before this one from any limiter, or nil.
	earlier *Admission
	ctx     context.Context
	// budgets has the balances for the headers.
	budgets map[string]client.Balance
	// paid is what the request has paid for this admission. With byHandler, it includes what earlier Handlers charged.
	paid map[string]int64
	// rate is the last rate at which the request has asked the server to charge this user.
	rate string
	// permit is nil for a call that has neither a concurrency nor a cost to settle.
	permit *permit
	// correction is by how much a policy or Settle has changed the cost. It is guarded by permit.mu.
	correction int64
	released   atomic.Bool
}

type admissionKey struct{}

// FromContext returns the latest admission of the request with this context, or nil. It is for the handler behind a
// [Limiter.Handler].
func FromContext(ctx context.Context) *Admission {
	a, _ := ctx.Value(admissionKey{}).(*Admission)
	return a
}

// Context returns the request's context. With a concurrency, it also ends when the permit is lost.
func (a *Admission) Context() context.Context { return a.ctx }

// Lease returns the request's lease, as for its Fence. It is nil in an outage, and for a call that has neither a
// concurrency nor a Call.Cost. Do not release it yourself.
func (a *Admission) Lease() *client.Lease {
	if a.permit == nil {
		return nil
	}
	return a.permit.lease
}

// Settle notes the real cost of the request. The release refunds or charges the difference to the estimate, which
// otherwise stands. In an outage, and after a [Limiter.Handler] has released the permit, Settle does nothing.
//
// It fails only if the program is wrong: after Release, if used is negative, and if the call had neither a Call.Cost nor
// a concurrency. The limiter logs each of these errors once, so you need not check them.
func (a *Admission) Settle(used int64) error {
	if err := a.checkSettle(used); err != nil {
		a.limiter.warnOnce("a limiter cannot settle, so the estimate stands: " + err.Error())
		return err
	}
	p := a.permit
	p.mu.Lock()
	defer p.mu.Unlock()
	correction := min(used, costMax) - costIn(a.paid, requests)
	p.owe(requests, correction-a.correction)
	a.correction = correction
	return nil
}

var errNegativeCost = errors.New("a cost must not be negative")

func (a *Admission) checkSettle(used int64) error {
	switch {
	case a.permit == nil:
		return errors.New("only a Call with a Cost can be settled")
	case used < 0:
		return errNegativeCost
	case a.released.Load() && !a.byHandler:
		return errors.New("the admission was released already: call Settle before Release")
	}
	return nil
}

// Release gives the permit back, and does not wait for the server. Further calls do nothing.
func (a *Admission) Release() {
	if !a.released.Swap(true) && a.permit != nil {
		a.permit.leave()
	}
}

// permit is what a request holds of one semaphore. All its admissions for that semaphore share it, and so does a
// connection that it has hijacked.
type permit struct {
	// lease is nil in an outage.
	lease *client.Lease
	// paid is what the server has charged for the lease.
	paid map[string]int64
	// freeLocal ends the count of the request in its own process. It is nil if the request is not counted.
	freeLocal func()

	mu sync.Mutex
	// holders is 0 once the permit is released.
	holders int
	// owed is by how much the release corrects paid. It has the costs of later admissions, and all corrections.
	owed map[string]int64
}

// owe adds to what the release pays. The caller must hold mu.
func (p *permit) owe(cost string, amount int64) {
	if p.lease != nil {
		p.owed[cost] += amount
		p.lease.Settle(map[string]int64{cost: min(max(0, costIn(p.paid, cost)+p.owed[cost]), costMax)})
	}
}

// join adds a holder, who must call leave. It returns false if the permit is released already.
func (p *permit) join() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.holders == 0 {
		return false
	}
	p.holders++
	return true
}

func (p *permit) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holders--
	if p.holders > 0 {
		return
	}
	if p.freeLocal != nil {
		p.freeLocal()
	}
	if p.lease != nil {
		// The end of the response is not sent until the handler returns, so the handler must not wait for the server.
		go func() { _ = p.lease.Release() }() // The request has ended, and the TTL ends a lease at the latest.
	}
}

// lost returns why the lease was lost, or nil.
func (p *permit) lost() error {
	if p.lease == nil {
		return nil
	}
	if cause := context.Cause(p.lease.Context()); errors.Is(cause, client.ErrLost) {
		return cause
	}
	return nil
}

// onLoss calls f in a goroutine of its own if the lease is lost before its release.
func (p *permit) onLoss(f func(cause error)) {
	if p.lease == nil {
		return
	}
	context.AfterFunc(p.lease.Context(), func() {
		if cause := p.lost(); cause != nil {
			f(cause)
		}
	})
}
