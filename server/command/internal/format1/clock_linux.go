package format1

import (
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// bootClock returns the ID of this boot and the clock that the old release used.
func bootClock() (id string, now time.Duration) {
	text, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, the old release wrote an empty ID too
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // cannot fail on a kernel that Go supports
	return strings.TrimSpace(string(text)), time.Duration(ts.Nano())
}
