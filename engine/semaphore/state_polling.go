package semaphore

import (
	"slices"
	"time"
)

// This file serves callers that poll. Such a caller usually has no acquire open when a permit becomes free, so a waiter
// behind it would always get that permit. With Acquire.Stay, its request stays in the queue for that long after each
// poll, and can be granted meanwhile. The lease is then "uncollected" until the next poll collects (receives) it.
//
// Say a script asks for db at 0 s, with a Stay of 60 s and a TTL of 10 minutes. Its poll is refused, but its request
// keeps waiting (waiter.betweenPolls). At 20 s a holder releases, and the request is granted. If the script polls again
// at 45 s, it collects the lease, whose 10 minutes begin then. Otherwise the lease expires at 60 s, and is refunded.
//
// The Stay counts from the last poll, and not from the grant. So a thousand callers that have died together block the
// queue for one Stay, and not for a thousand.
//
// The turn makes a lease, because a lease is counted, stored and listed, so the limit needs no new argument. A
// reservation is only in memory, holds for one request at a time, and has no slots.
//
// A policy weighs a poller only at its first call, and again after a failover. Only opening hours also deny later
// polls.
//
// Invariant: no caller knows of an uncollected lease. Only for that reason may it end early, as it does if it is
// revoked or superseded, or its semaphore is paused or outside its opening hours.

// ReasonUncollected is the Ended.Reason of an uncollected lease that has expired because no poll came for it.
const ReasonUncollected = "its caller did not come back to collect it"

// polls reports whether the latest acquire of the waiter r had a Stay.
func (r *request) polls() bool { return r.waiter.stay > 0 }

// hasCaller reports whether a caller waits for the answer to r, which must not have been granted.
func (r *request) hasCaller() bool { return r.state != statePlaceKept && !r.waiter.betweenPolls }

// CheckCredentials sets the function that reports whether an Acquire.Credential may still take permits of the
// semaphores. Between two polls, no server watches the token of a request. So mayStay is asked when the request's turn
// comes, and a request that nobody could collect leaves the queue. mayStay must not change the State.
func (s *State) CheckCredentials(mayStay func(credential string, semaphores []string) bool) {
	s.mayStay = mayStay
}

// hasLostToken reports whether the waiter r is between two polls, and its token no longer allows the next poll.
func (s *State) hasLostToken(r *request) bool {
	w := r.waiter
	return w.betweenPolls && w.credential != "" && s.mayStay != nil &&
		!s.mayStay(w.credential, r.askedFor().semaphoreNames())
}

// validateStay is the part of Validate that concerns Stay.
func (a *Acquire) validateStay() error {
	switch {
	case a.Stay == 0:
		return nil
	case a.Stay < StayMin || a.Stay > StayMax:
		return invalid("stay", "must be %v to %v, not %v; poll more often than that", StayMin, StayMax, a.Stay)
	case a.Key == "" || a.Key == a.Call.ID: // A library uses Call.ID as the key if its user has chosen none.
		return invalid("stay", "needs a key that is the same in each call, such as the id of your job")
	case a.Consume:
		return invalid("stay", "cannot be combined with consume; send a wait, or acquire with stay and then release")
	case a.AllFree:
		return invalid("stay", "cannot be combined with all_free, which never queues; ask for a number of permits")
	case a.SupersedeHolders:
		return invalid("stay", "cannot be combined with supersede_holders; send a wait, or only supersede")
	case a.Supersede != "" && a.Stay > EndedKept:
		// A superseded request that came back after it was forgotten would count as the newest of its group.
		return invalid("stay",
			"must be at most %v with supersede, not %v; poll more often than that", EndedKept, a.Stay)
	}
	return nil
}

// checkStay refuses a Stay that is longer than the lease's TTL. So a caller that never comes back blocks permits no
// longer than a holder that dies. If a policy has set the TTL, which the caller cannot know, Stay is shortened instead.
func checkStay(a *Acquire, semaphores []*semaphore) *Error {
	if a.Stay == 0 || a.Weighed {
		return nil
	}
	ttl := leaseTTL(a, semaphores)
	if a.Stay > ttl {
		return invalid("stay",
			"must be at most the lease's ttl, which is %v; send a ttl of %v or more, or a shorter stay", ttl, a.Stay)
	}
	return nil
}

// setStay sets the Stay of a refusal, and shortens its RetryAfter so that following it cannot cost the place.
func (r *Refusal) setStay(stay time.Duration) {
	if stay > 0 {
		r.Stay = stay
		r.RetryAfter = min(r.RetryAfter, stay/2)
		r.CautiousRetryAfter = min(r.CautiousRetryAfter, stay/2)
	}
}

// waitForNextPoll keeps r in the queue for its Stay, after a poll has ended. It resets all that belonged to that poll,
// so that any caller with the key can continue the request.
func (s *State) waitForNextPoll(r *request) {
	r.waiter.betweenPolls = true
	r.waiter.deadline = s.now + r.waiter.stay
	// A delayed attempt of this poll must not take over from the next poll, even after a failover has dropped r.
	s.requests.voidAttemptsBefore(r.call, r.key.user, r.memory.User())
	r.lease.Kept = false
	r.revocable = false
	r.exclusiveKey = exclusiveKey{}
	r.memory.Resize(r.footprint())
	s.stopAlarm(&r.waiter.timeout)
	s.setAlarm(&r.waiter.timeout, r.waiter.deadline)
}

// resumeStay makes the acquire a the caller of the waiter r, and applies its Stay, which may be 0.
func (s *State) resumeStay(r *request, a *Acquire) {
	if r.waiter.betweenPolls {
		r.waiter.betweenPolls = false
		r.setCaller(a)
		r.memory.Resize(a.Footprint())
	}
	r.waiter.credential = a.Credential
	stay := min(a.Stay, r.shortestTTL())
	if stay == r.waiter.stay || r.waiter.supersedesHolders { // A request that supersedes holders never polls.
		return
	}
	count := func(change func(*semaphore, *request)) {
		for _, sem := range r.semaphores {
			change(sem, r)
		}
		for _, m := range r.standIns() {
			change(m.semaphores[0], m)
		}
	}
	count(s.queues.uncountWaiter) // Pollers and other waiters are counted separately.
	r.waiter.stay = stay
	count(s.queues.countWaiter)
}

// setCaller restores the fields that waitForNextPoll has reset. The poll a may come from another machine than the last
// one, so the holder changes too. The lease of r must not be shared with callers yet.
func (r *request) setCaller(a *Acquire) {
	r.lease.Holder = a.Holder
	r.lease.Kept = a.Keep
	r.revocable = a.Revocable
	r.exclusiveKey = exclusiveKey{on: a.exclusive()}
}

// collect hands the uncollected lease of r to the poll a, as if it were granted now. HoldMax and MinHold limit the
// duration of the work, which begins only now. So the lease gets a new grant time, and with it a new fence.
func (s *State) collect(r *request, a *Acquire) {
	if a.ID != r.latestAcquireID {
		s.requests.setLatestAcquire(r, a)
		s.requests.setCall(r, a.Call)
		s.requests.registerIDs(r)
	}
	l := s.leases.unscheduleAndClone(r)
	l.Uncollected = false
	l.Waited += s.now - l.Granted
	l.Granted = s.now
	l.End = leaseEnd(s.now, l.TTL)
	r.setCaller(a)
	r.waiter = nil
	r.memory.Resize(r.footprint())
	s.leases.raiseFence(r) // This also schedules the expiry.

	granted := *r.lease
	granted.Report = s.budgets.report(r.semaphores, granted.Permits, a.Cost, a.Rate != nil)
	s.emit(Event{ID: a.ID, Granted: &granted})
}

// pausedOrDisabled reports whether an operator has paused a semaphore of the lease of r, or disabled one of its slots.
// A slot also counts as disabled if the semaphore lists its slots by name, and that slot is not among them.
func (r *request) pausedOrDisabled() bool {
	return slices.ContainsFunc(r.semaphores, func(sem *semaphore) bool {
		p := r.permits(sem)
		lacksNames := sem.pool.Named() && len(p.SlotNames) == 0
		return sem.pausedOrDisabled() || sem.pool.AnyDisabled(p.Slots) || lacksNames
	})
}

// mayCollect reports whether work may start now under the uncollected lease of r.
//
// An operator pauses a semaphore or disables a slot so that no new work starts, and a collection starts work. A lowered
// limit only asks that use falls as holders finish, so it allows the collection. The check waits for the poll, so a
// pause needs no search for uncollected leases, and one that is over by then costs the poller nothing.
func (s *State) mayCollect(r *request) bool {
	return !r.pausedOrDisabled() && s.denialByHours(r.semaphores) == nil
}

// queueAgain handles a poll a that may not collect the lease of r. It ends that lease, and treats a as a new request at
// the old position of r. If a failover has lost what a policy decided for r, the policy must run again. queueAgain then
// changes nothing and returns true, as Acquire does. A promotion does not return, since it is good for one grant.
func (s *State) queueAgain(r *request, a *Acquire) (needsPolicy bool) {
	again := *a
	again.Arrival = r.lease.arrival()
	again.Told = Never // Never is the largest time, so the leader accepts Arrival, however old it is.
	again.Stay = min(a.Stay, r.lease.TTL)
	// If a policy has decided, the decision is not lost. With Any, those for the other names are.
	if r.waiter != nil && r.waiter.weighed && !a.Any {
		r.copyPolicyDecision(&again)
	}
	if s.awaitsPolicy(&again, r.semaphores) {
		return true
	}
	delete(r.semaphores[0].queue.lastGrants, r.lease.Permits[0].Tenant) // The tenant has not had its turn after all.
	// The new request has the key of r, and may have its ID, so nothing of r may be kept for retries.
	s.requests.freeKey(r)
	reason := "the opening hours ended before its caller came back"
	if r.pausedOrDisabled() {
		reason = "a semaphore was paused or a slot was disabled before its caller came back"
	}
	s.expireEarly(r, reason)
	return s.acquireNew(&again)
}

// copyPolicyDecision sets in a what the policies decided for r, which has an uncollected lease.
func (r *request) copyPolicyDecision(a *Acquire) {
	a.MarkWeighed(a)
	a.Policy = r.lease.Policy
	a.TTL = r.lease.TTL
	a.Priority = int(r.waiter.priority)
	a.Cost = r.waiter.cost
	a.Wants = nil
	for _, p := range r.lease.Permits {
		a.Wants = append(a.Wants, Want{Semaphore: p.Semaphore, Permits: p.Requested, Weight: p.Weight, Note: p.Note})
	}
}

// arrival returns when the request for l first joined a queue. Unlike request.arrival, it survives every failover.
func (l *Lease) arrival() time.Duration { return l.Granted - l.Waited }

// expireEarly ends an uncollected or replaced lease now, as if it had expired. The reason is shown in the history.
func (s *State) expireEarly(r *request, reason string) {
	r.endReason = reason
	s.endLease(r, EndExpired)
}

// refundUncollected is called before an uncollected lease ends. Nobody has used the lease, so it costs nothing.
func (s *State) refundUncollected(r *request, endCause string) {
	if endCause == EndExpired && r.endReason == "" {
		r.endReason = ReasonUncollected
	}
	r.skipsMinHold = true
	r.waiter = nil
	s.refund(r)
}
