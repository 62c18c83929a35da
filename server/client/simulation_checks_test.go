package client_test

// This file has the checks of TestSimulation. Its callers, in simulation_test.go, record each call and its outcome in
// s.calls, and simulation_faults_test.go records each fault. checkOutcome compares those records with the cluster once
// all is calm. A "try" is an acquire with client.NoWait, and a call has "worked" if its caller got the grant.

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// queueUp lets the operator take all permits, and then queues one waiter for each of some random hosts. The function
// that it returns releases the operator's lease, and checks that the waiters are served in order, whatever has become
// of the template.
func (s *simulation) queueUp(random *rand.Rand) (check func()) {
	ctx := s.t.Context()
	held, err := s.operator.Grant(ctx, queued, client.Request{Permits: 2, TTL: client.Forever})
	s.must(held, err)
	var waiters sync.WaitGroup
	fences := make([]int64, len(clientNames))
	order := random.Perm(len(clientNames))
	count := random.IntN(len(clientNames) + 1)
	for turn, i := range order[:count] {
		waiters.Go(func() {
			l, err := s.hosts[clientNames[i]].Acquire(ctx, queued, client.Request{Permits: 2, Wait: 10 * time.Minute})
			if err != nil {
				s.t.Errorf("%s: the waiter of %s is not served: %v", clock(time.Now()), clientNames[i], err)
				return
			}
			fences[turn] = l.Fence
			_ = l.Release() // A failure shows as the next waiter not being served.
		})
		time.Sleep(20 * latency)
	}
	// A new leader's clock resumes at the last write, so it cannot order those who arrived after that.
	time.Sleep(5 * time.Second)
	return func() {
		time.Sleep(15 * time.Second) // until all have reconnected
		s.must(s.operator.Release(ctx, held.Secret, 0))
		waiters.Wait()
		served := slices.DeleteFunc(fences, func(fence int64) bool { return fence == 0 })
		if !slices.IsSorted(served) {
			s.t.Errorf("got the fences %v in the order of arrival, want them to rise", served)
		}
	}
}

// awaitCancel waits for as long as a client takes to leave a stalled connection. It reports whether the cancel of c
// must have arrived by then: that connection was silent, new ones have worked, and no earlier fault has lengthened the
// client's timeouts.
func (s *simulation) awaitCancel(c *call) bool {
	time.Sleep(2500 * time.Millisecond)
	s.mu.Lock()
	misled := s.lastReadWhileStalled[c.by.name].After(c.ended)
	s.mu.Unlock()
	if misled {
		return false
	}
	affectsCaller := func(f *fault) bool { return f.host == c.by.name || f.concernsServers() }
	faults := s.faultsBetween(c.ended.Add(-10*time.Second), time.Now(), affectsCaller)
	if len(faults) == 0 {
		return true
	}
	onlyAnEarlierStall := len(faults) == 1 && strings.HasPrefix(faults[0].kind, "stall") &&
		faults[0].began.Before(c.ended)
	return onlyAnEarlierStall
}

// missedServer returns a server that would have answered c, if c is a try that failed as unavailable before its time
// was over. Otherwise it returns "".
func (s *simulation) missedServer(c *call) string {
	const (
		lateAnswerTimeout = 15 * time.Second
		recently          = 6 * time.Second
		slowWelcome       = 4500 * time.Millisecond
	)
	isTry := c.way == "acquire" && c.Wait == client.NoWait
	failedEarly := client.IsUnavailable(c.err) && !c.timedOut() && c.ended.Sub(c.began) < lateAnswerTimeout
	if !isTry || !failedEarly {
		return ""
	}
	// A server would have answered unless its recent faults add up to slowWelcome. Being down is always enough.
	for server := range strings.SplitSeq(c.by.servers, ",") {
		affectsRoute := func(f *fault) bool { return f.server == server || f.host == c.by.name }
		var delay time.Duration
		for _, f := range s.faultsBetween(c.ended.Add(-recently), c.ended, affectsRoute) {
			delay += f.ended.Sub(f.began)
			if f.kind == "kill" || f.kind == "restart" {
				delay += slowWelcome
			}
		}
		if delay < slowWelcome {
			return server
		}
	}
	return ""
}

// mayBeLate reports whether something that was sent for c between two times was held up for very long.
func (s *simulation) mayBeLate(c *call, from, to time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.veryLateWrites, func(w write) bool {
		betweenServers := slices.Contains(s.servers, w.from) && slices.Contains(s.servers, w.to)
		onItsPath := users[w.from] == users[c.by.name] || betweenServers
		return onItsPath && !w.at.Before(from) && !w.at.After(to)
	})
}

// exempt reports whether an attempt of c, or its cancel, may have come over a minute late.
func (s *simulation) exempt(c *call) bool { return s.mayBeLate(c, c.began, c.ended.Add(veryLate)) }

// checkOutcome checks all calls and semaphores at the end of a simulation.
func (s *simulation) checkOutcome() {
	if !slices.ContainsFunc(s.calls, func(c *call) bool { return c.worked }) {
		s.t.Error("nobody has worked")
	}
	for _, c := range s.calls {
		if c.isHarmed() && !s.mayBeLate(c, s.began, c.ended) {
			s.t.Errorf("harmed by a call that was given up: %v", c)
		}
		if server := s.missedServer(c); server != "" {
			s.t.Errorf("a try failed although %s works: %v", server, c)
		}
	}
	for _, name := range semaphores {
		s.checkLeases(name)
		s.checkCost(name)
	}
}

// isHarmed reports whether the error of a call is more than a full semaphore, full memory, a bad connection or a
// deleted template explain.
func (c *call) isHarmed() bool {
	if lost, ok := errors.AsType[*client.LostError](c.err); ok {
		return lost.Reason != "expired" && lost.Reason != "disconnected"
	}
	p, refused := errors.AsType[*client.Problem](c.err)
	deleted := c.semaphore == templated && errors.Is(c.err, client.ErrUnknownSemaphore)
	if !refused || deleted || client.IsUnavailable(c.err) {
		return false
	}
	return !slices.Contains([]string{"no_permit", "lease_expired", "too_many_requests"}, p.Kind)
}

// checkLeases checks that nobody waits any more, and that each remaining lease has a known excuse.
func (s *simulation) checkLeases(name string) {
	if waiting := s.status(name).Waiting; waiting > 0 {
		s.t.Errorf("%d requests still wait for %s, want none", waiting, name)
	}
	for l, err := range s.operator.Leases(s.t.Context(), client.LeaseFilter{Semaphore: name}) {
		s.must(l, err)
		calls := slices.DeleteFunc(slices.Clone(s.calls), func(c *call) bool { return c.Holder != l.Holder })
		// REST has no cancel, so a grant whose response was lost stays taken.
		answerLost := calls[0].way == "grant" && !calls[0].worked
		// Another call with the same key may have a lost lease by now, so the client does not release it late.
		lostWithKey := slices.ContainsFunc(calls, func(c *call) bool {
			outage := s.callsEnd.Sub(c.ended) > 10*time.Minute
			return c.Key != "" && c.worked && (c.err != nil || c.unconfirmed && outage)
		})
		excused := answerLost || lostWithKey || slices.ContainsFunc(calls, s.exempt)
		if !calls[0].longLived() || !excused {
			s.t.Errorf("a permit is taken by nobody since %s: %v", clock(l.GrantedAt), calls)
		}
	}
}

// checkCost checks that each budget was charged for all calls that worked, and for none that cannot have been granted.
// Each call costs 1 of one budget. "exact" is for acquires whose cancel must bring a refund, and "consumed" for
// Consume. All other calls pay from "loose", which has no upper bound because their leases may end unseen.
func (s *simulation) checkCost(name string) {
	for _, budget := range []string{"exact", "loose", "consumed"} {
		var least, most int64
		for _, c := range s.calls {
			if c.semaphore != name || c.Cost[budget] == 0 {
				continue
			}
			if c.worked {
				least++
			}
			switch {
			case budget == "loose" || s.exempt(c):
				most = quota
			case c.worked || c.way == "consume" && !c.wasRefused():
				most++
			}
		}
		if charged := quota - s.status(name).Balances[budget]; charged < least || charged > most {
			s.t.Errorf("%s of %s is charged %d, want %d to %d", budget, name, charged, least, most)
		}
	}
}
