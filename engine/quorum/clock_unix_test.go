//go:build linux || darwin

package quorum

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// The system's clock counts from the boot. So a clock that counts from the start of the process would be behind it.
func TestNowIsNotBehindTheClockThatCountsSuspends(t *testing.T) {
	var system unix.Timespec
	if err := unix.ClockGettime(bootClock, &system); err != nil {
		t.Skipf("this sandbox lacks the clock: %v", err)
	}
	want := time.Duration(system.Nano()) - time.Millisecond // Now ignores a jump of less than that.

	if got := Now(); got < want {
		t.Errorf("Now() = %v, want at least %v", got, want)
	}
}

func TestAMissingBootClockAddsNothingToTheRunningTime(t *testing.T) {
	if ahead := bootAhead(1000, time.Minute); ahead != 0 { // there is no clock of this number
		t.Errorf("a missing clock is %v ahead, want 0", ahead)
	}
}
