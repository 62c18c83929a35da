package client

// This file decides how long a client waits for a slow server. deploy/clients/PROTOCOL.md has the rule for all
// languages.
//
// Say the leader of 10,000 clients is killed. For seconds the other servers are slow to welcome, to attach and to
// renew, and so look frozen. If the clients moved on, each would add a handshake, and the leases would expire in the
// queue. But a server may really be frozen, so some time is kept for the next one. A lease with 6 s to spare waits 3 s
// for a late renewal, or 4.5 s for a new server.

import "time"

const (
	// newServerTimeoutMax is the longest time for which a new server counts as busy rather than frozen.
	newServerTimeoutMax = 5 * time.Second
	// waiterServerTimeout leaves a waiter time for another server within the 4 s for which a new leader keeps its
	// place.
	waiterServerTimeout = 2500 * time.Millisecond
	// failoverTime is how slow a change of leader can make a healthy server.
	failoverTime = 3 * time.Second
	// reconnectTime is what a holder needs to get past a frozen server, and to attach its lease at another.
	reconnectTime = 1500 * time.Millisecond
	// renewalSlackMin is how late a renewal may always be, however short the TTL is.
	renewalSlackMin = 300 * time.Millisecond
	// holderDelayFactor stretches the delay that a stopping server asks for. That delay is short enough for waiters to
	// keep their places.
	holderDelayFactor = 3
)

// spareTime returns how long after t the holder must stop its work, unless the lease is renewed.
// The caller holds channel.mu.
func (l *Lease) spareTime(t time.Duration) time.Duration { return l.until - l.stopGrace() - t }

// newServerTimeout returns how long from t on a new server may take to welcome the client, or to answer about l.
// The caller holds channel.mu.
func (l *Lease) newServerTimeout(t time.Duration) time.Duration {
	switch {
	// An exclusive key cannot wait, because another call can take it after 3 s.
	case l.state == stateHeld && !l.request.ExclusiveKey:
		return min(l.spareTime(t)/4*3, newServerTimeoutMax)
	case l.state == stateRequesting && l.place != "":
		return waiterServerTimeout
	}
	return 0
}

// renewalOverdue reports whether a renewal is so late that another server should be tried. One is due at each third of
// the TTL. The caller holds channel.mu.
func (l *Lease) renewalOverdue(now time.Duration) bool {
	expectsRenewals := l.isLease() && !l.renewalsEnded && l.TTLMS > 0
	slack := max(l.ttl()/10, renewalSlackMin)
	due := l.renewedAt + l.ttl()/3
	spare := l.spareTime(due)
	late := now > due+max(slack, min(spare/2, spare-reconnectTime, failoverTime))
	attachTime := max(l.newServerTimeout(l.sentAt), min(2*slack, probeTimeout))
	attaching := l.conn == nil && now <= l.sentAt+attachTime
	return expectsRenewals && late && !attaching
}

// planDial returns the timeout of the next dial. hedge says that the other servers should be dialled too, because a
// lease cannot wait for that timeout, or for a change of leader.
func (ch *channel) planDial(othersUntried bool) (timeout time.Duration, hedge bool) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	now := ch.now()
	ofAll, ofHolders := newServerTimeoutMax, newServerTimeoutMax
	for _, l := range ch.leases {
		ofAll = min(ofAll, l.newServerTimeout(now))
		if l.detached() {
			ofHolders = min(ofHolders, l.newServerTimeout(now))
		}
	}
	timeout = dialTimeout
	if othersUntried {
		timeout = max(probeTimeout, ofAll)
	}
	return timeout, ofHolders < max(timeout, failoverTime)
}

// stopGrace returns how long before the end of the validity the holder stops its work.
func (l *Lease) stopGrace() time.Duration {
	return min(max(0, l.request.StopGrace), l.ttl()/3)
}

// awaitHolderDelay delays the dial after a server's shutdown if the client only holds leases, so that clients whose
// callers wait get through first. A call or a release ends the delay.
func (ch *channel) awaitHolderDelay() {
	for delay := ch.holderDelayLeft(); delay > 0; delay = ch.holderDelayLeft() {
		select {
		case <-ch.ctx.Done():
			return
		case <-ch.wake:
		case <-time.After(delay):
		}
	}
}

// holderDelayLeft returns what is left of that delay. It takes at most half of the time that any lease can spare.
func (ch *channel) holderDelayLeft() time.Duration {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	delay := holderDelayFactor * ch.reconnectAfter
	for _, l := range ch.leases {
		if l.state != stateHeld || l.request.ExclusiveKey {
			return 0
		}
		delay = min(delay, (l.spareTime(ch.drainingAt)-newServerTimeoutMax)/2)
	}
	return ch.drainingAt + delay - ch.now()
}
