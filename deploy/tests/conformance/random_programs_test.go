package conformance

// This file runs random programs in all four libraries. Two ordinary calls at the wrong moment can be enough for two
// holders, and nobody thinks of all such moments.
//
// A program has two clients behind a slow link. In each round it takes some random steps, faster than the answers
// arrive. It then lets the link fall quiet, and compares what the library believes with what the server has. Leases
// have a TTL of an hour, so no expiry hides a mistake.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

const (
	programRounds  = 10
	stepsPerRound  = 12
	programLatency = 20 * time.Millisecond
	programLimit   = 4
)

var programSeeds = testenv.SeedFlags("./deploy/tests/conformance", 1, 3)

func TestRandomProgramsTrustOnlyRealLeasesAndLeakNone(t *testing.T) {
	t.Parallel()
	testenv.Extended(t)
	programSeeds.Run(t, func(t *testing.T, seed uint64) {
		for _, language := range []string{"Go", "Java", "JavaScript in Node", "Python with asyncio"} {
			t.Run(language, func(t *testing.T) {
				t.Parallel()
				p := newRandomProgram(t, actors[language].start(t), seed)
				for range programRounds {
					for range stepsPerRound {
						p.step()
					}
					p.awaitQuiet()
					p.checkTrustedLeases()
					p.releaseAbandonedKeys()
				}
				p.endAllCalls()
				p.server.await("gpu", 0, 0)
				p.actor.finish()
			})
		}
	})
}

// randomCall is an acquire of a random program.
type randomCall struct {
	*ask
	client, key string
	// leaseID is set with the grant.
	leaseID string
	// ending says that the program has released or cancelled the call, and ended that the actor has reported its end.
	ending, ended bool
}

// randomProgram chooses steps, and follows what the actor reports of them.
type randomProgram struct {
	t      *testing.T
	random *rand.Rand
	actor  *actor
	server *permitd
	link   *link

	clients [2]string
	// calls has the calls that have not ended, the oldest first.
	calls []*randomCall
	// callsByKey counts all calls so far.
	callsByKey map[string]int
	// abandonedKeys has the keys of the calls that ended without a grant.
	abandonedKeys map[string]bool
}

func newRandomProgram(t *testing.T, a *actor, seed uint64) *randomProgram {
	s := start(t, "--data", ":memory:")
	must(s.Put(t.Context(), "gpu", client.Definition{Limit: programLimit}, 0))
	p := &randomProgram{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), actor: a, server: s, link: s.link(programLatency),
		clients: [2]string{"anna", "ben"}, callsByKey: map[string]int{}, abandonedKeys: map[string]bool{},
	}
	for _, name := range p.clients {
		a.connect(name, p.link.url, "")
	}
	p.awaitQuiet()
	return p
}

func (p *randomProgram) step() {
	p.pause()
	anyClient := p.random.IntN(len(p.clients))
	switch percent := p.random.IntN(100); {
	case percent < 2:
		p.replaceClient(anyClient)
	case percent < 6:
		p.t.Log("the link resets")
		p.link.reset()
	case percent < 12:
		p.acquire(p.clients[anyClient], "")
	case percent < 35 || len(p.calls) == 0:
		p.acquire(p.clients[anyClient], fmt.Sprint("job-", len(p.callsByKey)))
	case percent < 65:
		earlier := p.anyCall()
		p.acquire(p.clients[anyClient], earlier.key)
		// Steps conflict only if they concern the same key, so the earlier call often ends next.
		if p.random.IntN(2) == 0 {
			p.pause()
			p.end(earlier)
		}
	default:
		p.end(p.anyCall())
	}
}

// pause waits for up to a round trip.
func (p *randomProgram) pause() {
	time.Sleep(time.Duration(p.random.Int64N(int64(2 * programLatency))))
	p.readEvents()
}

func (p *randomProgram) anyCall() *randomCall { return p.calls[p.random.IntN(len(p.calls))] }

func (p *randomProgram) acquire(from, key string) {
	r := request{Limit: programLimit, TTL: anHour, Key: key}
	r.TakeOver = key != "" && p.random.IntN(3) > 0
	if p.random.IntN(5) == 0 {
		r.Timeout = fmt.Sprint(1+p.random.Int64N(5*programLatency.Milliseconds()), "ms")
	}
	call := &randomCall{ask: p.actor.request(from, "gpu", r), client: from, key: key}
	p.t.Logf("call %s: %s acquires %+v", call.as, from, r)
	p.calls = append(p.calls, call)
	p.callsByKey[key]++
}

// end releases a lease, or cancels a wait. If a cancel comes too late, the actor releases the lease.
func (p *randomProgram) end(call *randomCall) {
	if call.ending || call.ended {
		return
	}
	call.ending = true
	verb := "release"
	if call.leaseID == "" {
		verb = "cancel"
	}
	p.t.Logf("call %s: %s", call.as, verb)
	p.actor.order(order{Do: verb, As: call.as})
}

// replaceClient closes a client with all its calls, and makes a new one.
func (p *randomProgram) replaceClient(i int) {
	p.t.Logf("%s closes", p.clients[i])
	p.actor.close(p.clients[i])
	for _, call := range p.calls {
		call.ending = call.ending || call.client == p.clients[i]
	}
	p.clients[i] += "'"
	p.actor.connect(p.clients[i], p.link.url, "")
}

// readEvents applies what the actor has reported so far.
func (p *randomProgram) readEvents() {
	for _, call := range p.calls {
		for len(call.events) > 0 {
			e := <-call.events
			p.t.Logf("call %s is %s %s", call.as, e.Is, e.ID+e.Kind+e.Reason)
			switch e.Is {
			case "waiting", "unreachable":
			case "granted":
				call.leaseID = e.ID
			default:
				call.ended = true
			}
		}
		if call.ended && call.leaseID == "" && call.key != "" {
			p.abandonedKeys[call.key] = true
		}
	}
	p.calls = slices.DeleteFunc(p.calls, func(call *randomCall) bool { return call.ended })
}

// awaitQuiet waits until the steps so far have had their effect. A further call of each client shows that the client
// is connected, and that its earlier messages are answered.
func (p *randomProgram) awaitQuiet() {
	testenv.Await(p.t, "all released and cancelled calls have ended", func() (open []string, _ bool) {
		p.readEvents()
		for _, call := range p.calls {
			if call.ending {
				open = append(open, call.as)
			}
		}
		return open, len(open) == 0
	})
	for _, name := range p.clients {
		p.actor.request(name, "probe", request{Limit: 1000}).expect("granted")
	}
}

// checkTrustedLeases requires that each lease which a call trusts exists on the server, and belongs to no other call.
func (p *randomProgram) checkTrustedLeases() {
	testenv.Await(p.t, "each call that trusts a lease has one of its own", func() (string, bool) {
		p.readEvents()
		unclaimed := map[string]bool{}
		for lease, err := range p.server.Leases(p.t.Context(), client.LeaseFilter{Semaphore: "gpu"}) {
			if err != nil {
				return err.Error(), false
			}
			unclaimed[lease.ID] = true
		}
		for _, call := range p.calls {
			if call.leaseID != "" && !unclaimed[call.leaseID] {
				return fmt.Sprintf("call %s trusts %s, which has ended or is another's", call.as, call.leaseID), false
			}
			delete(unclaimed, call.leaseID)
		}
		return "", true
	})
}

// releaseAbandonedKeys ends the only leases that may rightly be left over. If a call takes a lease over and is then
// cancelled, the server keeps the lease for its TTL, because the earlier call may still be working.
func (p *randomProgram) releaseAbandonedKeys() {
	for key := range p.abandonedKeys {
		inUse := slices.ContainsFunc(p.calls, func(call *randomCall) bool { return call.key == key })
		if inUse || p.callsByKey[key] == 1 {
			continue
		}
		delete(p.abandonedKeys, key)
		same := client.Request{Limit: programLimit, TTL: time.Hour, Key: key, TakeOver: true, Wait: client.NoWait}
		// A refusal means that the key has no lease.
		if lease, err := p.server.Acquire(p.t.Context(), "gpu", same); err == nil {
			p.t.Logf("the test releases %s of %s: %v", lease.ID, key, lease.Release())
		}
	}
}

func (p *randomProgram) endAllCalls() {
	for _, call := range p.calls {
		p.end(call)
	}
	p.awaitQuiet()
	p.releaseAbandonedKeys()
}
