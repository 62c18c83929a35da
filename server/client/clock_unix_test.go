//go:build linux || darwin

package client

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTimePassesWithoutTheSystemsBootClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const unknownClockID = 1000
		now := systemClock(unknownClockID)
		before := now()
		time.Sleep(time.Minute)
		if after := now(); before <= 0 || after-before != time.Minute {
			t.Errorf("the clock went from %v to %v, want a positive start and one minute more", before, after)
		}
	})
}
