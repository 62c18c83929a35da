package semaphore

import (
	"time"

	"github.com/permitd/permitd/engine/internal/tombstone"
)

// In other rate limiters, the key says whom a rate counts. Here it marks a retry, which is free. So a program that
// passes its user's name as the key of a consume is charged once a minute, and limits nothing. This file notices that
// mistake in order to warn of it, and changes no outcome.

const (
	// suspectRepeats is how many repeats of one key get a warning. It is above the usual three retries of a job.
	suspectRepeats = 5
	// repeatedKeysMax bounds repeatedKeys.counts. Further keys are not counted until the counts start again.
	repeatedKeysMax = 1000

	repeatedKeyWarning = "key is an idempotency key: calls that repeat it count as retries, so they are free and no " +
		"rate limits them; to limit each user, leave out the key and put the user into the name, as in login/anna"
)

// repeatedKeys counts the repeats of consumes, and starts again after each EndedKept. It is not stored.
type repeatedKeys struct {
	// counts has the number of repeats for the hash of each owner and key.
	counts  map[uint64]int
	resetAt time.Duration
}

// add counts a, which repeats a granted consume. It reports whether the key of a was repeated suspiciously often. The
// attempts that a library makes by itself do not count.
func (k *repeatedKeys) add(now time.Duration, a *Acquire) (suspect bool) {
	if a.Key == "" || a.Key == a.Call.ID || a.Call.Attempt > 1 {
		return false
	}
	if now >= k.resetAt {
		k.counts = map[uint64]int{}
		k.resetAt = now + EndedKept
	}
	hash := tombstone.Hash(a.Holder.owner(), a.Key)
	if k.counts[hash] > 0 || len(k.counts) < repeatedKeysMax {
		k.counts[hash]++
	}
	return k.counts[hash] >= suspectRepeats
}
