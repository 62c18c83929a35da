package client

// This file keeps clients that reconnect together from overloading the servers.
//
// Say a server with 10,000 clients is killed. The next server needs seconds to welcome them all, and meanwhile looks frozen. If they
// moved on, each would add a handshake, and the leases would expire in the queue. So for 5 s after its connection was closed, a client
// leaves no server for being slow, and the next welcome starts the 5 s again. Its patience ends sooner when a lease has only
// 1 s left, in case the server really is frozen.

import "time"

const (
	// patienceMax is how long a client bears with slow servers after its connection was closed or reset.
	patienceMax = 5 * time.Second
	// validityReserve is the part of each lease's validity that is kept for the other servers, which are then dialled all at once.
	validityReserve = time.Second
	// holderDelayFactor stretches the delay that a stopping server asks for. That delay is short enough for waiters to keep their places.
	holderDelayFactor = 3
)

// patience returns for how much longer a slow server counts as busy rather than frozen, or 0. The caller holds mu.
func (ch *channel) patience(now time.Duration) time.Duration {
	if now >= ch.patientUntil {
		return 0
	}
	until := ch.patientUntil
	for _, l := range ch.leases {
		if l.request.ExclusiveKey && l.detached() { // Another call can take the key after 3 s.
			return 0
		}
		if l.isLease() {
			until = min(until, l.workEnds()-validityReserve)
		}
	}
	return max(0, until-now)
}

// workEnds returns when the holder stops its work unless the lease is renewed. The caller holds mu.
func (l *Lease) workEnds() time.Duration {
	return l.until - min(max(0, l.request.StopGrace), l.ttl()/3)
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

// untilTurn returns what is left of that delay. It takes at most a third of the time that any lease had left.
func (ch *channel) untilTurn() time.Duration {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	delay := holderDelayFactor * ch.reconnectAfter
	for _, l := range ch.leases {
		if l.state != stateHeld || l.request.ExclusiveKey {
			return 0
		}
		delay = min(delay, (l.workEnds()-ch.drainingAt)/3)
	}
	return ch.drainingAt + delay - ch.now()
}
