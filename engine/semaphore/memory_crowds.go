package semaphore

import (
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/permitd/permitd/engine/internal/overload"
)

// A web service names a rate for each visitor, so outsiders decide how many names it has. None can be dropped before
// it has refilled. So one user's names with a rate get only half of the semaphores and of the memory, which is that
// user's room. This file decides who gets in when a crowd has filled the room.
//
// Invariant: a crowd of new names harms only new names of its own route. A route is a name up to its last slash.
// RATIONALE.md has the bounds of that invariant.
//
// Say the room is 50,000 names, and a crowd fills it at login/.
//
//   - login/anna was used within the last minute, so it stays, although its bucket is full (memory_forget_early.go).
//   - search/bob is new, and its route is small. It gets in by a reserve of 6,250 names, which routes share as users
//     share that of an Allowance. So search/ can get 5,000 names, and a third route 1,000.
//   - login/carl has paused, and was forgotten. The leader still has a hash of the name, and admits it as overflow.
//   - login/dora is new, and is refused, unless its rate is quick. Then it is admitted as overflow too, but leaves
//     as soon as it has refilled, and has been idle for a second.
//
// The overflow of a route counts as a route of its own in the reserve.

const (
	// A rate is quick if it refills a call within quickRefill. An overflow name with such a rate stays that long.
	quickRefill = time.Second
	// rateRoomReported is the fraction from which RateRoomUsed reports a user.
	rateRoomReported = 0.5
)

// routeKey identifies the names that compete for the reserve as one.
type routeKey struct {
	user, path string
	isOverflow bool
}

// route counts names in State.rateNames.
type route struct {
	routeKey
	names int
}

// routeOf returns the route of a name. The slash of an IPv6 network, as in login/2001:db8::/64, does not count.
func routeOf(user, name string, isOverflow bool) routeKey {
	name = strings.TrimSuffix(name, "::/64")
	return routeKey{user: user, path: name[:strings.LastIndexByte(name, '/')+1], isOverflow: isOverflow}
}

// joinRoute counts sem in its route.
func (s *State) joinRoute(sem *semaphore) {
	key := routeOf(sem.creator, sem.name, sem.isOverflow)
	sem.route = s.routes[key]
	if sem.route == nil {
		sem.route = &route{routeKey: key}
		s.routes[key] = sem.route
	}
	sem.route.names++
}

// leaveRoute undoes joinRoute, if sem is in a route, and remembers the name.
func (s *State) leaveRoute(sem *semaphore) {
	if sem.route == nil {
		return
	}
	sem.route.names--
	if sem.route.names == 0 {
		delete(s.routes, sem.route.routeKey)
	}
	switch {
	case sem.hasOnlyQuickRates(): // Such a name may overflow anyway, and would soon push the others out.
	case sem.granted > 1 || sem.isOverflow || s.isFormerName(sem.name):
		s.formerRegulars.add(sem.name, s.namesThatFit())
	default:
		s.formerVisitors.add(sem.name, s.namesThatFit())
	}
	sem.route, sem.isOverflow = nil, false
}

func (s *State) isFormerName(name string) bool {
	return s.formerRegulars.has(name) || s.formerVisitors.has(name)
}

// namesThatFit returns about how many semaphores requests can create.
func (s *State) namesThatFit() int {
	if s.memoryMax == 0 {
		return s.created.Limit
	}
	return min(s.created.Limit, s.memoryMax/semaphoreBytes)
}

// hasOnlyQuickRates reports whether callers define sem with rates, and each refills a call within quickRefill.
func (sem *semaphore) hasOnlyQuickRates() bool {
	for _, b := range sem.def.LimitsOrNone().Budgets {
		if b.Per/time.Duration(b.Amount) > quickRefill {
			return false
		}
	}
	return sem.hasCallersRate()
}

// mayOverflow reports whether sem is a preview that has only quick rates, or whose name was forgotten lately. A name of
// a template stays in memory after its added rates have expired, and may overflow then too.
func (s *State) mayOverflow(sem *semaphore) bool {
	if sem.wasAdded() {
		return sem.template != ""
	}
	return sem.hasOnlyQuickRates() || s.isFormerName(sem.name)
}

// makeRoomForRate is admitRate, but first forgets idle names of the same user while the room is full. It notes in sem
// whether sem gets in only as overflow.
func (s *State) makeRoomForRate(a *Acquire, sem *semaphore) *Error {
	if a.Rate == nil {
		return nil
	}
	user := a.Holder.Principal
	for n := 0; n < itemsPerSlice && s.rateRoomUsedBy(user) >= 1; n++ {
		idle := s.firstForgettable(a, true /* hasRate */, idleKept)
		if idle == nil {
			break
		}
		s.drop(idle)
	}
	err := s.admitRate(a, sem.name)
	sem.isOverflow = err != nil && s.mayOverflow(sem) && s.fitsRateReserve(routeOf(user, sem.name, true /* isOverflow */))
	if sem.isOverflow {
		return nil
	}
	return err
}

// admitRate returns an error if a names a rate, and there is no room for a further name with a rate in this route.
func (s *State) admitRate(a *Acquire, name string) *Error {
	if a.Rate == nil {
		return nil
	}
	user := a.Holder.Principal
	used := s.rateRoomUsedBy(user)
	if used >= rateRoomReported {
		s.namedRateAt[user] = s.now
	}
	if used < 1 || s.fitsRateReserve(routeOf(user, name, false /* isOverflow */)) {
		return nil
	}
	return &Error{
		Kind: ErrTooMany.Kind,
		Detail: "your user's names with a rate fill half of the room for semaphores, " +
			"so no further name can get a rate; many names need a template with a rate, see /docs/semaphores#templates",
	}
}

// fitsRateReserve reports whether a route may have a further name, although its user's room is full.
func (s *State) fitsRateReserve(key routeKey) bool {
	names := s.rateNames.UsedBy(key.user)
	room := int(float64(names)/s.rateRoomUsedBy(key.user) + 0.5) // This is in names, also if the memory limits them.
	own := 0
	if r := s.routes[key]; r != nil {
		own = r.names
	}
	return overload.FitsReserve(overload.WithReserve(room), names+1, own)
}

// rateRoomUsedBy returns which fraction of its room for names with a rate a user has taken. That room is half
// of the limit of semaphores, and half of the memory.
func (s *State) rateRoomUsedBy(user string) float64 {
	used := float64(s.rateNames.UsedBy(user)) / float64(s.created.Limit)
	if s.memory.Limit > 0 {
		used = max(used, float64(s.rateMemory.UsedBy(user))/float64(s.memory.Limit))
	}
	return 2 * used
}

// RateRoomUsed returns, by user, the used fraction of the room for names that get their rate from a request. From 1 on,
// the new names of the user's largest routes are refused with ErrTooMany. A user is listed only with at least 0.5, and
// only for an hour after naming a rate for a new name.
func (s *State) RateRoomUsed(now time.Duration) map[string]float64 {
	byUser := map[string]float64{}
	for user, at := range s.namedRateAt {
		used := s.rateRoomUsedBy(user)
		if used >= rateRoomReported && now-at < time.Hour {
			byUser[user] = used
		} else {
			delete(s.namedRateAt, user)
		}
	}
	return byUser
}

// recentNames is a set of the hashes of the names that were added last. A collision only admits a stranger as overflow.
type recentNames struct{ newer, older map[uint32]struct{} }

// add adds a name. The set keeps at least the last size names, and at most twice as many.
func (r *recentNames) add(name string, size int) {
	if r.newer == nil || len(r.newer) >= size {
		r.newer, r.older = map[uint32]struct{}{}, r.newer
	}
	r.newer[uint32(xxhash.Sum64String(name))] = struct{}{}
}

func (r *recentNames) has(name string) bool {
	hash := uint32(xxhash.Sum64String(name))
	_, isNewer := r.newer[hash]
	_, isOlder := r.older[hash]
	return isNewer || isOlder
}
