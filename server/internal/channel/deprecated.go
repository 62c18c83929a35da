package channel

import (
	"strings"

	"github.com/permitd/permitd/server/internal/api"
)

// This file has what only programs written for release 0.1 use.

var deprecatedLimits = map[string]int64{
	"frame_bytes": MessageBytesMax, "requests": requestsMax, "watches": watchesMax,
	"wait_ms": api.WaitMaxHeld.Milliseconds(),
}

func (hub *Hub) deprecatedWelcome() api.DeprecatedWelcome {
	return api.DeprecatedWelcome{Replica: hub.serverID, Limits: deprecatedLimits}
}

// deprecatedCancelledOf describes a request, which may be nil. channel.mu is held.
func deprecatedCancelledOf(r *channelRequest) api.DeprecatedCancelled {
	switch {
	case r == nil:
		return api.DeprecatedCancelled{Was: "unknown"}
	case !r.granted():
		return api.DeprecatedCancelled{Was: "waiting"}
	}
	return api.DeprecatedCancelled{Was: "granted"}
}

// semaphoreOfLegacyLease returns the semaphore under which this connection attached a lease string of release 0.1. Such
// a string cannot be verified without the semaphore's name. It returns "" for other lease strings.
func (c *channel) semaphoreOfLegacyLease(lease string) string {
	const oldSignatureLen = 26
	id, signature, _ := strings.Cut(lease, ".")
	if len(signature) != oldSignatureLen {
		return ""
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.leases[id]; r != nil {
		return r.semaphore
	}
	return ""
}
