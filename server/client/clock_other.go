//go:build !linux && !darwin

package client

import "time"

var start = time.Now()

// bootTime only grows. Some systems stop it while the machine is suspended.
func bootTime() time.Duration { return time.Since(start) }
