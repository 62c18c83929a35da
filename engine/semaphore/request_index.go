package semaphore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine/internal/tombstone"
)

// requestIndex owns the maps that lead from IDs, keys, calls and groups to requests, and what is kept of ended
// requests. It finds the request that a message means, also after that request has ended. It answers no message.
//
// Invariant: a request is part of the state from register until unregister, and has a record at most for that long.
// ended is in the order of request.endedAt.
type requestIndex struct {
	*clock

	// ids has each request by the ID of its lease, and by that of its latest call.
	ids map[string]*request
	// firstIDs has requests by request.firstID, so that an operator can name a waiter that asks again.
	firstIDs map[string]*request
	// keys has the requests that have a key.
	keys map[key]*request
	// calls has the requests that have a key and a Call, by the ID of that Call, unless that ID is the key.
	calls  map[key]*request
	groups map[groupKey]*group
	// ended has the ended requests whose retries need more than a tombstone, in the order of their ends.
	ended []*request
	// tombstones has the hashes and the outcome of the other requests that have ended.
	tombstones      *tombstone.Set
	keylessConsumes keylessConsumes
}

func newRequestIndex(c *clock, tombstones *tombstone.Set) requestIndex {
	return requestIndex{
		clock: c, tombstones: tombstones, ids: map[string]*request{}, firstIDs: map[string]*request{},
		keys: map[key]*request{}, calls: map[key]*request{}, groups: map[groupKey]*group{},
	}
}

// key is a client's own name for a request.
type key struct{ user, name string }

// register lets later messages find r by its IDs and its key, until unregister.
func (ix *requestIndex) register(r *request) {
	ix.registerIDs(r)
	if r.key.name != "" {
		ix.keys[r.key] = r
	}
	ix.registerCall(r)
}

// registerAll is register for an index that is still empty.
func (ix *requestIndex) registerAll(requests []*request) {
	ix.ids = make(map[string]*request, len(requests))
	ix.keys = make(map[key]*request, len(requests))
	for _, r := range requests {
		ix.register(r)
	}
}

// unregister undoes register, and takes r out of its group.
func (ix *requestIndex) unregister(r *request) {
	ix.freeKey(r)
	delete(ix.ids, r.id)
	delete(ix.ids, r.latestAcquireID)
	delete(ix.firstIDs, r.firstID)
	ix.leaveGroup(r)
}

func (ix *requestIndex) registerIDs(r *request) {
	ix.ids[r.id] = r
	if r.latestAcquireID != r.id {
		ix.ids[r.latestAcquireID] = r
	}
}

// freeKey lets the key of r begin a new request.
func (ix *requestIndex) freeKey(r *request) {
	if r.key.name != "" {
		ix.setCall(r, Call{})
		delete(ix.keys, r.key)
		r.key = key{}
		r.fingerprint = 0
	}
}

// setLatestAcquire directs the events of r to the call a. Call setCall and registerIDs afterwards.
func (ix *requestIndex) setLatestAcquire(r *request, a *Acquire) {
	r.displace(a.Call)
	delete(ix.ids, r.latestAcquireID)
	r.latestAcquireID = a.ID
	r.revocable = a.Revocable
	r.exclusiveKey = exclusiveKey{on: a.exclusive()}
}

// keepFirstID lets operators go on naming the waiter r by its first ID. Call it before r.id changes.
func (ix *requestIndex) keepFirstID(r *request) {
	r.firstID = cmp.Or(r.firstID, r.id)
	ix.firstIDs[r.firstID] = r
}

// findRepeated returns the request that a call repeats, or nil if the call is new. The error is ErrKeyReused.
func (ix *requestIndex) findRepeated(a *Acquire) (*request, *Error) {
	if r := ix.byID(a.ID); r != nil || a.Key == "" {
		return r, nil
	}
	r := ix.keys[key{a.Holder.qualifiedUser(), a.Key}]
	if r == nil {
		r = ix.findEnded(a.Holder.qualifiedUser(), a.Key)
	}
	if r != nil && !r.isRepeatedBy(a) {
		return nil, &Error{
			Kind: ErrKeyReused.Kind,
			Detail: fmt.Sprintf("the key %q was used for a request with other parameters; to continue that request, "+
				"repeat its semaphores, permits, limit, ttl, priority, attributes and cost; "+
				"for other work, choose a new key", a.Key),
		}
	}
	return r, nil
}

// byID returns the request whose lease or latest call has this ID, or nil. If only a tombstone is left, it returns what
// findEnded does.
func (ix *requestIndex) byID(id string) *request {
	r := ix.ids[id]
	if r == nil {
		r = ix.findEnded(id)
		if r != nil {
			r.id = id
		}
	}
	return r
}

// findWaiter returns the queued request with this ID or first ID, or nil. Unless semaphore is "", the request must want
// that semaphore.
func (ix *requestIndex) findWaiter(semaphore, id string) *request {
	r := cmp.Or(ix.ids[id], ix.firstIDs[id])
	isOf := func(m *request) bool { return m.lease.isOf(semaphore) }
	if r != nil && r.inQueue() && (semaphore == "" || isOf(r) || slices.ContainsFunc(r.standIns(), isOf)) {
		return r
	}
	return nil
}

// latestID returns the ID that a request has now, given its first ID. Any other ID is returned as it is.
func (ix *requestIndex) latestID(id string) string {
	if r := ix.firstIDs[id]; r != nil {
		return r.id
	}
	return id
}

// joinGroup makes r a member of the group with this name, unless that is "".
func (ix *requestIndex) joinGroup(r *request, name string) {
	if name == "" {
		return
	}
	k := groupKey{
		name:       name,
		user:       r.lease.Holder.qualifiedUser(),
		semaphores: strings.Join(r.lease.semaphoreNames(), "\x00"),
	}
	if ix.groups[k] == nil {
		ix.groups[k] = &group{groupKey: k, members: newRequestSet(), holders: newRequestSet(), revoked: newRequestSet()}
	}
	r.group = ix.groups[k]
	r.group.members.Set(r.memberEntry())
}

func (ix *requestIndex) leaveGroup(r *request) {
	if g := r.group; g != nil {
		g.members.Delete(r.memberEntry())
		if g.members.Len() == 0 {
			delete(ix.groups, g.groupKey)
		}
		r.group = nil
	}
}
