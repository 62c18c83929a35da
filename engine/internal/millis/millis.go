// Package millis reads the durations that the state stores as milliseconds.
package millis

import (
	"strconv"
	"time"
)

// limit is about 140 years, so that a duration can still be added to a clock.
const limit = 1 << 42

// Parse returns the duration in a stored value, or 0 if that is no positive number. A damaged number that is too large
// stays large, and does not overflow to a short duration.
func Parse(value string) time.Duration {
	n, _ := strconv.ParseInt(value, 10, 64) // On an error, n is 0 or the nearest int64.
	return time.Duration(min(max(n, 0), limit)) * time.Millisecond
}
