package client_test

// This file tests permitd's central promise: once a holder is told that its lease is valid until T, nobody else gets
// its permits before T. simulation_holders_test.go has the holders, and simulation_faults_test.go most of the faults.

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// TestSimulationOfPromises lets holders on every route compete for semaphores with one permit. Each response that states
// a validity is recorded as a promise, and no two leases of a semaphore may have promises that overlap. Requests arrive
// late or twice. Even seeds lose data together with the leader, and every other pair of seeds also has the faults of
// TestSimulation.
func TestSimulationOfPromises(t *testing.T) {
	testenv.Long(t)
	simSeeds.Run(t, func(t *testing.T, seed uint64) {
		inWorldWithMemory(t, memoryBytes, func(w *world) { simulatePromises(w, seed) })
	})
}

// An exception is a case in which the promise does not hold, in the words of the manual's guarantees.
type exception string

const (
	exceptDisconnect      exception = "release on disconnect"
	exceptLateRenewal     exception = "A late renewal with a short `ttl`"
	exceptLateSteadyState exception = "A late FleetLock call"
	exceptNoReport        exception = "Every server that knew of a lost lease"
	exceptNoTTL           exception = "A forgotten lease has `ttl=0`"
)

func TestTheGuaranteesListEachExceptionToThePromise(t *testing.T) {
	page, err := os.ReadFile("../../web/docs/guarantees.md")
	testenv.NoError(t, err)
	for _, e := range []exception{
		exceptDisconnect, exceptLateRenewal, exceptLateSteadyState, exceptNoReport, exceptNoTTL,
	} {
		if !strings.Contains(string(page), string(e)) {
			t.Errorf("guarantees.md does not say %q, so the simulation may not excuse that case", e)
		}
	}
}

// holding is one lease as its holder sees it. Only that holder's goroutine changes it.
type holding struct {
	semaphore, host string
	// asked is when the holder first asked for the lease.
	asked    time.Time
	promises []*promise
}

// promise is a response that states a validity.
type promise struct {
	// route names the response, such as "REST renew".
	route       string
	told, until time.Time
	// excusedFrom has the time from which each exception applies to this promise.
	excusedFrom map[exception]time.Time
}

func (p *promise) String() string {
	return fmt.Sprintf("%s at %s, valid until %s", p.route, clock(p.told), clock(p.until))
}

// promise records a response that the holder has just read.
func (h *holding) promise(route string, until time.Time) {
	p := &promise{route: route, told: time.Now(), until: until, excusedFrom: map[exception]time.Time{}}
	h.promises = append(h.promises, p)
}

// validUntil returns the end of the latest promise.
func (h *holding) validUntil() time.Time { return h.promises[len(h.promises)-1].until }

// giveUp ends all promises so far, because the holder has stopped, or is about to release or shorten its lease.
func (h *holding) giveUp() {
	for _, p := range h.promises {
		if p.until.After(time.Now()) {
			p.until = time.Now()
		}
	}
}

// excuse applies an exception to those promises so far whose route begins with routePrefix.
func (h *holding) excuse(routePrefix string, e exception, from time.Time) {
	for _, p := range h.promises {
		if _, excused := p.excusedFrom[e]; !excused && strings.HasPrefix(p.route, routePrefix) {
			p.excusedFrom[e] = from
		}
	}
}

type promiseSimulation struct {
	*simulation
	// holdings is guarded by simulation.books.
	holdings []*holding
	// lostAt is when the node lost its data, or zero.
	lostAt time.Time
	// forwardedSteadyStates has the times at which a server read a steady-state that another server had passed on, by
	// machine. It is guarded by world.mu.
	forwardedSteadyStates map[string][]time.Time
}

// longestTTL is the TTL of a lease that is held throughout, so that all servers know how long a recovery pause must be.
const longestTTL = 30 * time.Second

func simulatePromises(w *world, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 1))
	s := &promiseSimulation{simulation: newSimulation(w), forwardedSteadyStates: map[string][]time.Time{}}
	losesData, hasOtherFaults := seed%2 == 0, seed/2%2 == 0
	s.observeReads(s.noteForwardedSteadyState)
	s.addHost("anna", "a,b,c", seed)
	s.addHost("ben", "b,c,a", seed)
	s.addHost("cleo", "c,a,b", seed)
	s.must(s.operator.PutTemplate(w.t.Context(), "capped/*", client.Definition{Limit: 1, HoldMax: "5s"}, 0))
	s.must(s.operator.Acquire(w.t.Context(), "longest", client.Request{Limit: 1, TTL: longestTTL}))
	s.callsEnd = time.Now().Add(faultyTime + longestTTL)

	var running sync.WaitGroup
	start := func(semaphore, host string, ways ...func(*holder, *holding)) {
		h := &holder{promiseSimulation: s, random: fork(random), name: host}
		running.Go(func() { h.keepHolding(semaphore, ways) })
	}
	for _, host := range clientNames {
		start("capped/"+host, host, (*holder).holdWithLibrary)
		start("capped/"+host, "dora", (*holder).takeBriefly)
		start("streamed/"+host, host, (*holder).holdWithStream, (*holder).holdWithChannel)
		start("streamed/"+host, "dora", (*holder).takeBriefly)
		start("renewed", host, (*holder).holdOverREST)
		start(pick(random, "mixed", "capped/mixed"), host,
			(*holder).holdWithLibrary, (*holder).holdOverREST, (*holder).holdWithStream, (*holder).holdWithChannel)
		start(rebootLock, host, (*holder).reboot)
	}
	if losesData {
		random := fork(random)
		running.Go(func() { s.loseDataWithLeader(random) })
	} else {
		s.freezeLeadersAtRebootLocks(fork(random))
	}
	if hasOtherFaults {
		s.disturb(random, 0)
	}
	running.Wait()
	s.checkPromises()
}

// leader returns the name of a server that considers itself the leader, or "".
func (w *world) leader() string {
	for _, name := range w.servers {
		w.mu.Lock()
		p := w.processes[name]
		w.mu.Unlock()
		if p != nil && p.Leads() {
			return name
		}
	}
	return ""
}

// loseDataWithLeader kills the leader, and restarts the node empty or from a snapshot. Afterwards, it may cut a host
// off, which by then may have read the new leader's clock.
func (s *promiseSimulation) loseDataWithLeader(random *rand.Rand) {
	time.Sleep(upTo(random, 10*time.Second))
	snapshot := pick(random, quorum.Snapshot{}, s.node.Snapshot())
	time.Sleep(5*time.Second + upTo(random, 30*time.Second))
	leader := s.leader()
	for leader == "" || !s.occupy(leader, true) {
		time.Sleep(time.Second)
		leader = s.leader()
	}
	defer s.occupy(leader, false)
	endFault := s.recordFault("lose data and kill", "", leader)
	s.lostAt = time.Now()
	s.kill(leader)
	s.node.Restart(snapshot)
	time.Sleep(5*time.Second + upTo(random, 7*time.Second))
	s.start(leader)
	endFault()
	if host := pick(random, "", "anna", "ben", "cleo"); host != "" {
		defer s.recordFault("cut from all servers", host, "")()
		s.separate(host, longestTTL+5*time.Second, s.servers...)
		time.Sleep(longestTTL + 5*time.Second)
	}
}

// freezeLeadersAtRebootLocks sometimes freezes a leader between storing a FleetLock lease and learning that it is stored.
func (s *promiseSimulation) freezeLeadersAtRebootLocks(random *rand.Rand) {
	var notBefore time.Time
	s.observeWrites(func(server string, batch []quorum.Entry) {
		s.books.Lock()
		defer s.books.Unlock()
		now := time.Now()
		if now.After(notBefore) && storesRebootLock(batch) && random.IntN(2) == 0 {
			d := 3*time.Second + upTo(random, 4*time.Second)
			notBefore = now.Add(2 * d)
			s.faults = append(s.faults, &fault{kind: "freeze", server: server, began: now, ended: now.Add(d)})
			s.freeze(server, d)
		}
	})
}

func storesRebootLock(batch []quorum.Entry) bool {
	const leaseKeyPrefix = "l/"
	return slices.ContainsFunc(batch, func(e quorum.Entry) bool {
		return strings.HasPrefix(e.Key, leaseKeyPrefix) && strings.Contains(e.Value, rebootLock)
	})
}

func (s *promiseSimulation) noteForwardedSteadyState(r route, data []byte) {
	if !slices.Contains(s.servers, r.from) {
		return
	}
	for _, machine := range clientNames {
		if strings.HasPrefix(string(data), "POST "+fleetLockPath("steady-state", machine)) {
			s.forwardedSteadyStates[machine] = append(s.forwardedSteadyStates[machine], time.Now())
		}
	}
}

// checkPromises compares each promise with those for all other leases of its semaphore.
func (s *promiseSimulation) checkPromises() {
	count := 0
	for _, first := range s.holdings {
		count += len(first.promises)
		for _, second := range s.holdings {
			if first != second && first.semaphore == second.semaphore {
				s.checkPair(first, second)
			}
		}
	}
	if count == 0 {
		s.t.Error("got no promise, want some holder to get a lease")
	}
	if s.t.Failed() {
		for _, f := range s.faultsBetween(s.began, time.Now(), func(*fault) bool { return true }) {
			s.t.Log(&f)
		}
	}
}

// checkPair fails the test if second was told that it holds the permit while a promise to first was open.
func (s *promiseSimulation) checkPair(first, second *holding) {
	for _, open := range first.promises {
		for _, next := range second.promises {
			at := next.told
			if at.Before(open.told) || !at.Before(open.until) || !at.Before(next.until) {
				continue
			}
			// A response can be read after its lease has ended, so the exception may be that of either promise.
			exceptions := append(s.exceptionsTo(first, open, at), s.exceptionsTo(second, next, at)...)
			if len(exceptions) == 0 {
				s.t.Errorf("%s has two holders: %s (%v) and %s (%v)", first.semaphore, first.host, open, second.host, next)
				return
			}
			s.t.Logf("excused: %s", exceptions[0])
		}
	}
}

// exceptionsTo returns the exceptions that apply to a promise at a time.
func (s *promiseSimulation) exceptionsTo(h *holding, p *promise, at time.Time) (found []exception) {
	for e, from := range p.excusedFrom {
		if !at.Before(from) {
			found = append(found, e)
		}
	}
	sinceAsked := func(t time.Time) bool { return !t.Before(h.asked) && !t.After(at) }
	s.mu.Lock()
	forwarded := s.forwardedSteadyStates[h.host]
	s.mu.Unlock()
	if h.semaphore == rebootLock && slices.ContainsFunc(forwarded, sinceAsked) {
		found = append(found, exceptLateSteadyState)
	}
	if !sinceAsked(s.lostAt) {
		return found
	}
	if h.semaphore == rebootLock {
		found = append(found, exceptNoTTL)
	}
	if !slices.ContainsFunc(s.servers, s.couldReportLoss) {
		found = append(found, exceptNoReport)
	}
	return found
}

// couldReportLoss reports whether a server ran and reached the node from before the loss until it had polled again.
func (s *promiseSimulation) couldReportLoss(server string) bool {
	const pollAndReconnect = 3 * time.Second
	disturbsIt := func(f *fault) bool { return f.server == server && f.concernsServers() }
	return len(s.faultsBetween(s.lostAt.Add(-pollAndReconnect), s.lostAt.Add(pollAndReconnect), disturbsIt)) == 0
}
