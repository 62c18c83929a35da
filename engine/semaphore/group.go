package semaphore

import (
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/storage"
)

// A newer request can make older ones pointless, as a build of a new commit does. Requests of one user for the same
// semaphores with the same Acquire.Supersede form a group, whose newest request ends the one that waits. With
// SupersedeHolders it also revokes the leases of the group, and waits for their end.

// waitRefundMax limits the time that a request gets back in resumeDeferred. The clients give up 15 s after their
// deadline, and the answer must reach them before that.
const waitRefundMax = 10 * time.Second

// group is of requests that supersede each other, see Acquire.Supersede.
type group struct {
	groupKey
	// members has the requests that wait, hold, or have ended within EndedKept, by arrival.
	members requestSet
	// holders has the leases that are not revoked, by fence.
	holders requestSet
	// revoked has the revoked leases, by their ends.
	revoked requestSet
	// newest is the last request that superseded the others. No other member is in the queue.
	newest *request
}

type groupKey struct{ name, principal, semaphores string }

func (g *group) tookOver() string { return supersededBy(g.name).Detail }

// supersededBy is the error for an older request of a group. A tombstone does not know its name.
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

// joinGroup makes r a member of the group with this name, unless that is "".
func (s *State) joinGroup(r *request, name string) {
	if name == "" {
		return
	}
	k := groupKey{
		name:       name,
		principal:  r.lease.Holder.owner(),
		semaphores: strings.Join(r.lease.semaphoreNames(), "\x00"),
	}
	if s.groups[k] == nil {
		s.groups[k] = &group{groupKey: k, members: newRequestSet(), holders: newRequestSet(), revoked: newRequestSet()}
	}
	r.group = s.groups[k]
	r.group.members.Set(r.memberEntry())
}

func (s *State) leaveGroup(r *request) {
	if g := r.group; g != nil {
		g.members.Delete(r.memberEntry())
		if g.members.Len() == 0 {
			delete(s.groups, g.groupKey)
		}
		r.group = nil
	}
}

// supersede ends the older request of r's group that waits; who is away hears it on coming back. It rejects r and
// returns false if r is an older one itself, which comes back. The newer one may have ended since: what it did would be
// undone.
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
	g.newest = r
	return true
}

func (s *State) endSuperseded(r *request) {
	s.endWaiter(r, endSuperseded, r.group.name, supersededBy(r.group.name))
}

// endWaiter ends a request that has no lease. It is remembered for EndedKept, or its repetition would queue again.
func (s *State) endWaiter(r *request, how, reason string, err *Error) {
	s.endPromotion(r)
	if r.state != stateAway {
		s.fail(r.latestAcquireID, err)
	}
	if r.inQueue() {
		s.dequeue(r)
	}
	s.stopAlarm(&r.waiter.timeout)
	r.state = stateEnded
	r.endCause = how
	r.reason = reason
	r.endedAt = s.now
	r.waiter = nil
	r.lease = nil
	s.leaveGroup(r)
	s.ended = append(s.ended, r)
	s.trimEnded(r)
}

// storesEnd reports whether the format has the way in which r ended.
func (s *State) storesEnd(r *request) bool {
	return r.endCause != endSuperseded || s.format >= storage.FormatSuperseded
}

// outdated reports whether the group of r has a newer request.
func (r *request) outdated() bool {
	if r.group == nil {
		return false
	}
	latest, _ := r.group.members.Max()
	return latest.r != r
}

// dueWithin reports whether time alone would let r be served before a wait is over.
func (s *State) dueWithin(r *request, wait time.Duration) bool {
	return max(s.restUntil, s.due(r)) < s.now+wait
}

// supersedeIfDue is for a first candidate that has spared the holders of its group, because it was not due within its
// wait. If it is due now after all, supersedeIfDue supersedes them and returns true. It waits for the end of a pause,
// during which nobody is superseded.
func (s *State) supersedeIfDue(r *request) bool {
	if slices.ContainsFunc(r.semaphores, (*semaphore).closed) {
		return false
	}
	if due := max(s.restUntil, s.due(r)); due > s.now && s.findBlocker(r) >= 0 {
		s.setAlarm(&r.awaitedAsHead().alarm, due)
		for _, sem := range r.semaphores {
			if !slices.Contains(sem.queue.sparing, r) {
				sem.queue.sparing = append(sem.queue.sparing, r)
			}
		}
		return false
	}
	s.stopSparing(r)
	if r.state == stateDeferred {
		s.setWaitTimer(r)
	}
	return true
}

// wakeSparing has supersedeIfDue called again for the requests that need a semaphore, wherever they wait. They may be
// due earlier, because a rival has left its queue or a budget has got more.
func (s *State) wakeSparing(sem *semaphore) {
	if len(sem.queue.sparing) == 0 {
		return
	}
	sem.queue.sparing = slices.DeleteFunc(sem.queue.sparing, func(r *request) bool {
		return r.state != stateWaiting || !r.waiter.sparesHolders
	})
	for _, r := range sem.queue.sparing {
		s.markPending(r.awaitedAsHead())
	}
}

// stopSparing supersedes the holders for a request that is in the queue.
func (s *State) stopSparing(r *request) {
	r.waiter.sparesHolders = false
	s.supersedeHolders(r)
	if r.group.revoked.Len() > 0 {
		s.dequeue(r)
		s.enqueue(r, false)
	}
}

// supersedeHolders revokes the leases of r's group, and breaks those whose holders would not understand that. It does
// nothing while r has to wait for the end of a pause.
//
// r then waits for those leases even if permits are free, because its caller wants the old work to be over.
func (s *State) supersedeHolders(r *request) {
	if slices.ContainsFunc(r.semaphores, (*semaphore).closed) {
		return
	}
	for _, e := range r.group.holders.Items() {
		if e.r.revocable && s.format >= storage.FormatRevoke {
			s.revoke(e.r, r.group.tookOver())
		} else {
			e.r.reason = r.group.tookOver()
			s.endLease(e.r, EndBroken)
		}
	}
}

// resumeDeferred puts the newest request of a group into its subqueue once the revoked leases have ended.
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
	s.enqueue(r, false)
	refund := min(s.now-r.waiter.deferredAt, r.waiter.wait, waitRefundMax)
	s.stopAlarm(&r.waiter.timeout)
	s.setAlarm(&r.waiter.timeout, max(s.now, r.waiter.deadline)+refund)
}

// handoverToOutlast returns until when a new leader holds r back for the last leader's waiters, if r must not time out
// before then. Otherwise it returns 0. Only a request with SupersedeHolders whose group has no holder left waits on,
// because it may have spent its wait on stopping them under the last leader. That takes ReturnMax at most. The request
// does not outlast the pause after a loss of data, which can take hours.
func (s *State) handoverToOutlast(r *request) (until time.Duration) {
	hasSuperseded := r.waiter.awaitsRevoked && r.group.holders.Len() == 0
	if !hasSuperseded || r.state != stateWaiting || s.now < s.restUntil {
		return 0
	}
	for _, sem := range r.semaphores {
		until = max(until, sem.handover.until)
	}
	return until
}
