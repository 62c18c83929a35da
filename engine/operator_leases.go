package engine

import (
	"context"
	"math"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file lets operators end other people's leases, and remove or promote their waiters.

// Guard is asked about each lease that an operator is about to end or promote, in the same step of the leader's loop.
// It must be quick, and must not change the lease. For a request in the queue, it gets a lease without a Fence. If it
// returns an error, nothing changes and the operator gets that error.
type Guard func(*semaphore.Lease) error

// DeleteIf removes a semaphore. If it has holders, DeleteIf fails with semaphore.ErrInUse unless breaking is set, which
// ends their leases if guard allows each.
func (e *Engine) DeleteIf(ctx context.Context, name string, c Condition, breaking bool, guard Guard) error {
	_, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (none struct{}, _ error) {
		if breaking {
			l.state.Expire(now)
			for lease := range l.state.Held(name, math.MaxInt64) { // No fence is too large, so these are all leases.
				if err := guard(lease); err != nil {
					return none, err
				}
			}
		}
		defer l.forgetDeclared("semaphores/" + name)
		return none, l.state.Delete(now, name, c, breaking)
	})
	return err
}

// BreakIf ends somebody's lease if guard allows it, and the holder gets the reason. A repetition within a minute gets
// the same answer.
func (e *Engine) BreakIf(ctx context.Context, semaphoreName, id, reason string, guard Guard) (LeaseInfo, error) {
	return runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (LeaseInfo, error) {
		if lease := l.state.Find(now, semaphoreName, id); lease != nil {
			if err := guard(lease); err != nil {
				return LeaseInfo{}, err
			}
		}
		info, err := l.state.Break(now, semaphoreName, id, reason)
		if err == nil {
			l.recorder.setGrantedAt(&info)
		}
		return info, err
	})
}

// RevokeIf tells the holder of a lease to stop and renews it no more, or removes a request from the queue, if guard
// allows it. See semaphore.State.Revoke.
func (e *Engine) RevokeIf(ctx context.Context, semaphoreName, id, reason string, guard Guard) (LeaseInfo, error) {
	return runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (LeaseInfo, error) {
		if lease := l.state.Find(now, semaphoreName, id); lease != nil {
			if err := guard(lease); err != nil {
				return LeaseInfo{}, err
			}
		}
		info, err := l.state.Revoke(now, semaphoreName, id, reason)
		if err == nil {
			l.recorder.setGrantedAt(&info)
		}
		return info, err
	})
}

// Promote puts a waiter first at all its semaphores, unless guard refuses; see semaphore.State.Promote. It returns the
// request's lease, and whether that was granted at once.
func (e *Engine) Promote(
	ctx context.Context, semaphoreName, id string, guard Guard,
) (lease semaphore.Lease, granted bool, err error) {
	type promoted struct {
		lease   semaphore.Lease
		granted bool
	}
	p, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (p promoted, err error) {
		if lease := l.state.Find(now, semaphoreName, id); lease != nil {
			if err := guard(lease); err != nil {
				return p, err
			}
		}
		p.lease, p.granted, err = l.state.Promote(now, semaphoreName, id)
		return p, err
	})
	return p.lease, p.granted, err
}
