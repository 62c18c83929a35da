package engine

import (
	"cmp"
	"context"
	"time"

	"github.com/permitd/permitd/engine/internal/millis"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// Snapshot returns a copy of the committed state, for quorum.WriteBackup. It fails with ErrNotLeader on other servers.
func (e *Engine) Snapshot(ctx context.Context) (quorum.Image, error) {
	return runOnLeader(ctx, e, waitForCommit, func(l *leader, _ time.Duration) (quorum.Image, error) {
		return l.leadership.Snapshot(), nil
	})
}

// RestoreWait returns how long grants must pause after records are restored from a backup. The backup lacks the leases
// that were granted later, and those must expire first. So the wait is the largest ttl_max of a semaphore or a
// template, or its default of one hour if there is none. It is at least the longest TTL that was in use. Leases without
// a TTL can last longer.
func RestoreWait(records map[string]string) time.Duration {
	state := semaphore.New(len(records))
	_ = state.Load(0, 0, records) // Time and term do not matter here. Load keeps the usable records even if it fails.
	var largest time.Duration
	note := func(d Definition) {
		defaultTTLMax := max(time.Hour, d.TTL)
		largest = max(largest, cmp.Or(d.TTLMax, defaultTTLMax))
	}
	semaphores, _ := state.Semaphores(0, "", "", len(records)) // This lists all semaphores.
	for _, s := range semaphores {
		note(s.Definition)
	}
	for _, t := range state.Templates() {
		note(t.Definition)
	}
	longestAllowed := cmp.Or(largest, time.Hour)
	longestInUse := millis.Parse(records[quorum.KeyLongest]) // A lease may date from before its ttl_max was lowered.
	return min(max(longestAllowed, longestInUse), semaphore.TTLMaxMax)
}
