//go:build linux || darwin

package client

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestTimePassesWithoutTheSystemsBootClock(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const unknownClockID = 1000
		now := systemClock(unknownClockID)
		before := now()
		time.Sleep(time.Minute)
		if after := now(); before <= 0 || after-before != time.Minute {
			t.Errorf("the clock went from %v to %v, want a positive start and one minute more", before, after)
		}
	})
}
