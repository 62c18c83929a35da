package client

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bootTime only grows, and counts the time that the machine is suspended.
func bootTime() time.Duration {
	var t unix.Timespec
	// Not unix.ClockGettime, which wakes the runtime's monitor thread: see package socket.
	if _, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&t)), 0); err != 0 {
		panic("the kernel has no CLOCK_BOOTTIME: " + err.Error()) // since Linux 2.6.39
	}
	return time.Duration(t.Nano())
}
