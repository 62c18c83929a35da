package engine

import (
	"cmp"
	"context"
	"time"

	"github.com/permitd/permitd/engine/internal/millis"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// Snapshot returns a copy of the committed state, for quorum.WriteBackup. It fails with ErrNotLeader on other replicas.
func (e *Engine) Snapshot(ctx context.Context) (quorum.Image, error) {
	return runOnLeader(ctx, e, true, func(l *leader, _ time.Duration) (quorum.Image, error) {
		return l.reign.Snapshot(), nil
	})
}

// RestoreWait returns how long leases that are missing from these records can last: the largest ttl_max of a semaphore
// or a template, or its default of one hour if there is none. Leases without a TTL can last longer.
func RestoreWait(records map[string]string) time.Duration {
	state := semaphore.New(len(records))
	_ = state.Load(0, 0, records) // Load keeps the usable records, also when it fails.
	var largest time.Duration
	note := func(d Definition) { largest = max(largest, cmp.Or(d.TTLMax, max(time.Hour, d.TTL))) }
	semaphores, _ := state.Semaphores(0, "", "", len(records))
	for _, s := range semaphores {
		note(s.Definition)
	}
	for _, t := range state.Templates() {
		note(t.Definition)
	}
	longest := millis.Parse(records[quorum.KeyLongest]) // A lease may date from before its ttl_max was lowered.
	return min(max(cmp.Or(largest, time.Hour), longest), semaphore.TTLMaxMax)
}
