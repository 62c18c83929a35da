package semaphore

import (
	"container/list"
	"slices"
	"time"
)

// A shop that has a lock for each order leaves many idle names behind, each for an hour (UnusedKept). When a request
// would be refused for lack of room, the longest idle name of the same user is forgotten early instead. Say at most 3
// semaphores may be created, and anna has used a, b and c in this order. Her request for d forgets a. A request of bob
// never does, since he could then create a with another limit.
//
// A user who keeps to a rate often has a full bucket, and might not get the name back from a crowd. So a new name
// replaces a name with a rate only if that has not been used for a minute (idleKept).
//
// Invariant: a name is forgotten early only if callers define it, and nothing but that definition is lost. See
// forgettableAt. The names of templates can be made again, so anybody may evict them (memory_idle.go).

// idleKey identifies a list of idle names. Names with a rate have their own list, because they have their own room.
type idleKey struct {
	user, realm string
	hasRate     bool
}

// idleList has semaphores that were idle when they were put there, the longest idle first. A semaphore stays listed
// when it is used again, so firstForgettable checks each entry.
type idleList struct {
	list.List
	key idleKey
}

// listIdle puts a semaphore at the end of its creator's list, unless it is listed already or cannot be forgotten.
func (s *State) listIdle(sem *semaphore) {
	if sem.idleList != nil || !sem.definedByCallers() || sem.mustStayLoaded() {
		return
	}
	key := idleKey{user: sem.creator, realm: sem.creatorRealm, hasRate: sem.def.HasBudgets()}
	sem.idleList = s.idleLists[key]
	if sem.idleList == nil {
		sem.idleList = &idleList{key: key}
		s.idleLists[key] = sem.idleList
	}
	sem.idleEntry = sem.idleList.PushBack(sem)
}

// unlistIdle takes a semaphore off its list, if it is on one. Its next use or alarm lists it again.
func (s *State) unlistIdle(sem *semaphore) {
	if sem.idleList == nil {
		return
	}
	sem.idleList.Remove(sem.idleEntry)
	if sem.idleList.Len() == 0 {
		delete(s.idleLists, sem.idleList.key)
	}
	sem.idleList, sem.idleEntry = nil, nil
}

// forgettableAt returns from when on a listed semaphore may be forgotten. It is Never while the semaphore is held,
// awaited or paused.
func (s *State) forgettableAt(sem *semaphore) time.Duration {
	if sem.mustStayLoaded() || s.wouldLoseState(sem) {
		return Never
	}
	at := max(sem.budgets.FullAt(), sem.rateHistory.neededUntil(), sem.usageAwaitedUntil)
	if s.waitersMayReturn(sem) {
		at = max(at, s.loadedAt+ReturnMax)
	}
	return at
}

// awaitLateUsage keeps the budgets of r, which has ended, for as long as its holder may report what it has used.
func awaitLateUsage(r *request) {
	for _, sem := range r.semaphores {
		if r.awaitsUsage && sem.def.HasBudgets() {
			sem.usageAwaitedUntil = max(sem.usageAwaitedUntil, r.endedAt+EndedKept)
		}
		if r.awaitsUsage && sem.hasChargedAddedRates(r) {
			sem.added.ratesUsedAt = max(sem.added.ratesUsedAt, r.endedAt)
		}
	}
}

// firstForgettable returns the first semaphore of a list that may be forgotten now and that a does not want, or nil.
// It stops at a semaphore that was used within unusedFor, since the list is roughly in the order of use.
// It unlists the semaphores that must stay, so that the next search does not pass them again.
func (s *State) firstForgettable(a *Acquire, hasRate bool, unusedFor time.Duration) *semaphore {
	idle := s.idleLists[idleKey{user: a.Holder.Principal, realm: a.Holder.Realm, hasRate: hasRate}]
	if idle == nil {
		return nil
	}
	for entry := idle.Front(); entry != nil; {
		sem := entry.Value.(*semaphore)
		entry = entry.Next()
		if s.now < sem.usedAt+unusedFor {
			return nil
		}
		if at := s.forgettableAt(sem); at > s.now {
			s.unlistIdle(sem)
			s.setAlarm(&sem.alarm, at)
		} else if !slices.ContainsFunc(a.Wants, func(want Want) bool { return want.Semaphore == sem.name }) {
			return sem
		}
	}
	return nil
}

// forgetLongestIdle drops the longest idle name of the user of a, and reports whether there was one. A name with a rate
// must not have been used within rateUnusedFor.
func (s *State) forgetLongestIdle(a *Acquire, rateUnusedFor time.Duration) bool {
	sem := s.firstForgettable(a, false /* hasRate */, 0 /* unusedFor */)
	withRate := s.firstForgettable(a, true /* hasRate */, rateUnusedFor)
	if sem == nil || (withRate != nil && withRate.usedAt < sem.usedAt) {
		sem = withRate
	}
	if sem != nil {
		s.drop(sem)
	}
	return sem != nil
}
