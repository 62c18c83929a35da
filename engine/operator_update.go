package engine

import (
	"context"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file has the changes that depend on the present definition. Say two operators each read the limit 5, and put 6.
// One of the two changes is lost, and a Condition does not prevent that: if both are the same user, Put takes the
// second for a retry of the first. So these calls read and write in one step of the leader's loop.

// Update is Put with the definition that next returns. present is the zero value if the semaphore does not exist. next
// runs in the leader's loop, so it must be quick, and must not change what present.Definition points to. If next fails,
// nothing is changed and Update returns that error.
func (e *Engine) Update(
	ctx context.Context, name string, c Condition, by string, next func(present *Semaphore) (Definition, error),
) (s Semaphore, created bool, err error) {
	type put struct {
		semaphore Semaphore
		created   bool
	}
	p, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (p put, _ error) {
		present, _ := l.state.Semaphore(now, name)
		d, err := next(&present)
		if err == nil {
			p.semaphore, p.created, err = l.state.Put(now, time.Now(), name, d, c, by)
		}
		return p, err
	})
	return p.semaphore, p.created, err
}

// UpdateTemplate is to PutTemplate what Update is to Put.
func (e *Engine) UpdateTemplate(
	ctx context.Context, pattern string, c Condition, by string,
	next func(present *semaphore.Template) (Definition, error),
) (t semaphore.Template, created bool, err error) {
	type put struct {
		template semaphore.Template
		created  bool
	}
	p, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (p put, _ error) {
		present, _ := l.state.Template(pattern)
		d, err := next(&present)
		if err == nil {
			p.template, p.created, err = l.state.PutTemplate(now, time.Now(), pattern, d, c, by)
		}
		return p, err
	})
	return p.template, p.created, err
}

// Pause pauses any semaphore, or resumes it if paused is false, and returns it as it was before and is afterwards. A
// semaphore of a template goes on following it, as with SetPausedWith. Any other is declared, as with Put.
func (e *Engine) Pause(
	ctx context.Context, name string, paused bool, reason string, c Condition, by string,
) (before, after Semaphore, err error) {
	const keepIfDone = false
	return e.pause(ctx, name, paused, reason, c, by, keepIfDone)
}

// EnsurePause is Pause, but leaves a semaphore alone that is paused or resumed already. So a pause keeps its reason.
func (e *Engine) EnsurePause(
	ctx context.Context, name string, paused bool, reason, by string,
) (before, after Semaphore, err error) {
	const keepIfDone = true
	return e.pause(ctx, name, paused, reason, Condition{}, by, keepIfDone)
}

func (e *Engine) pause(
	ctx context.Context, name string, paused bool, reason string, c Condition, by string, keepIfDone bool,
) (before, after Semaphore, err error) {
	type change struct{ before, after Semaphore }
	done, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (change, error) {
		before, unknown := l.state.Semaphore(now, name)
		if keepIfDone && before.Definition.Paused == paused {
			return change{before, before}, unknown
		}
		after, followsTemplate, err := l.state.SetPausedWith(now, time.Now(), name, paused, reason, c, by)
		if followsTemplate || err != nil {
			return change{before, after}, err
		}
		if unknown != nil {
			return change{}, unknown
		}
		after, _, err = l.state.Put(now, time.Now(), name, before.Definition.WithPause(paused, reason), c, by)
		return change{before, after}, err
	})
	return done.before, done.after, err
}

// Undeclare leaves a semaphore to the limit and the rate that its callers name; see semaphore.State.Undeclare. It
// returns the semaphore as it was before, also if it refuses the change, and as it is afterwards.
func (e *Engine) Undeclare(
	ctx context.Context, name string, c Condition, by string,
) (before, after Semaphore, err error) {
	type change struct{ before, after Semaphore }
	done, err := runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (change, error) {
		before, _ := l.state.Semaphore(now, name)
		after, err := l.state.Undeclare(now, time.Now(), name, c, by)
		return change{before, after}, err
	})
	return done.before, done.after, err
}
