package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
)

// The model of ownership lets one to three callers compete for the lock db through two servers, most of them with the
// same key. Messages are lost, late and repeated, and leaders fail. It checks the rule of semaphore/request_ownership.go.
//
// The state, the leader's rounds, the records, and the servers' commands and requests are the real code. The model
// stands in for these parts:
//
//   - The nodes are a map, and commit each batch immediately. They lose no data.
//   - A link between a server and the leader is a pair of queues, and so is a caller's connection.
//   - The callers follow deploy/clients/PROTOCOL.md, and the handlers follow the packages server and channel.
//   - Time passes only for a new leader's gathering and for semaphore.TakeoverDelay, so no lease expires.
//
// Read its files in this order:
//
//   - ownership_invariants_test.go has what must hold, and the exceptions of the manual.
//   - ownership_steps_test.go has the steps that can happen.
//   - ownership_callers_test.go, ownership_handlers_test.go and ownership_cluster_test.go take those steps.
//   - This file takes steps at random, with several faults. It is part of make test and make sim.
//   - ownership_search_test.go tries every order of the steps with one fault. It is part of make model-check.
//   - ownership_mutants_test.go takes each part of the rule out of the source, and sees the search fail.

// modelCase says who competes, and what may go wrong.
type modelCase struct {
	// callers begin in this order. Their names are A, B and C.
	callers []callerKind
	// busy lets a stranger hold the lock at first, so that the callers have to wait.
	busy bool
	// cutOff begins when A holds the lock and has lost its connection, which counts as no fault. It excludes busy.
	cutOff bool
	// metered gives the lock a quota, so that a run which takes over the key of another must get a lease of its own.
	metered bool
	// pool lets the callers ask for any one of two locks. All of them must use sharedKey, which may get only one lock.
	pool bool
	// faults limits the lost connections, the lost links, the failovers, and the callers that give up.
	faults int
	// delaysAll makes each message a step of its own. Otherwise only the servers' commands and the end of a connection
	// can be late, which keeps a complete search small. A late command then stands in for a late answer.
	delaysAll bool
}

// searchCases are the cases of the complete search. Two callers have one fault, and one caller alone up to two.
var searchCases = []modelCase{
	{faults: 2, callers: []callerKind{library}},
	{faults: 2, callers: []callerKind{libraryAtPlace}},
	{faults: 2, callers: []callerKind{runWithKey}},
	{faults: 1, callers: []callerKind{runWithKey}, cutOff: true},
	{faults: 2, callers: []callerKind{restWithCall}},
	{faults: 1, callers: []callerKind{library, library}},
	{faults: 1, callers: []callerKind{library, library}, busy: true},
	{faults: 1, callers: []callerKind{library, restCaller}},
	{faults: 1, callers: []callerKind{restWithCall, library}},
	{faults: 1, callers: []callerKind{rawChannel, library}, cutOff: true},
	{faults: 1, callers: []callerKind{rawChannel, restCaller}, cutOff: true},
	{faults: 1, callers: []callerKind{oldLibrary, holdStream}},
	{faults: 1, callers: []callerKind{libraryNoGrace, libraryAtPlace}},
	{faults: 1, callers: []callerKind{runWithKey, runWithKey}},
	{faults: 0, callers: []callerKind{runWithKey, runWithKey}, cutOff: true}, // A further fault takes 800,000 states.
	{faults: 1, callers: []callerKind{runWithKey}, cutOff: true, metered: true},
	{faults: 1, callers: []callerKind{runWithKey, runWithKey}, metered: true},
	{faults: 0, callers: []callerKind{runWithKey, runWithKey}, cutOff: true, metered: true},
	{faults: 1, callers: []callerKind{restPoller, library}},
	{faults: 2, callers: []callerKind{library}, pool: true},
	{faults: 1, callers: []callerKind{library, restCaller}, pool: true, busy: true},
	{faults: 1, callers: []callerKind{restPoller}, pool: true, busy: true},
	{faults: 1, callers: []callerKind{runWithKey, runWithKey}, pool: true, metered: true},
}

func (c modelCase) String() string {
	var names []string
	for _, kind := range c.callers {
		names = append(names, kind.name)
	}
	if c.busy {
		names = append(names, "busy")
	}
	if c.cutOff {
		names = append(names, "cut_off")
	}
	if c.metered {
		names = append(names, "metered")
	}
	if c.pool {
		names = append(names, "pool")
	}
	return strings.Join(names, "+")
}

// replay takes the steps of a path, each of which is an index into the result of model.steps.
func (c modelCase) replay(signer *quorum.Server, path []uint8, history *strings.Builder) *model {
	m := newModel(c, signer, history)
	for _, i := range path {
		m.take(m.steps()[i])
	}
	return m
}

// describeViolation returns the invariant that a path breaks, and the history that leads there.
func (c modelCase) describeViolation(signer *quorum.Server, path []uint8) string {
	var history strings.Builder
	m := c.replay(signer, path, &history)
	return fmt.Sprintf("broken invariant: %s, with %v%s", m.violation, c, &history)
}

const (
	walksPerSeed  = 400
	walkStepsMax  = 90
	walkFaultsMax = 6
)

func TestSimulationOfOwnership(t *testing.T) {
	t.Parallel()
	signer := open(t, Config{}).quorum
	for seed := simSeeds.First; seed < simSeeds.First+simSeeds.Count; seed++ {
		random := rand.New(rand.NewPCG(seed, 0))
		for range walksPerSeed {
			c := drawCase(random)
			m := newModel(c, signer, nil /* history */)

			path := walk(m, random)

			if m.violation != "" {
				t.Fatalf("%s\nrepeat it with: go test ./engine -run %s -sim.seeds=1 -sim.seed=%d",
					c.describeViolation(signer, path), t.Name(), seed)
			}
		}
	}
}

// drawCase returns one of searchCases or any combination of callers, with up to walkFaultsMax faults.
func drawCase(random *rand.Rand) modelCase {
	c := searchCases[random.IntN(len(searchCases))]
	if random.IntN(2) == 0 {
		start := random.IntN(3)
		c = modelCase{busy: start == 1, cutOff: start == 2, metered: random.IntN(2) == 0}
		for range 2 + random.IntN(2) {
			c.callers = append(c.callers, callerKinds[random.IntN(len(callerKinds))])
		}
		c.pool = random.IntN(2) == 0 && !slices.ContainsFunc(c.callers, callerKind.sendsOwnKey)
	}
	c.faults = 1 + random.IntN(walkFaultsMax)
	c.delaysAll = random.IntN(2) == 0
	return c
}

// walk takes random steps until an invariant breaks or only faults are left, and returns their path. Each walk draws a
// speed for each action of each party, so that some of them stall for long.
func walk(m *model, random *rand.Rand) (path []uint8) {
	speeds := map[[2]string]float64{}
	faultSpeed := []float64{0.05, 0.15, 0.4}[random.IntN(3)]
	drawDelay := func(s modelStep) float64 {
		action := [2]string{s.party, s.action}
		if speeds[action] == 0 {
			speeds[action] = []float64{0.03, 0.3, 1, 1, 3}[random.IntN(5)]
		}
		speed := speeds[action]
		switch s.kind {
		case faultStep:
			speed *= faultSpeed
		case releaseStep: // Little can go wrong with a lease that is released immediately.
			speed /= 10
		}
		return random.ExpFloat64() / speed
	}
	for len(path) < walkStepsMax && m.violation == "" {
		steps := m.steps()
		if !slices.ContainsFunc(steps, func(s modelStep) bool { return s.kind != faultStep }) {
			break
		}
		var delays []float64
		for _, s := range steps {
			delays = append(delays, drawDelay(s))
		}
		first := slices.Index(delays, slices.Min(delays))
		path = append(path, uint8(first))
		m.take(steps[first])
	}
	return path
}
