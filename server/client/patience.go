package client

// This file keeps clients that reconnect together from overloading the servers.
//
// Say a server with 10,000 clients is killed. The next server needs seconds to welcome them all, and meanwhile looks frozen. If they
// moved on, each would add a handshake, and the leases would expire in the queue. So for 5 s after its connection was closed, a client
// leaves no server for being slow, and the next welcome starts the 5 s again. The server may really be frozen, so a client with
// an exclusive key or a short lease is never patient. A TTL of 10 s is long enough.

import "time"

const (
	// patienceMax is how long a client bears with slow servers after its connection was closed or reset.
	patienceMax = 5 * time.Second
	// ttlReserve is what must be left of a TTL when the patience is over, for its safety margin and for the other servers.
	ttlReserve = 1500 * time.Millisecond
	// holderDelayFactor stretches the delay that a stopping server asks for. That delay is short enough for waiters to keep their places.
	holderDelayFactor = 3
)

// patience returns for how much longer a slow server counts as busy rather than frozen, or 0. The caller holds mu.
func (ch *channel) patience(now time.Duration) time.Duration {
	if now >= ch.patientUntil {
		return 0
	}
	for _, l := range ch.leases {
		if l.request.ExclusiveKey && l.detached() { // Another call can take the key after 3 s.
			return 0
		}
		if l.isLease() && l.isShort() {
			return 0
		}
	}
	return ch.patientUntil - now
}

// isShort reports whether patience could stop the holder's work if a renewal was just due. It goes by the TTL, and not by the time that
// is left, or a whole crowd would lose its patience just when the server is busiest.
func (l *Lease) isShort() bool {
	untilExpiry := l.ttl() * 2 / 3
	return l.TTLMS > 0 && untilExpiry-l.stopGrace() < patienceMax+ttlReserve
}

// stopGrace returns how long before the end of the validity the holder stops its work.
func (l *Lease) stopGrace() time.Duration {
	return min(max(0, l.request.StopGrace), l.ttl()/3)
}

// awaitTurn delays the dial after a server's shutdown if the client only holds leases, so that clients whose callers wait get
// through first. A call or a release ends the delay.
func (ch *channel) awaitTurn() {
	for delay := ch.untilTurn(); delay > 0; delay = ch.untilTurn() {
		select {
		case <-ch.ctx.Done():
			return
		case <-ch.wake:
		case <-time.After(delay):
		}
		ch.mu.Lock()
		ch.patientUntil = ch.now() + patienceMax // The delay uses up no patience.
		ch.mu.Unlock()
	}
}

// untilTurn returns what is left of that delay. It takes at most half of the time that any lease can spare.
func (ch *channel) untilTurn() time.Duration {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	delay := holderDelayFactor * ch.reconnectAfter
	for _, l := range ch.leases {
		if l.state != stateHeld || l.request.ExclusiveKey {
			return 0
		}
		spare := l.until - l.stopGrace() - patienceMax - ch.drainingAt
		delay = min(delay, spare/2)
	}
	return ch.drainingAt + delay - ch.now()
}
