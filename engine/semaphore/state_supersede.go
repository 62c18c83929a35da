package semaphore

import (
	"slices"
	"strings"
	"time"
)

// A newer request can make older ones pointless, as a build of a new commit does. Requests of one user for the same
// semaphores with the same Acquire.Supersede form a group. Say build 1 holds a permit, build 2 waits, and build 3
// arrives. Build 2 then fails with ErrSuperseded, and build 1 goes on.
//
// If build 3 has set SupersedeHolders, it also revokes the lease of build 1, which tells that holder to stop and
// release. Until the lease has ended, build 3 is deferred (stateDeferred): it keeps its place in the queue but is
// passed over, even if permits are free. So the two builds do not run together.
//
// Stopping build 1 is useless if build 3 cannot start anyway. A request is due when its budgets can pay for it
// (forecaster_grant_time.go). Say build 3 may wait for 1 minute, but is due only in 30 minutes. Build 3 then spares the
// holders: it waits, and leaves their leases alone. If a refund fills the budget after 10 s, supersedeIfDue revokes the
// lease after all.

// waitRefundMax limits the time that a request gets back in resumeDeferred. The clients give up 15 s after their
// deadline, and the answer must reach them before that.
const waitRefundMax = 10 * time.Second

// group is a set of requests of which the newest supersedes the others. See Acquire.Supersede.
type group struct {
	groupKey
	// members has the requests that wait or hold, or whose lease has ended within EndedKept, by arrival.
	members requestSet
	// holders has the leases that are not revoked, by fence.
	holders requestSet
	// revoked has the revoked leases, by their ends.
	revoked requestSet
	// newest is the last request that superseded the others. No other member is in the queue.
	newest *request
}

type groupKey struct{ name, user, semaphores string }

func (g *group) supersededReason() string { return supersededBy(g.name).Detail }

// supersededBy returns the error for an older request of a group. group is "" if only a tombstone
// (request_index_ended.go) is left of the request, since a tombstone does not store the name.
func supersededBy(group string) *Error {
	return &Error{
		Kind:   ErrSuperseded.Kind,
		Detail: strings.TrimSpace("a newer request of the group "+group) + " took over",
	}
}

// revokedUntil returns when the last revoked lease ends at the latest.
func (g *group) revokedUntil() time.Duration {
	last, _ := g.revoked.Max()
	return last.at
}

// memberEntry is r in group.members, and holderEntry is r in group.holders.
func (r *request) memberEntry() entry { return entry{at: r.arrival, sequence: r.sequence, r: r} }

func (r *request) holderEntry() entry { return entry{sequence: r.lease.Fence, r: r} }

// supersede makes r the newest request of its group, ends the older request that waits, and reports whether r may go
// on. If the older request's caller is between two calls, its next call gets the error.
//
// r may itself be an older request that comes back with its original time of arrival, as after a failover. Then
// supersede ends r and returns false. It does so even if the newer request has finished, or an old deployment would
// undo a newer one.
//
// r does not inherit the older request's position. It would overtake those that arrived before it, and a trivial
// request could hold a position for a large one.
func (s *State) supersede(r *request) bool {
	g := r.group
	if g == nil {
		return true
	}
	if latest, _ := g.members.Max(); latest.at > r.arrival {
		s.endSuperseded(r)
		return false
	}
	if older := g.newest; older != nil && older.inQueue() {
		s.endSuperseded(older)
	}
	// The caller of an uncollected lease is still waiting, and must not start its work after r has.
	previous, ok := g.members.GetAt(g.members.Len() - 2)
	if ok && previous.r.state == stateHeld && previous.r.lease.Uncollected {
		s.expireEarly(previous.r, g.supersededReason())
	}
	g.newest = r
	return true
}

func (s *State) endSuperseded(r *request) {
	s.endWaiter(r, endSuperseded, r.group.name, supersededBy(r.group.name))
}

// endWaiter ends a request that was not granted, and sends err to its caller if one is waiting. The request is kept for
// EndedKept with endCause and reason, so that a retry gets the error too and does not queue again.
func (s *State) endWaiter(r *request, endCause, reason string, err *Error) {
	s.queues.endPromotion(r)
	if r.hasCaller() {
		s.fail(r.latestAcquireID, err)
	}
	if r.inQueue() {
		s.dequeue(r)
	}
	s.dropStandIns(r)
	s.stopAlarm(&r.waiter.timeout)
	r.state = stateEnded
	r.endCause = endCause
	r.endReason = reason
	r.endedAt = s.now
	r.waiter = nil
	r.lease = nil
	s.requests.leaveGroup(r)
	s.requests.keepEnded(r)
	s.trimEnded(r)
}

// hasNewerInGroup reports whether the group of r has a newer request.
func (r *request) hasNewerInGroup() bool {
	if r.group == nil {
		return false
	}
	latest, _ := r.group.members.Max()
	return latest.r != r
}

// supersedeIfDue is called when it is the turn of r, which has spared the holders of its group so far. If r is due now
// or could be granted, supersedeIfDue supersedes those holders and returns true. Otherwise it arranges to be called
// again, by an alarm or by wakeDelayedSupersedes. It does nothing while a semaphore of r is paused or has no enabled
// slot.
func (s *State) supersedeIfDue(r *request) bool {
	if slices.ContainsFunc(r.semaphores, (*semaphore).pausedOrDisabled) {
		return false
	}
	due := max(s.pauses.recoveryEndAt(r.semaphores...), s.forecaster.grantTime(r))
	mustWait := due > s.now && s.queues.findBlocker(r) >= 0
	if mustWait {
		s.setAlarm(&r.awaitedAsHead().alarm, due)
		for _, sem := range r.semaphores {
			if !slices.Contains(sem.queue.delayedSupersedes, r) {
				sem.queue.delayedSupersedes = append(sem.queue.delayedSupersedes, r)
			}
		}
		return false
	}
	s.supersedeNow(r)
	if r.state == stateDeferred {
		s.setWaitTimer(r)
	}
	return true
}

// supersedeNow supersedes the holders that the waiter r has spared, and defers r if revoked leases are left.
func (s *State) supersedeNow(r *request) {
	r.waiter.supersedeDelayed = false
	s.supersedeHolders(r)
	if r.group.revoked.Len() > 0 {
		s.dequeue(r)
		s.enqueue(r, false /* placeKept */) // enqueue sees the revoked leases, and chooses stateDeferred.
	}
}

// supersedeHolders revokes the leases of r's group. If the holder's client does not support revocation, it breaks the
// lease instead, which ends it at once. It does nothing while a semaphore of r is paused or has no enabled slot.
//
// r then waits for revoked leases even if permits are free, because its caller wants the old work to be over.
func (s *State) supersedeHolders(r *request) {
	if slices.ContainsFunc(r.semaphores, (*semaphore).pausedOrDisabled) {
		return
	}
	for _, e := range r.group.holders.Items() {
		if e.r.revocable {
			s.revoke(e.r, r.group.supersededReason())
		} else {
			e.r.endReason = r.group.supersededReason()
			s.endLease(e.r, EndBroken)
		}
	}
}

// resumeDeferred lets the newest request of a group compete for permits again once the revoked leases have ended.
//
// Others could pass the request meanwhile, and take a token that it needs. If it timed out now, it would have stopped
// the old job for nothing. So it gets back the time that it spent on the revoked leases, but at most its own wait and
// waitRefundMax. With a wait of 3 s, it times out at 4 s if the old job stops at 1 s, and at 23 s if that takes 20 s.
func (s *State) resumeDeferred(g *group) {
	r := g.newest
	if r == nil || r.state != stateDeferred || g.revoked.Len() > 0 {
		return
	}
	s.dequeue(r)
	s.enqueue(r, false /* placeKept */)
	refund := min(s.now-r.waiter.deferredAt, r.waiter.wait, waitRefundMax)
	s.stopAlarm(&r.waiter.timeout)
	s.setAlarm(&r.waiter.timeout, max(s.now, r.waiter.deadline)+refund)
}
