package redisnode

import (
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// ReadScript returns the text of read.lua, as a node sends it.
func ReadScript() string { return readScript.text }

// Age makes all that the node remembers older by d, as if that time had passed.
func (n *Node) Age(d time.Duration) {
	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	n.history.installation.changedAt = n.history.installation.changedAt.Add(-d)
}

// AgeRefusal makes a connection's last refusal of CONFIG GET older by d.
func AgeRefusal(c quorum.Conn, d time.Duration) {
	at := &c.(*conn).configRefusal.refusedAt
	at.Store(new(at.Load().Add(-d)))
}
