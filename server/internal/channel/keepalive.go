package channel

import (
	"time"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/httpio"
)

// This file finds connections that broke silently, as when a laptop loses its network.
//
// Say the last pong came at 0 s. The pings at 10 s and 20 s get no answer, so after 25 s the server closes the
// connection with closeSilent. The client needs the same evidence, but the code of a web page cannot see pings. So it
// gets the message "alive" when there is no other.

const (
	pingEvery = 10 * time.Second
	// silenceTimeout is how long a client may send neither a message nor a pong.
	silenceTimeout = 25 * time.Second
)

// Tick runs every second, so that connections need no timers of their own. It also closes those whose token was
// revoked, and all of them if this server finds no leader.
func (hub *Hub) Tick(now time.Time) {
	leaderless := hub.engine.Leaderless()
	for _, c := range hub.all() {
		c.reauthenticate()
		if leaderless {
			c.close(closeRestart)
		}
		c.tick(now)
	}
}

// noteReceived ends the client's silence.
func (c *channel) noteReceived() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastReceived = time.Now()
}

// tick closes a silent connection, and otherwise sends a ping or "alive" if one is due.
func (c *channel) tick(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.lastReceived) > silenceTimeout {
		c.closeLocked(closeSilent)
	}
	if c.closeReason != nil {
		return
	}
	if now.Sub(c.lastPing) >= pingEvery {
		c.lastPing = now
		c.pingDue = true
		c.wakeWriterLocked()
	}
	if now.Sub(c.lastSent) >= httpio.AliveAfter-time.Second {
		c.sendLocked(api.PlainMessage{Type: api.TypeAlive})
	}
}
