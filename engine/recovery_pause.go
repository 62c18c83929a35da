package engine

import (
	"context"
	"time"
)

// Resting returns how much longer the recovery pause lasts, in which the leader grants nothing so that forgotten leases
// can expire. Other servers learn of a change within a second. It is 0 without a leader.
func (e *Engine) Resting() time.Duration {
	if l := leaderOf(e); l != nil {
		return max(0, l.reign.RestsUntil()-l.reign.Clock())
	}
	c := &e.clients
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.link == nil {
		return 0
	}
	return max(0, c.recoveryPauseEnd-c.leaderClock.latest(c.now()))
}

// Resume ends the recovery pause, also for later leaders, and returns how much of it was left. If holders
// of lost leases are still at work, limits may be exceeded. It fails with ErrNotLeader on other servers.
func (e *Engine) Resume(ctx context.Context) (skipped time.Duration, _ error) {
	return runOnLeader(ctx, e, waitForCommit, func(l *leader, now time.Duration) (time.Duration, error) {
		left := max(0, l.reign.RestsUntil()-now)
		l.reign.EndRest()
		l.state.EndRest(now)
		return left, nil
	})
}
