package client

import "golang.org/x/sys/unix"

// bootClock is the monotonic clock that keeps running while the machine is suspended, during which leases expire too.
const bootClock = unix.CLOCK_BOOTTIME
