//go:build modelcheck

package semaphore

import (
	"fmt"
	"maps"
	"slices"
)

// AppendOwnership appends a description of who owns which request, without any times. It also describes the tombstones
// that these keys, calls and acquires of the holder have left. It exists only with the build tag modelcheck, for the
// search in package engine, which must recognize a state that it has seen.
func (s *State) AppendOwnership(b []byte, by Holder, names []string) []byte {
	for _, id := range slices.Sorted(maps.Keys(s.requests.ids)) {
		r := s.requests.ids[id]
		b = fmt.Appendln(b, id, r.id, r.state, r.endCause, r.key.name, r.call, r.mayBeInUse)
		b = fmt.Appendln(b, r.latestAcquireID, r.formerAcquireIDs, r.displacedCalls)
		x := r.exclusiveKey
		b = fmt.Appendln(b, x.on, x.disconnected, x.takeoverAt > 0, x.takeoverAt > s.now)
		if r.lease != nil {
			b = fmt.Appendln(b, r.lease.Attach, r.lease.Kept, r.lease.Uncollected)
		}
		if r.waiter != nil {
			b = fmt.Appendln(b, r.waiter.betweenPolls, r.waiter.timedOutBefore, r.arrival < s.pauses.loadedAt)
		}
	}
	for _, name := range names {
		idHasEnded := s.requests.findEnded(name) != nil
		keyHasEnded := s.requests.findEnded(by.qualifiedUser(), name) != nil
		b = fmt.Appendln(b, s.requests.firstValidAttempt(by.qualifiedUser(), name), idHasEnded, keyHasEnded)
	}
	for _, sem := range s.catalog.semaphores.Values() {
		b = fmt.Appendln(b, sem.failover.hadWaiters, sem.failover.waitedLately)
	}
	return fmt.Appendln(b, s.pauses.gathering)
}
