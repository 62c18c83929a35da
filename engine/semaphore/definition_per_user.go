package semaphore

import "strings"

// A limiter for web routes has a name for each of its users, such as search/anna, and says so with Acquire.PerUser.
// That has two effects.
//
// First, its limit replaces the one that it has named before. Say a deployment changes the concurrency from 4 to 1,
// while anna runs three requests. They go on, and her next request waits until all three have ended. While old and new
// processes run side by side, the limit alternates, so anna may have up to 4.
//
// Invariant: a request is granted only within the limit that the limit's owner has named last. So the permits in use
// never exceed the largest limit that the owner has named, and nobody else can change that limit.
//
// Second, the name is personal data, and is kept out of the metrics, the log and the warnings. See NameKind.

// mayReplaceLimit reports whether a comes from a limiter of the user who owns the limit that requests have given sem.
// Such a request never gets ErrLimitMismatch.
func (sem *semaphore) mayReplaceLimit(a *Acquire) bool {
	switch {
	case !a.PerUser || !isLimit(a.Limit):
		return false
	case sem.hasAddedLimit():
		return a.Holder.qualifiedUser() == sem.added.LimitOwner
	}
	return sem.definedByCallers() && a.Holder.Principal == sem.creator && a.Holder.Realm == sem.creatorRealm
}

// replacesLimit reports whether the limit of a takes the place of current, which requests have given sem. The limit of
// a waiter that comes back may be older than the current one, so it replaces nothing.
func (s *State) replacesLimit(sem *semaphore, a *Acquire, current int) bool {
	return a.Limit != current && sem.mayReplaceLimit(a) && a.Arrival == 0 && s.now >= sem.queue.rateKeptUntil
}

// NameKind says how many names like a semaphore's there may be, and whether it may contain the ID of a person.
type NameKind uint8

const (
	// NameLasting is a name that an operator has declared, or one with only a limit, such as the lock deploy/prod.
	NameLasting NameKind = iota
	// NameTransient has no slash, and has either a rate from requests or no semaphore. Such names come and go quickly.
	NameTransient
	// NameOfVisitor is like NameTransient, but has a slash. A user's ID may stand on either side of that slash.
	NameOfVisitor
	// NameOfLimiter is from a request with Acquire.PerUser. The user's ID follows the first slash.
	NameOfLimiter
)

// IsPersonal reports whether such a name may contain the ID of a person.
func (k NameKind) IsPersonal() bool { return k == NameOfVisitor || k == NameOfLimiter }

// KindOf returns the kind of a name that no template matches.
func (s *State) KindOf(name string) NameKind {
	if sem, ok := s.semaphores.Get(name); ok {
		return sem.kind()
	}
	return transientKind(name)
}

// kind ignores the template of sem, which may have been deleted since.
func (sem *semaphore) kind() NameKind {
	switch {
	case sem.declared:
		return NameLasting
	case sem.perUser:
		return NameOfLimiter
	case sem.def.HasBudgets() || sem.hasAddedRates():
		return transientKind(sem.name)
	}
	return NameLasting
}

func transientKind(name string) NameKind {
	if strings.Contains(name, "/") {
		return NameOfVisitor
	}
	return NameTransient
}

// GroupOf returns the pattern that stands for a personal name, such as login/* for login/anna. It returns "" for a name
// without a slash.
func GroupOf(name string) string {
	if prefix, _, found := strings.Cut(name, "/"); found {
		return prefix + "/*"
	}
	return ""
}

// NameForLog returns name, or a label in its place if it may contain the ID of a person.
func (s *State) NameForLog(name string) string {
	sem, ok := s.semaphores.Get(name)
	if ok && (sem.kind() == NameOfLimiter || (sem.kind() == NameOfVisitor && sem.hasCallersRate())) {
		return sem.label()
	}
	return name
}

// notePerUser remembers that a limiter has asked for sem.
func (s *State) notePerUser(sem *semaphore) {
	if !sem.perUser {
		sem.perUser = true
		s.markSemaphoreDirty(sem)
	}
}
