package semaphore

import (
	"strconv"
	"testing"
	"time"
)

// newChain returns a state in which the locks 0 to length are held, and a request waits for each pair of neighbours.
func newChain(length int) *State {
	s := New(length + 1)
	lock := func(i int) Want { return Want{Semaphore: strconv.Itoa(i), Permits: 1} }
	for i := range length + 1 {
		s.Acquire(0, Acquire{ID: "holder" + strconv.Itoa(i), Wants: []Want{lock(i)}, Limit: 1})
	}
	for i := range length {
		wait := time.Second + time.Duration(i) // The oldest request times out first.
		s.Acquire(0, Acquire{ID: "pair" + strconv.Itoa(i), Wants: []Want{lock(i), lock(i + 1)}, Wait: wait})
	}
	return s
}

// In a chain, every second request reserves. If those had to change roles whenever the oldest left, a round in which
// all leave would take quadratic time. Each new reservation allocates, so allocations count that work without a clock.
func TestTheWorkOfDrainingAChainGrowsLinearly(t *testing.T) {
	release := func(s *State, lock int) {
		if _, err := s.Release(0, Ref{ID: "holder" + strconv.Itoa(lock)}, 0); err != nil {
			t.Fatal(err)
		}
	}
	releaseInOrder := func(s *State, length int) {
		for i := range length + 1 {
			release(s, i)
		}
	}
	for name, drain := range map[string]func(s *State, length int){
		"the waiters time out":         func(s *State, _ int) { s.Expire(2 * time.Second) },
		"the holders release in order": releaseInOrder,
		"the holders release in reverse order": func(s *State, length int) {
			for i := range length + 1 {
				release(s, length-i)
			}
		},
		"the waiters time out in a recovery pause": func(s *State, length int) {
			s.BeginRecoveryPause(time.Minute)
			releaseInOrder(s, length)
			s.Expire(2 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			work := func(length int) float64 {
				return testing.AllocsPerRun(1, func() { drain(newChain(length), length) })
			}

			if growth := work(500) / work(50); growth > 15 {
				t.Errorf("ten times the chain takes %.1f times the allocations, want at most 15", growth)
			}
		})
	}
}
