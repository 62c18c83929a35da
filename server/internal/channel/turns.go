package channel

import (
	"time"

	"github.com/permitd/permitd/server/internal/api"
)

// This file makes a flood wait in its own connections, and not in the leader's inbox.
//
// While the leader is behind, connections take turns. Say 32 of them flood a server. Each reader serves 16 requests,
// and then pauses until the leader has nearly caught up. So about 500 requests join the 2,000 that Engine.Backlog
// allows, and a renewal waits only for those. The pause comes after a request, and ends before that request is
// answered. So a client that waits for each answer is never paused for longer than it waits anyway.
//
// Acquires, consumes, renewals and cancels count as requests. Attaches and releases do not, because a client that
// reconnects or exits must get thousands of them through in time.

const (
	// requestsPerTurn is how many requests a connection may make in a row while the leader is behind.
	requestsPerTurn = 16
	// aliveWhilePaused is how often a paused connection gets "alive". Its pings are not read meanwhile, and client
	// libraries leave a server that is silent for 1 s after a ping.
	aliveWhilePaused = 300 * time.Millisecond
)

// awaitTurn pauses the reader if the connection has used up its turn and the leader is behind. A connection that is
// closing is not paused, so that its reader soon gets to the disconnect.
func (c *channel) awaitTurn() {
	if c.requestsInTurn < requestsPerTurn {
		return
	}
	c.requestsInTurn = 0
	caughtUp := c.hub.engine.Backlog()
	for caughtUp != nil && !c.closing() {
		c.noteReceived() // The pause must not count as the client's silence.
		select {
		case <-caughtUp:
			return
		case <-time.After(aliveWhilePaused):
			c.send(api.PlainMessage{Type: api.TypeAlive})
		}
	}
}

// closing reports whether the server has closed the connection, or can no longer write to it.
func (c *channel) closing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closeReason != nil
}
