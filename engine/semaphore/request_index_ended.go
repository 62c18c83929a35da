package semaphore

import (
	"math"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/tombstone"
)

// A retry (state_retry.go) can arrive after its lease has ended, and must not take a second permit. So the state
// keeps an ended request for EndedKept, which is a minute. Usually a tombstone of 21 bytes will do, which has hashes of
// the ID, the key and the parameters, and how the lease ended. The whole request is kept if more is needed (see
// retire).

// These are the causes of a lease's end, as Ended.Why and the records have it.
const (
	EndReleased = "released"
	EndExpired  = "expired"
	EndBroken   = "broken"
	// EndDeleted means that the lease's semaphore was deleted.
	EndDeleted = "deleted"
	// EndMoved means that the lease goes on at another connection.
	EndMoved = "moved"
	// EndCorrected follows another end, if a late report has changed the cost. The lease in that event has one Permits
	// without slots, whose cost is the difference and may be negative.
	EndCorrected = "corrected"
	// endConsumed means that the lease ended with its grant. It occurs only in records.
	endConsumed = "consumed"
	// endSuperseded means that a newer request of the group came before the grant. It occurs only in records.
	endSuperseded = "superseded"
	// endRemoved means that the request was revoked before its grant. It occurs only in records.
	endRemoved = "removed"

	// endConsumedOverLimit is endConsumed for a request over a limit that ObserveOnly does not enforce. It occurs only
	// in records.
	endConsumedOverLimit = "consumed over the limit"
)

// endings lists the causes of an end. Tombstones store an index into it, so only append to it.
var endings = []string{
	EndReleased, EndExpired, EndBroken, EndDeleted, endConsumed, endSuperseded, endRemoved, endConsumedOverLimit,
}

func (r *request) wasConsumed() bool {
	return r.endCause == endConsumed || r.endCause == endConsumedOverLimit
}

// keepEnded keeps the whole of r, which has just ended, for EndedKept.
func (ix *requestIndex) keepEnded(r *request) { ix.ended = append(ix.ended, r) }

// hasOverdueEnded reports whether the oldest ended request has been kept for long enough, or too many are kept.
func (ix *requestIndex) hasOverdueEnded() bool {
	return len(ix.ended) > 0 && (ix.ended[0].endedAt+EndedKept <= ix.now || len(ix.ended) > EndedMax)
}

// takeOldestEnded undoes keepEnded for the oldest request, which must exist, and returns it.
func (ix *requestIndex) takeOldestEnded() *request {
	r := ix.ended[0]
	ix.ended[0] = nil
	ix.ended = ix.ended[1:]
	return r
}

// keepEndedAnew lets EndedKept begin again for r, which was superseded and is still polled for. Once it was forgotten,
// its next poll would pass for the newest request of its group. It does nothing if only a tombstone is left of r.
// It reports whether r has changed, and so must be stored again.
func (ix *requestIndex) keepEndedAnew(r *request) (changed bool) {
	if ix.ids[r.id] != r {
		return false
	}
	for i, ended := range slices.Backward(ix.ended) { // Only what has ended since the last poll comes after r.
		if ended == r {
			ix.ended = append(slices.Delete(ix.ended, i, i+1), r)
			r.endedAt = ix.now
			return true
		}
	}
	return false
}

// addTombstone leaves a tombstone for a request that has ended.
func (ix *requestIndex) addTombstone(r *request) {
	var key uint64
	if r.key.name != "" {
		key = tombstone.Hash(r.key.user, r.key.name)
	}
	t := tombstone.Tombstone{Fingerprint: uint32(r.fingerprint), Ending: uint8(slices.Index(endings, r.endCause))}
	ix.tombstones.Add(ix.now, r.memory.User(), tombstone.Hash(r.id), key, t)
}

// findEnded looks for a tombstone by an ID, or by a qualified user and a key. It returns nil, or a request that has
// only an ending and a fingerprint, and is not part of the state.
func (ix *requestIndex) findEnded(texts ...string) *request {
	t, ok := ix.tombstones.Find(tombstone.Hash(texts...))
	if !ok {
		return nil
	}
	r := allocateRequest(sharedRequest{endCause: endings[t.Ending], fingerprint: uint64(t.Fingerprint)})
	r.state = stateEnded
	return r
}

// keylessConsumesMax is how many consumes without a key leave a tombstone in one second. It bounds their memory at
// 1.2 MB.
const keylessConsumesMax = 200

// keylessConsumes counts the tombstones that consumes without a key have left in the second before resetAt.
type keylessConsumes struct {
	count   int
	resetAt time.Duration
}

// rememberKeylessConsume leaves a tombstone for the granted consume r, which has no key. No client can repeat r. But if
// this leader dies before it answers, the server of r sends it to the next leader, which must not charge it again.
// Without hasRoom, it leaves no tombstone.
func (ix *requestIndex) rememberKeylessConsume(r *request, hasRoom bool) {
	k := &ix.keylessConsumes
	if ix.now >= k.resetAt {
		*k = keylessConsumes{resetAt: ix.now + time.Second}
	}
	if hasRoom && k.count < keylessConsumesMax {
		k.count++
		ix.addTombstone(r)
	}
}

// countRepeat counts a as a repeat of the consume r. It returns the count, and the time by which the key is forgotten.
// The count is 0 if a is certainly a retry, because a server has sent it again or its client has numbered it.
//
// The count sits in the padding of the key's tombstone, so it needs no memory and covers any number of keys. Storing it
// would cost a write for each repeat, and would only save freeRepeats calls for each key after a failover.
func (ix *requestIndex) countRepeat(r *request, a *Acquire) (repeats uint8, forgottenAt time.Duration) {
	if a.ID == r.id || a.ID == r.latestAcquireID || a.Key == a.Call.ID || a.Call.Attempt > 1 {
		return 0, 0
	}
	if ix.keys[key{a.Holder.qualifiedUser(), a.Key}] != r {
		return ix.tombstones.CountRepeat(tombstone.Hash(a.Holder.qualifiedUser(), a.Key))
	}
	r.repeats = min(r.repeats, math.MaxUint8-1) + 1
	return r.repeats, r.endedAt + EndedKept
}
