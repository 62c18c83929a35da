package policies

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

// This file keeps one user's bad requests from blocking a policy for everybody. A version of a policy serves only a few
// calls at once, each in a slot of its runner, and a call that crashes or times out holds its slot for long. After such
// a fault, the caller is a suspect: it may use only half of the slots, and gets a circuit breaker.
//
// Say alice's requests for db time out five times in 10 s. Her calls for db then fail at once for 1 s. If the next call
// times out too, they fail for 2 s, then 4 s, and so on. Bob's calls, and hers for other semaphores, go on.

// These constants say when a breaker opens, and for how long.
const (
	// breakerTimeouts is how many timeouts within breakerWindow open a breaker.
	breakerTimeouts = 5
	breakerWindow   = 10 * time.Second
	// breakerOpenMin is how long a breaker stays open at first. The time doubles with each opening in a row.
	breakerOpenMin = time.Second
	breakerOpenMax = time.Minute

	// suspectsMax is how many suspects a runner remembers.
	suspectsMax = 10_000
	// suspectKept is how long a suspect is remembered after its last fault.
	suspectKept = 2 * breakerOpenMax
)

// caller is the unit that faults are blamed on: one user of one semaphore. shadow is set if the policy is only on trial
// there. Such calls count separately, so that they cannot affect the calls whose answers are enforced.
type caller struct {
	semaphore, user string
	shadow          bool
	// awaitsCompiler is set while the module waits to be compiled, so that faults from that time do not count later.
	awaitsCompiler bool
}

// suspect is a caller whose requests have made the module fail lately.
type suspect struct {
	breaker
	// slots has an element for each call under way. Replacing crashed instances is slow, and must not take all of the
	// runner's slots.
	slots chan struct{}
	// lastFault is guarded by suspects.mu.
	lastFault time.Time
	// refused counts the calls that have arrived at the open breaker. wouldOverload resets it.
	refused atomic.Int64
}

// wouldOverload reports whether the calls that the breaker has refused since the last probe would have exceeded the
// suspect's slots, if each had taken callTime.
func (s *suspect) wouldOverload(callTime time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.refused.Swap(0))*callTime > time.Duration(cap(s.slots))*s.openFor
}

// suspects is the set of one runner's suspects. The zero value is ready, and safe for concurrent use.
type suspects struct {
	mu  sync.RWMutex
	all map[caller]*suspect
}

// find returns nil for a caller without recent faults.
func (s *suspects) find(who caller) *suspect {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if found := s.all[who]; found != nil && time.Since(found.lastFault) < suspectKept {
		return found
	}
	return nil
}

// recordFault notes a fault. From now on the caller may have at most slots calls under way.
func (s *suspects) recordFault(who caller, slots int) *suspect {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	found := s.all[who]
	if found == nil || now.Sub(found.lastFault) >= suspectKept {
		// Forget the expired suspects, and an arbitrary one if the map is full.
		maps.DeleteFunc(s.all, func(_ caller, old *suspect) bool {
			return now.Sub(old.lastFault) >= suspectKept || len(s.all) >= suspectsMax
		})
		if s.all == nil {
			s.all = map[caller]*suspect{}
		}
		found = &suspect{slots: make(chan struct{}, slots)}
		s.all[who] = found
	}
	found.lastFault = now
	return found
}

// breaker is a circuit breaker for calls that time out. While it is open, calls fail at once. Then one call is let
// through, the probe: if that times out too, the breaker stays open for twice as long; if not, it closes.
// While a module awaits the compiler, runner.answer also reports a good probe as a timeout if suspect.wouldOverload.
type breaker struct {
	// mu guards the fields that follow.
	mu sync.Mutex
	// timeouts is a ring buffer with the times of the latest timeouts, and next is the index of the oldest.
	timeouts [breakerTimeouts]time.Time
	next     int
	// openFor is how long the breaker was last opened for. It is 0 while the breaker is closed.
	openFor   time.Duration
	openUntil time.Time
	probing   bool
	lastCrash time.Time
}

// refuses reports whether allow would refuse a call.
func (b *breaker) refuses(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.openFor > 0 && (now.Before(b.openUntil) || b.probing)
}

// allow reports whether a call may be made, and whether it is a probe. After a probe, recordResult or recordCrash must
// be called.
func (b *breaker) allow(now time.Time) (allowed, probe bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.openFor == 0 {
		return true, false
	}
	if now.Before(b.openUntil) || b.probing {
		return false, false
	}
	b.probing = true
	return true, true
}

// recordCrash closes the breaker, and keeps it closed for breakerWindow. On a busy machine, a call that is about to
// crash may run out of time before it traps. A timeout soon after a crash is therefore probably another crash.
func (b *breaker) recordCrash(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lastCrash = now
	b.close()
}

// close lets calls through again, and forgets earlier timeouts. The caller holds mu.
func (b *breaker) close() {
	b.probing = false
	b.openFor = 0
	b.timeouts = [breakerTimeouts]time.Time{}
}

// recordResult notes a call that answered or timed out. Calls that began before the breaker opened change nothing.
func (b *breaker) recordResult(now time.Time, timedOut, probe bool) {
	if !timedOut && !probe {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case now.Sub(b.lastCrash) <= breakerWindow: // The breaker stays closed after a crash. See recordCrash.
	case probe && timedOut:
		b.probing = false
		b.openFor = min(2*b.openFor, breakerOpenMax)
		b.openUntil = now.Add(b.openFor)
	case probe:
		b.close()
	case b.openFor == 0:
		b.timeouts[b.next] = now
		b.next = (b.next + 1) % breakerTimeouts
		if oldest := b.timeouts[b.next]; !oldest.IsZero() && now.Sub(oldest) <= breakerWindow {
			b.openFor = breakerOpenMin
			b.openUntil = now.Add(b.openFor)
		}
	}
}
