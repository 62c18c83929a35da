package semaphore

import (
	"math"

	"github.com/permitd/permitd/engine/internal/tombstone"
)

// This file refuses attempts that arrive too late. A client library that gets no answer asks again through another
// server, but its first message may still be on its way.
//
// Say attempt 1 of a call is stuck in server A. The library sends attempt 2 through server B, and waits there. Then
// attempt 1 reaches the leader. It has the same key, so it would take the request over (state_retry.go), and the
// grant would go to a connection that nobody reads. But the request remembers the number 2, so attempt 1 gets
// ErrSuperseded.
//
// Or say the caller gives up, and its cancel arrives before attempt 1, which would then take a permit that nobody
// releases. No request exists that could remember the cancel. So the call gets a tombstone, a small stored marker that
// holds the number of its first valid attempt for a minute (EndedKept). After a cancel, that number is above
// AttemptMax.

// Bounds of a Call.
const (
	// CallIDMax is the length of the longest ID, in bytes.
	CallIDMax  = 64
	AttemptMax = math.MaxInt32
)

// Call names one call of a client library, and one of its attempts. Attempts can arrive in any order, and also after
// the caller has given up. The zero value names no call.
type Call struct {
	// ID is random. It is also the request's Key, unless the caller chose one.
	ID string `json:"id"`
	// Attempt counts from 1, and grows with each acquire, consume and attach.
	Attempt uint32 `json:"attempt"`
}

// Validate returns an *Error unless c is zero, or has both an ID and an Attempt within their bounds.
func (c Call) Validate() error {
	switch {
	case c == Call{}:
		return nil
	case c.Attempt < 1 || c.Attempt > AttemptMax:
		return invalid("attempt", "must be 1 to %d, and is needed with call", AttemptMax)
	}
	return ValidText("call", c.ID, 1, CallIDMax)
}

func staleAttemptError() *Error {
	return &Error{
		Kind:   ErrSuperseded.Kind,
		Field:  "attempt",
		Detail: "this call was cancelled, or another attempt of it took over",
	}
}

// isStaleAttempt reports whether an attempt was cancelled, or overtaken by a later one. r is the request that it is
// for, or nil.
func (ix *requestIndex) isStaleAttempt(qualifiedUser string, c Call, r *request) bool {
	if c.ID == "" {
		return false
	}
	overtaken := r != nil && r.call.ID == c.ID && c.Attempt < r.call.Attempt
	return overtaken || c.Attempt < ix.firstValidAttempt(qualifiedUser, c.ID)
}

// callTag is hashed with a qualified user and an ID to find the tombstone of a call. It keeps those apart from the
// tombstones of keys, since no user's name has a control character.
const callTag = "\x01call"

// firstValidAttempt returns the lowest attempt that a call's tombstone still accepts, or 0 if there is no tombstone.
// The number is stored in the field Fingerprint, which a call does not otherwise need.
func (ix *requestIndex) firstValidAttempt(qualifiedUser, id string) uint32 {
	t, _ := ix.tombstones.Find(tombstone.Hash(callTag, qualifiedUser, id))
	return t.Fingerprint
}

// voidAttemptsBefore adds a tombstone that refuses the attempts before c for EndedKept. The user is charged for its
// memory.
func (ix *requestIndex) voidAttemptsBefore(c Call, qualifiedUser, user string) {
	if c.Attempt > 1 && c.Attempt > ix.firstValidAttempt(qualifiedUser, c.ID) {
		hash := tombstone.Hash(callTag, qualifiedUser, c.ID)
		ix.tombstones.Add(ix.now, user, hash, 0 /* no key */, tombstone.Tombstone{Fingerprint: c.Attempt})
	}
}

// setCall makes c the latest attempt for r. If r belonged to another call, a tombstone goes on refusing the late
// attempts of that call.
func (ix *requestIndex) setCall(r *request, c Call) {
	if c.ID != r.call.ID {
		ix.voidAttemptsBefore(r.call, r.key.user, r.memory.User())
		ix.unregisterCall(r)
	}
	r.call = c
	ix.registerCall(r)
}

// retries reports whether c is a later attempt of the same call. Only then may a cancel of c also undo the earlier
// attempt's grant. An equal number is no retry: a load balancer may send one attempt twice, and the caller may be using
// either answer.
func (c Call) retries(earlier Call) bool { return c.ID == earlier.ID && c.Attempt > earlier.Attempt }

// keyIsCallID reports whether the key of r is the ID of its call, so that no other call will ask for r.
func (r *request) keyIsCallID() bool { return r.call.ID != "" && r.call.ID == r.key.name }

// findCall returns the request that belongs to the call with this ID, or nil. keyName is the key that the call has
// sent. The request has another key if the call has also sent a place, because a place brings its own key.
func (ix *requestIndex) findCall(qualifiedUser, keyName, id string) *request {
	if r := ix.keys[key{qualifiedUser, keyName}]; r != nil && r.call.ID == id {
		return r
	}
	return ix.calls[key{qualifiedUser, id}]
}

// registerCall lets findCall find r by its call, until unregisterCall.
func (ix *requestIndex) registerCall(r *request) {
	if r.key.name != "" && r.call.ID != "" && !r.keyIsCallID() {
		ix.calls[key{r.key.user, r.call.ID}] = r
	}
}

func (ix *requestIndex) unregisterCall(r *request) {
	if k := (key{r.key.user, r.call.ID}); !r.keyIsCallID() && ix.calls[k] == r {
		delete(ix.calls, k)
	}
}

// markUnfinished makes the end of a lease free its key, so that the work can be tried again. The key then no longer
// stops the call's late attempts from taking a permit, so they are all made void. Where that is
// impossible, the key stays taken. The key of a revoked lease stays taken too, because somebody wanted its work to
// stop.
//
// The lease is stored as released, because a new kind of ending would need a new storage format.
func (ix *requestIndex) markUnfinished(r *request) {
	if r.lease.Revoked || r.call.ID == "" {
		return
	}
	r.releasedUnfinished = true
	ix.voidAttemptsBefore(Call{ID: r.call.ID, Attempt: AttemptMax + 1}, r.key.user, r.memory.User())
}
