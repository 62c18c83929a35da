package client

import (
	"time"

	"golang.org/x/sys/unix"
)

// bootTime only grows, and counts the time that the machine sleeps. Go's own monotonic clock stops then.
func bootTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &t); err != nil {
		panic("the system has no CLOCK_MONOTONIC_RAW: " + err.Error()) // since macOS 10.12
	}
	return time.Duration(t.Nano())
}
