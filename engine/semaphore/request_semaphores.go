package semaphore

import (
	"cmp"
	"fmt"
)

// This file gives a new request its semaphores, in two steps. Say a request names the limit 4 for db, which does not
// exist. wantedSemaphores makes a preview of db (semaphore_find.go), and checks the request against it. Only after all
// other checks have passed does create add db to the state. So a request that fails leaves no semaphore behind.

// wantedSemaphores returns the semaphores of a new request, or the reason why they cannot serve it. It makes those that
// do not exist, but does not add them to the state, since the request may still fail.
func (s *State) wantedSemaphores(a *Acquire) ([]*semaphore, *Error) {
	found := make([]*semaphore, len(a.Wants))
	made := 0
	for i, want := range a.Wants {
		sem, ok := s.semaphores.Get(want.Semaphore)
		if !ok {
			made++
			sem = s.fromTemplate(want.Semaphore)
		}
		sem, err := s.asDefinedBy(a, want.Semaphore, sem)
		if err != nil {
			return nil, err
		}
		if err := sem.limitMismatch(a); err != nil {
			return nil, err
		}
		permits := requestedPermits(a, i, sem)
		wantsSeveral := len(a.Wants) > 1
		if err := sem.checkServable(&permits, wantsSeveral); err != nil {
			return nil, err
		}
		if err := sem.checkAllFree(a); err != nil {
			return nil, err
		}
		if sem.mayAdd(a) {
			if err := s.checkAdditions(sem, a, i); err != nil {
				return nil, err
			}
		}
		found[i] = sem
	}
	if err := s.makeRoomForSemaphores(a, made, found); err != nil {
		return nil, err
	}
	return found, cmp.Or(checkTTL(a.TTL, found), checkStay(a, found))
}

// asDefinedBy returns the semaphore of this name as the limit and the rate of a would leave it. sem is the semaphore
// that exists or that a template would make, or nil.
func (s *State) asDefinedBy(a *Acquire, name string, sem *semaphore) (*semaphore, *Error) {
	switch {
	case a.Limit == 0 && a.Rate == nil:
		// A semaphore whose template was deleted takes no new requests. It still takes waiters that come back with
		// their Arrival.
		if sem == nil || (sem.orphaned && a.Arrival == 0) {
			return nil, unknownSemaphore(name)
		}
	case sem == nil || sem.trialIsOver():
		sem = s.newSemaphore(name, a.ownDefinition())
		return sem, s.makeRoomForRate(a, sem)
	case sem.definedByCallers():
		return s.revised(sem, a)
	case s.mayAdopt(sem, a):
		return s.newSemaphore(name, sem.adoptedBy(a)), nil
	}
	return sem, nil
}

// limitMismatch returns an error if the call names a limit that differs from the one with which an earlier request
// created sem. A limit that an operator has set wins without an error.
func (sem *semaphore) limitMismatch(a *Acquire) *Error {
	limit := sem.def.Limit
	if a.Limit == 0 || a.Limit == limit || !sem.definedByCallers() || sem.mayReplaceLimit(a) {
		return nil
	}
	return limitMismatchError(sem, limit, a.Limit)
}

func limitMismatchError(sem *semaphore, limit, named int) *Error {
	return &Error{
		Kind:      ErrLimitMismatch.Kind,
		Semaphore: sem.name,
		Limit:     limit,
		Yours:     named,
		Detail: fmt.Sprintf("%s has the limit %d, you said %d; all callers must name the same limit; "+
			"to change it, an operator must resize the semaphore, "+
			"as /docs/semaphores#a-new-limit-in-your-code explains; see `permitd get NAME`", sem.name, limit, named),
	}
}

// create adds sem, which wantedSemaphores has made, to the state and returns it. To make room, create may evict an idle
// semaphore that is not listed in needed.
//
// The name can be taken by a semaphore that the request revises (definition_caller_rate.go) or adopts
// (definition_adopt.go). That semaphore then gets the definition of sem, and is returned instead.
func (s *State) create(sem *semaphore, by *Holder, needed []*semaphore) *semaphore {
	if old, ok := s.semaphores.Get(sem.name); ok {
		if old.ownerless() {
			s.adopt(old, sem.def, by)
		} else {
			old.usedAt = s.now
			s.applyRevision(old, sem.def)
		}
		return old
	}
	if s.idle.Used() >= s.idleLimit() {
		s.evict(needed)
	}
	sem.creator = by.Principal
	sem.creatorRealm = by.Realm
	s.add(sem)
	return sem
}
