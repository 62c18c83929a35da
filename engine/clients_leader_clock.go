package engine

import (
	"context"
	"time"
)

// This file has a server's estimate of the leader's clock, and decides when holders may learn it.
//
// A holder knows the end of its lease on the leader's clock, and converts that end again whenever it reads the clock. A
// loss of data can set the clock back. Say a lease ends at 530 s, the nodes forget it at 500 s, and the next leader's
// clock starts at 0. By that clock, the holder would trust its lease for 530 s, although the recovery pause lasts 30 s.
// So a server that learns of a pause first checks its leases, and only then shows the new clock.

// leaderClockBound is an upper bound of the leader's clock. An answer may be read late, so the time in it is not
// enough. Say a command is sent at 100 s on this machine's clock, and its answer shows 5,000 s. Then the leader is at
// most 4,900 s ahead.
type leaderClockBound struct {
	ahead     time.Duration // ahead is how far the leader's clock is ahead of this machine's, at most.
	learnedAt time.Duration // learnedAt is when ahead was set, or 0 if no leader has answered yet.
	// newestSent is when the newest of the answered commands went out.
	newestSent time.Duration
}

// update adjusts the bound to an answer that shows leaderTime on the leader's clock. Its command went out at sent, and
// the answer is read at now, both on this machine's clock. The bound changes if the answer tightens or disproves it.
func (c *leaderClockBound) update(sent, now, leaderTime time.Duration) {
	c.newestSent = max(c.newestSent, sent)
	// The bound is too low if the leader is of another cluster, or if this machine's clock has stood still.
	outdated := leaderTime > c.latest(now)
	if outdated {
		// The command may have waited in the queue for minutes. A bound from its own time would be minutes too high,
		// and clients would think that their leases had ended.
		//
		// Any instant before the leader made this answer gives a valid bound, and newestSent is such an instant. This
		// answer exceeds the bound that covered all earlier answers, so it was made after them, and each of them was
		// made after its command went out.
		sent = c.newestSent
	}
	ahead := leaderTime - sent
	tighter := ahead < c.latest(now)-now
	if c.learnedAt == 0 || tighter || outdated {
		c.ahead, c.learnedAt = ahead, now
	}
}

// latest returns the latest time that the leader's clock may show now, or 0 if no leader has answered yet. It assumes
// that clocks drift apart by a thousandth at most.
func (c *leaderClockBound) latest(now time.Duration) time.Duration {
	if c.learnedAt == 0 {
		return 0
	}
	return now + c.ahead + (now-c.learnedAt)/1000
}

// Clock returns an upper bound of what the leader's clock shows now. It is 0 until a leader has answered.
// To send the clock to a holder, use ShowClock.
func (e *Engine) Clock() time.Duration {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return e.clients.leaderClock.latest(e.clients.now())
}

// ShowClock calls show with Clock, for a holder that compares it with Lease.Clock. show runs like the onEvent of Ask, and
// in order with those events.
//
// ShowClock blocks only at the start of a recovery pause, until each lease that this server renews was reported as
// renewed or has ended. If ctx ends meanwhile, show is not called.
func (e *Engine) ShowClock(ctx context.Context, show func(clock time.Duration)) {
	c := &e.clients
	c.mu.Lock()
	for c.leaseCheck != nil {
		checked := c.leaseCheck
		c.mu.Unlock()
		select {
		case <-checked:
		case <-ctx.Done():
			return
		}
		c.mu.Lock()
	}
	defer c.mu.Unlock()
	// A place in the queue needs no commit, so it can bring the new clock before the leader has announced its pause.
	now := c.now()
	show(max(c.leaderClock.latest(now), c.committedClock.latest(now)))
}

// checkLeases renews all leases now, even those that cannot be extended, to learn which ones the nodes have forgotten.
// The caller holds mu.
func (c *clients) checkLeases() {
	for _, r := range c.renewing {
		if c.unanswered[r.commandSeq] == nil {
			c.renewals.cancel(r)
			r.sendRenewal()
		}
	}
	checked := make(chan struct{})
	c.leaseCheck = checked
	// The leader answers this ping after the renewals. If the ping fails instead, all requests fail with it.
	c.send(command{Ping: true}, func(*answer, error) {
		close(checked)
		if c.leaseCheck == checked { // Otherwise, a later leader's pause has begun another check.
			c.leaseCheck = nil
		}
	})
}
