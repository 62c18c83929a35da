//go:build !linux && !darwin

package quorum

import "time"

var start = time.Now()

// Now is a clock that only grows. Some systems stop it while the machine is suspended.
func Now() time.Duration { return time.Since(start) }
