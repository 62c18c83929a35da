//go:build linux || darwin

package quorum

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Now only grows, and counts the time that the machine is suspended. It is CLOCK_BOOTTIME on Linux, and
// CLOCK_MONOTONIC_RAW on macOS.
//
// Reading that clock can take ten times as long as time.Now, whose monotonic clock does not count suspends. So Now
// adds a cached offset to the monotonic clock. It asks the kernel again only when the wall clock has jumped against the
// monotonic clock, as it does with every suspend.
func Now() time.Duration {
	now := time.Now()
	running := now.Sub(started)
	wall := now.UnixNano() - int64(running)
	if s := cachedOffsets.Load(); s != nil && time.Duration(wall-s.wall).Abs() < time.Millisecond {
		return running + s.ahead
	}
	ahead := bootAhead(bootClock, running)
	for {
		before := cachedOffsets.Load()
		next := &clockOffsets{wall: wall, ahead: ahead}
		if before != nil {
			// The offset never shrinks, so that the result never goes back.
			next.ahead = max(next.ahead, before.ahead)
		}
		if cachedOffsets.CompareAndSwap(before, next) {
			return running + next.ahead
		}
	}
}

// bootAhead returns how far a clock of the system is ahead of running, the monotonic time since started. Some sandboxes
// lack the clock: suspends then go uncounted, as on other systems.
func bootAhead(clock int32, running time.Duration) time.Duration {
	var t unix.Timespec
	if unix.ClockGettime(clock, &t) != nil {
		return 0
	}
	return time.Duration(t.Nano()) - running
}

var (
	started       = time.Now()
	cachedOffsets atomic.Pointer[clockOffsets]
)

// clockOffsets caches how far two clocks are ahead of the monotonic time since started. It is valid until wall changes.
type clockOffsets struct {
	wall  int64         // wall is the offset of the wall clock, in nanoseconds.
	ahead time.Duration // ahead is the offset of bootClock.
}
