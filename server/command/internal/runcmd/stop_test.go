//go:build unix

package runcmd

import (
	"testing"
	"time"
)

func TestAHealthyLeaseNeverComesNearItsStopMargin(t *testing.T) {
	t.Parallel()
	const roundTrip = 80 * time.Millisecond
	for _, onLost := range []string{"term", "kill"} {
		for ttl := time.Second; ttl < time.Hour; ttl += ttl / 10 {
			term, kill := (&runOptions{onLost: onLost, stopGrace: time.Hour}).stopMargins(ttl)
			if lowest := ttl - ttl/20 - 250*time.Millisecond - ttl/3 - 3*roundTrip; term >= lowest || kill > term {
				t.Errorf("ttl %v: margins %v and %v, validity down to %v", ttl, term, kill, lowest)
			}
		}
	}
}
