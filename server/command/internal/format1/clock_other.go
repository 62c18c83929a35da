//go:build !linux

package format1

import "time"

// bootClock returns no boot ID and the wall clock: here the old release synced its journal and used that clock.
func bootClock() (id string, now time.Duration) { return "", time.Duration(time.Now().UnixNano()) }
