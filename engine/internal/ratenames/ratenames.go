// Package ratenames keeps a flood of new names with a rate from harming other names.
//
// A web service names a rate for each visitor, so outsiders decide how many names it has. None can be dropped before
// it has refilled. So one user's names with a rate get only half of the semaphores and of the memory, which is that
// user's room. This package decides who gets in when a flood has filled the room.
//
// Invariant: a flood of new names harms only new names of its own route. A route is a name up to its last slash.
// engine/semaphore/RATIONALE.md has the bounds of that invariant.
//
// Say the room is 50,000 names, and a flood fills it at login/.
//
//   - login/anna was used within the last minute, so it stays, although its bucket is full.
//   - search/bob is new, and its route is small. It gets in by a reserve of 6,250 names, which routes share as users
//     share that of an Allowance. So search/ can get 5,000 names, and a third route 1,000.
//   - login/carl has paused, and was forgotten. The leader still has a hash of the name, and admits it as overflow.
//   - login/dora is new, and is refused, unless its rate is quick. Then it is admitted as overflow too, but leaves
//     as soon as it has refilled, and has been idle for a second.
//
// The overflow of a route counts as a route of its own in the reserve.
package ratenames

import (
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/permitd/permitd/engine/internal/overload"
)

// reportedFrom is the fraction from which Room.Used reports a user.
const reportedFrom = 0.5

// Room counts the names with a rate. It is not safe for concurrent use.
type Room struct {
	// Names and Bytes are the parts of allNames and allBytes that names with a rate take.
	Names, Bytes       overload.Allowance
	allNames, allBytes *overload.Allowance
	// Routes divides Names by route.
	Routes Routes
	// formerVisitors has the names that have left lately after a single use, and formerRegulars has the others. So a
	// flood of one-time visitors pushes out no regular user.
	formerVisitors, formerRegulars recentNames
	// askedAt has the users who are running out of room, and when each last asked for a new name.
	askedAt map[string]time.Duration
}

// New returns a room that gives each user half of these allowances.
func New(names, bytes *overload.Allowance) *Room {
	return &Room{
		Names: overload.PartOf(names), Bytes: overload.PartOf(bytes), allNames: names, allBytes: bytes,
		Routes: Routes{}, askedAt: map[string]time.Duration{},
	}
}

// IsFull reports whether a user has taken the whole room.
func (room *Room) IsFull(user string) bool { return room.usedBy(user) >= 1 }

// Admit reports whether there is room for a further name in its route, and notes for Used that the user has asked.
func (room *Room) Admit(now time.Duration, user, name string) bool {
	used := room.usedBy(user)
	if used >= reportedFrom {
		room.askedAt[user] = now
	}
	return used < 1 || room.fitsReserve(routeOf(user, name, false /* isOverflow */))
}

// AdmitsOverflow reports whether the overflow of a name's route has room for it.
func (room *Room) AdmitsOverflow(user, name string) bool {
	return room.fitsReserve(routeOf(user, name, true /* isOverflow */))
}

// Remember notes a name that has left. At least the last size regulars are kept, and as many others.
func (room *Room) Remember(name string, isRegular bool, size int) {
	if isRegular || room.Remembers(name) {
		room.formerRegulars.add(name, size)
	} else {
		room.formerVisitors.add(name, size)
	}
}

// Remembers reports whether a name has left lately.
func (room *Room) Remembers(name string) bool {
	return room.formerRegulars.has(name) || room.formerVisitors.has(name)
}

// Used returns the used fraction of the room, for the users who have taken half, and asked for more within an hour.
func (room *Room) Used(now time.Duration) map[string]float64 {
	byUser := map[string]float64{}
	for user, at := range room.askedAt {
		used := room.usedBy(user)
		if used >= reportedFrom && now-at < time.Hour {
			byUser[user] = used
		} else {
			delete(room.askedAt, user)
		}
	}
	return byUser
}

// fitsReserve reports whether a route may have a further name, although its user's room is full.
func (room *Room) fitsReserve(key routeKey) bool {
	names := room.Names.UsedBy(key.user)
	size := int(float64(names)/room.usedBy(key.user) + 0.5) // This is in names, also if the memory limits them.
	own := 0
	if r := room.Routes[key]; r != nil {
		own = r.names
	}
	return overload.FitsReserve(overload.WithReserve(size), names+1, own)
}

// usedBy returns which fraction of its room for names with a rate a user has taken. That room is half
// of the limit of semaphores, and half of the memory.
func (room *Room) usedBy(user string) float64 {
	used := float64(room.Names.UsedBy(user)) / float64(room.allNames.Limit)
	if room.allBytes.Limit > 0 {
		used = max(used, float64(room.Bytes.UsedBy(user))/float64(room.allBytes.Limit))
	}
	return 2 * used
}

// routeKey identifies the names that compete for the reserve as one.
type routeKey struct {
	user, path string
	isOverflow bool
}

// Route counts the names of one route.
type Route struct {
	routeKey
	names int
}

// routeOf returns the route of a name. The slash of an IPv6 network, as in login/2001:db8::/64, does not count.
func routeOf(user, name string, isOverflow bool) routeKey {
	name = strings.TrimSuffix(name, "::/64")
	return routeKey{user: user, path: name[:strings.LastIndexByte(name, '/')+1], isOverflow: isOverflow}
}

// Routes has the routes that are not empty.
type Routes map[routeKey]*Route

// Join counts a name in its route, which it returns for Leave.
func (routes Routes) Join(user, name string, isOverflow bool) *Route {
	key := routeOf(user, name, isOverflow)
	r := routes[key]
	if r == nil {
		r = &Route{routeKey: key}
		routes[key] = r
	}
	r.names++
	return r
}

// Leave undoes a Join.
func (routes Routes) Leave(r *Route) {
	r.names--
	if r.names == 0 {
		delete(routes, r.routeKey)
	}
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
