package policies

import (
	"testing"
	"testing/synctest"
	"time"
)

// A caller, which is a user of a semaphore, becomes a suspect when a policy fails on its request. Each suspect has a
// circuit breaker. Repeated timeouts open the breaker, which then refuses calls until a probe is answered in time.

// openBreaker records as many timeouts as open a breaker.
func openBreaker(b *breaker, at time.Time) {
	for range breakerTimeouts {
		b.recordResult(at, timedOut, ordinaryCall)
	}
}

// A policy recovers, answers many calls, and times out once. Neither those calls nor the earlier timeouts count. When
// the breaker opens again later, it must again let a probe through.
func TestABreakerThatHasClosedBeginsAfresh(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	for round := range 2 {
		openBreaker(&b, at)
		at = at.Add(breakerOpenMin)
		b.recordResult(at, timedOut, ordinaryCall) // This call began before the breaker opened.
		allowed, probe := b.allow(at)
		if !allowed || !probe {
			t.Fatalf("round %d: got allowed=%t and probe=%t, want a probe", round, allowed, probe)
		}

		b.recordResult(at, answered, probe)
		for range breakerTimeouts {
			b.recordResult(at, answered, ordinaryCall)
		}
		b.recordResult(at, timedOut, ordinaryCall)

		if b.refuses(at) {
			t.Fatalf("round %d: the breaker is open after one new timeout, want it closed", round)
		}
	}
}

// All slots are taken by calls that loop, and their timeouts open the breaker. A new call is then refused without a
// wait, and a call that was already waiting for a slot does not run.
func TestAnOpenBreakerRefusesNewCallsAndThoseThatWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newHost(t, Config{Engine: Interpreter, Slots: 1})
		mustPut(t, h, "p", constantPolicy(1))
		r := h.acquireLoadedRunner("p", "")
		defer r.release()
		r.acquireSlot(r.slots, &request{})
		waiting := make(chan Answer, 1)
		go func() { waiting <- askRunner(r, 1, generousTimeout) }()
		synctest.Wait()

		openBreaker(&r.suspects.recordFault(caller{}, 1).breaker, time.Now())
		late := askRunner(r, 1, generousTimeout)
		releaseSlot(r.slots)

		for name, a := range map[string]Answer{"new": late, "waiting": <-waiting} {
			if faultKind(a) != FaultBreakerOpen {
				t.Errorf("the %s call got %v, want breaker_open", name, a)
			}
		}
	})
}

// One fault must not halve a user's slots for good.
func TestASuspectIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s suspects
		s.recordFault(caller{}, 1)

		time.Sleep(suspectKept)

		if s.find(caller{}) != nil {
			t.Errorf("the caller is a suspect %v after its fault, want it forgotten", suspectKept)
		}
	})
}
