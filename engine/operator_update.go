package engine

import (
	"context"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file has the changes that depend on the current definition. Say two operators each read the limit 5, add 1, and
// put 6. One increment is lost. Even a Condition does not prevent that if both are the same user, because Put then
// treats the second call as a retry of the first. So these methods read and write in one step of the leader's loop.

// putResult is what a Put or a PutTemplate has stored.
type putResult[T any] struct {
	stored  T
	created bool
}

// Update is Put with the definition that modify returns. current is the zero value if the semaphore does not exist.
// modify runs in the leader's loop, so it must be quick, and must not change what current.Definition points to. If
// modify fails, nothing is changed and Update returns that error.
func (e *Engine) Update(
	ctx context.Context, name string, c Condition, by string, modify func(current *Semaphore) (Definition, error),
) (s Semaphore, created bool, err error) {
	type result = putResult[Semaphore]
	r, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (r result, _ error) {
		current, _ := l.state.Semaphore(now, name)
		d, err := modify(&current)
		if err == nil {
			r.stored, r.created, err = l.state.Put(now, time.Now(), name, d, c, by)
		}
		return r, err
	})
	return r.stored, r.created, err
}

// UpdateTemplate is to PutTemplate what Update is to Put.
func (e *Engine) UpdateTemplate(
	ctx context.Context, pattern string, c Condition, by string,
	modify func(current *semaphore.Template) (Definition, error),
) (t semaphore.Template, created bool, err error) {
	type result = putResult[semaphore.Template]
	r, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (r result, _ error) {
		current, _ := l.state.Template(pattern)
		d, err := modify(&current)
		if err == nil {
			r.stored, r.created, err = l.state.PutTemplate(now, time.Now(), pattern, d, c, by)
		}
		return r, err
	})
	return r.stored, r.created, err
}

// Pause pauses a semaphore, or resumes it if paused is false, and returns it as it was before and is afterwards. That
// declares nothing: the semaphore keeps following its template or its callers, as with SetPausedWith.
func (e *Engine) Pause(
	ctx context.Context, name string, paused bool, reason string, c Condition, by string,
) (before, after Semaphore, err error) {
	return e.pause(ctx, name, paused, reason, c, by, false /* skipIfSame */)
}

// EnsurePause is Pause, but changes nothing if the semaphore is in that state already. So a pause keeps its reason.
func (e *Engine) EnsurePause(
	ctx context.Context, name string, paused bool, reason, by string,
) (before, after Semaphore, err error) {
	return e.pause(ctx, name, paused, reason, Condition{}, by, true /* skipIfSame */)
}

func (e *Engine) pause(
	ctx context.Context, name string, paused bool, reason string, c Condition, by string, skipIfSame bool,
) (before, after Semaphore, err error) {
	type change struct{ before, after Semaphore }
	r, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (change, error) {
		before, lookupErr := l.state.Semaphore(now, name)
		if skipIfSame && before.Definition.Paused == paused {
			return change{before, before}, lookupErr
		}
		after, isDone, err := l.state.SetPausedWith(now, time.Now(), name, paused, reason, c, by)
		if isDone || err != nil {
			return change{before, after}, err
		}
		if lookupErr != nil { // The semaphore does not exist, and Put would create it.
			return change{}, lookupErr
		}
		after, _, err = l.state.Put(now, time.Now(), name, before.Definition.WithPause(paused, reason), c, by)
		return change{before, after}, err
	})
	return r.before, r.after, err
}

// Undeclare lets callers set a semaphore's limit and rate again; see semaphore.State.Undeclare. It returns the
// semaphore as it was before and is afterwards. before is also set if the change is refused.
func (e *Engine) Undeclare(
	ctx context.Context, name string, c Condition, by string,
) (before, after Semaphore, err error) {
	type change struct{ before, after Semaphore }
	r, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (change, error) {
		before, _ := l.state.Semaphore(now, name)
		after, err := l.state.Undeclare(now, time.Now(), name, c, by)
		return change{before, after}, err
	})
	return r.before, r.after, err
}
