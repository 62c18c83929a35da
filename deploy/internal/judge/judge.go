// Package judge checks that a limit held for the work itself, whatever the server counted. Each holder appends the line
// "SLOT FENCE" to the semaphore's file again and again while it works. The order of the lines is their order in time,
// so no clock is needed: a holder that writes after its successor in the same slot has worked beside it.
package judge

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// ShellWork is Work for a command under permitd run, with the file in $WORK.
const ShellWork = `echo "$PERMITD_SLOT $PERMITD_FENCE" >>"$WORK"`

// Work records that the holder of this fence uses the slot now. Any number of processes may share the file.
func Work(file string, slot int, fence int64) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(f, slot, fence)
	return errors.Join(err, f.Close())
}

// Check returns how many holders worked. It fails if two used a slot at once, one used a slot beyond the limit, or the
// file is missing.
func Check(file string, limit int) (holders int, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	latest := make([]int64, limit)
	seen := map[int64]bool{}
	n := 0
	for line := range strings.Lines(string(text)) {
		n++
		var slot int
		var fence int64
		if _, err := fmt.Sscanln(line, &slot, &fence); err != nil || slot < 0 || slot >= limit {
			return 0, fmt.Errorf("%s:%d: %q is not a slot below %d and a fence", file, n, line, limit)
		}
		if fence < latest[slot] {
			return 0, fmt.Errorf("%s:%d: two at once in slot %d: fence %d still works after %d has begun",
				file, n, slot, fence, latest[slot])
		}
		latest[slot] = fence
		seen[fence] = true
	}
	return len(seen), nil
}
