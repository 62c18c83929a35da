//go:build unix

package runcmd

import (
	"testing"
	"time"
)

// run sends SIGTERM when a lease's remaining validity falls to the margin term, and SIGKILL at the margin kill. A lease
// that is renewed in time must stay above both.
func TestAHealthyLeaseNeverComesNearItsStopMargin(t *testing.T) {
	t.Parallel()
	const roundTrip = 80 * time.Millisecond
	for _, onLost := range []string{"term", "kill"} {
		for ttl := time.Second; ttl < time.Hour; ttl += ttl / 10 {
			term, kill := (&runOptions{onLost: onLost, stopGrace: time.Hour}).stopMargins(ttl)
			clockDrift := ttl/20 + 250*time.Millisecond
			renewalInterval := ttl / 3
			lowestValidity := ttl - clockDrift - renewalInterval - 3*roundTrip
			if term >= lowestValidity || kill > term {
				t.Errorf("ttl %v: got term %v and kill %v, want kill <= term < %v", ttl, term, kill, lowestValidity)
			}
		}
	}
}
