package quorum

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Now is CLOCK_BOOTTIME: it only grows, and counts the time that the machine is suspended.
//
// Asking the kernel for it takes ten times as long as time.Now, whose monotonic part does not count suspends. So it is
// asked only when the wall clock has moved against that part, as it does by every suspend.
func Now() time.Duration {
	now := time.Now()
	running := now.Sub(started)
	wall := now.UnixNano() - int64(running)
	if s := cachedOffsets.Load(); s != nil && time.Duration(wall-s.wall).Abs() < time.Millisecond {
		return running + s.ahead
	}
	ahead := bootAhead(unix.CLOCK_BOOTTIME, running)
	for {
		before := cachedOffsets.Load()
		next := &clockOffsets{wall: wall, ahead: ahead}
		if before != nil {
			next.ahead = max(next.ahead, before.ahead)
		}
		if cachedOffsets.CompareAndSwap(before, next) {
			return running + next.ahead
		}
	}
}

// bootAhead returns how far a clock of the system is ahead of running. Some sandboxes lack the clock: suspends then go
// uncounted, as on other systems.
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
	ahead time.Duration // ahead is the offset of CLOCK_BOOTTIME.
}
