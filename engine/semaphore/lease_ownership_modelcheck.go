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
	for _, id := range slices.Sorted(maps.Keys(s.requests)) {
		r := s.requests[id]
		b = fmt.Appendln(b, id, r.id, r.state, r.endCause, r.key.name, r.call, r.mayBeInUse)
		b = fmt.Appendln(b, r.latestAcquireID, r.formerAcquireIDs, r.displacedCalls)
		x := r.exclusiveKey
		b = fmt.Appendln(b, x.on, x.disconnected, x.takeoverAt > 0, x.takeoverAt > s.now)
		if r.lease != nil {
			b = fmt.Appendln(b, r.lease.Attach, r.lease.Kept, r.lease.Uncollected)
		}
		if r.waiter != nil {
			b = fmt.Appendln(b, r.waiter.betweenPolls, r.waiter.timedOutBefore, r.arrival < s.loadedAt)
		}
	}
	for _, name := range names {
		idHasEnded, keyHasEnded := s.findEnded(name) != nil, s.findEnded(by.qualifiedUser(), name) != nil
		b = fmt.Appendln(b, s.firstValidAttempt(by.qualifiedUser(), name), idHasEnded, keyHasEnded)
	}
	for _, sem := range s.semaphores.Values() {
		b = fmt.Appendln(b, sem.failover.hadWaiters, sem.failover.waitedLately)
	}
	return fmt.Appendln(b, s.gathering)
}
