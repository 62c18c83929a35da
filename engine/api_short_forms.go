package engine

import (
	"context"

	"github.com/permitd/permitd/engine/semaphore"
)

// These calls leave out arguments of their full forms, whose comments explain them.

// Attach is AttachCall for a client that neither understands revocations nor numbers its attempts.
//
// Deprecated: Use [Engine.AttachCall].
func (e *Engine) Attach(semaphoreName, secret string, onEvent func(Event)) *Request {
	return e.AttachCall(semaphoreName, secret, false, Call{}, onEvent)
}

// AttachWith is AttachCall for a client that does not number its attempts.
//
// Deprecated: Use [Engine.AttachCall].
func (e *Engine) AttachWith(semaphoreName, secret string, revocable bool, onEvent func(Event)) *Request {
	return e.AttachCall(semaphoreName, secret, revocable, Call{}, onEvent)
}

// ReleaseThen is ReleaseCallThen without a call and a report of usage.
//
// Deprecated: Use [Engine.ReleaseCallThen].
func (e *Engine) ReleaseThen(semaphoreName, secret string, keepPermits int, done func(Released, error)) {
	e.ReleaseCallThen(semaphoreName, secret, "", keepPermits, Usage{}, done)
}

// ReleaseWithThen is ReleaseCallThen without a call.
//
// Deprecated: Use [Engine.ReleaseCallThen].
func (e *Engine) ReleaseWithThen(semaphoreName, secret string, keepPermits int, u Usage, done func(Released, error)) {
	e.ReleaseCallThen(semaphoreName, secret, "", keepPermits, u, done)
}

// Delete is DeleteIf without a Guard.
//
// Deprecated: Use [Engine.DeleteIf].
func (e *Engine) Delete(ctx context.Context, name string, c Condition, breaking bool) error {
	return e.DeleteIf(ctx, name, c, breaking, unguarded)
}

// Break is BreakIf without a Guard.
//
// Deprecated: Use [Engine.BreakIf].
func (e *Engine) Break(ctx context.Context, semaphoreName, id, reason string) (LeaseInfo, error) {
	return e.BreakIf(ctx, semaphoreName, id, reason, unguarded)
}

// Revoke is RevokeIf without a Guard.
//
// Deprecated: Use [Engine.RevokeIf].
func (e *Engine) Revoke(ctx context.Context, semaphoreName, id, reason string) (LeaseInfo, error) {
	return e.RevokeIf(ctx, semaphoreName, id, reason, unguarded)
}

// SetPaused is SetPausedWith without a reason.
//
// Deprecated: Use [Engine.SetPausedWith].
func (e *Engine) SetPaused(
	ctx context.Context, name string, paused bool, c Condition, by string,
) (s Semaphore, ok bool, err error) {
	return e.SetPausedWith(ctx, name, paused, "", c, by)
}

func unguarded(*semaphore.Lease) error { return nil }
