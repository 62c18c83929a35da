package conformance

// This file has the scenarios in which a program ends while the connection to its only URL is silent. The TTL is an
// hour, so a permit is free afterwards only if the release or the cancel got through.

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

const (
	// closeTimeout is how long a close waits for a server.
	closeTimeout = 5 * time.Second
	// closeWarning is a part of what a close logs if no server answers.
	closeWarning = "may stay taken until their TTL ends"
)

func TestAllClientsExitAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, []scenario{
		{"release past a silent connection", timed, releasePastSilence},
		{"cancel past a silent connection", cancels | timed, cancelPastSilence},
		{"keep a stalled connection that has other work than a release", library | timed, stayForOtherWork},
	})
	// These scenarios look for closeWarning, which a reused process may have logged at the end of its last scenario.
	runScenarios(t, []scenario{
		{"close past a silent connection", library | timed, closePastSilence},
		{"warn once of a close that no server confirms", library | native | timed, warnOfUnconfirmedClose},
		{"close immediately with nothing to give back", library | timed, closeWithoutWork},
	}, newProcess)
}

// startBehindLink starts a server, and connects the clients of these names through one link.
func startBehindLink(t *testing.T, a *actor, names ...string) (*permitd, *link) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	for _, name := range names {
		a.connect(name, l.url, "")
	}
	return s, l
}

// holdLock takes the only permit of a semaphore for an hour.
func (a *actor) holdLock(from, semaphore string) *ask {
	a.t.Helper()
	holder := a.request(from, semaphore, request{Limit: 1, TTL: anHour})
	holder.expect("granted")
	return holder
}

// grantInSilence has a client wait for db, silences the link's connections, and then lets the server grant the request.
func grantInSilence(t *testing.T, a *actor, from string, s *permitd, l *link) *ask {
	blocker := must(s.Grant(t.Context(), "db", client.Request{Limit: 1, TTL: time.Hour}))
	waiter := a.request(from, "db", request{TTL: anHour})
	waiter.expect("waiting")
	l.silencePresent()
	must(s.Release(t.Context(), blocker.Secret, 0))
	s.await("db", 1, 0)
	return waiter
}

func releasePastSilence(t *testing.T, a *actor) {
	s, l := startBehindLink(t, a, "anna")
	holder := a.holdLock("anna", "gpu")
	l.silencePresent()

	began := time.Now()
	holder.release()
	t.Log("the release took", time.Since(began))

	s.await("gpu", 0, 0)
}

// After a signal, run does not wait for its release any longer than a library does.
func TestRunReleasesPastASilentConnectionAfterSIGTERM(t *testing.T) {
	t.Parallel()
	a := underRun(t)
	s, l := startBehindLink(t, a, "anna")
	holder := a.holdLock("anna", "gpu")
	l.silencePresent()

	a.order(order{Do: "cancel", As: holder.as})

	holder.expect("failed")
	s.await("gpu", 0, 0)
}

func cancelPastSilence(t *testing.T, a *actor) {
	s, l := startBehindLink(t, a, "anna")
	waiter := grantInSilence(t, a, "anna", s, l)

	a.order(order{Do: "cancel", As: waiter.as})

	waiter.expect("failed")
	s.await("db", 0, 0)
}

func closePastSilence(t *testing.T, a *actor) {
	s, l := startBehindLink(t, a, "holder", "waiter")
	a.holdLock("holder", "gpu")
	a.holdLock("holder", "licence")
	grantInSilence(t, a, "waiter", s, l)

	a.close("holder")
	a.close("waiter")

	for _, semaphore := range []string{"gpu", "licence", "db"} {
		s.await(semaphore, 0, 0)
	}
	if log := a.logged(); strings.Contains(log, closeWarning) {
		t.Errorf("got the log %q, want no warning about the close", log)
	}
}

// No new connection works. So a client that left the stalled one would never renew its lease, or get its permit.
func stayForOtherWork(t *testing.T, a *actor) {
	const stall = 3500 * time.Millisecond
	s, l := startBehindLink(t, a, "holder", "waiter")
	finished := []*ask{a.holdLock("holder", "gpu"), a.holdLock("waiter", "licence")}
	holder := a.holdLock("holder", "db")
	waiter := a.request("waiter", "db", request{})
	waiter.expect("waiting")
	l.refuse()

	l.stalls.Store(true)
	for _, lease := range finished {
		a.order(order{Do: "release", As: lease.as})
	}
	time.Sleep(stall)
	l.stalls.Store(false)
	l.deliver()

	s.await("gpu", 0, 0)
	s.await("licence", 0, 0)
	// This grant shows that the client has heard from the server again. Until then, releasing its last lease would
	// make the client leave the connection.
	a.holdLock("holder", "other")
	holder.release()
	waiter.expect("granted")
	waiter.release()
}

func warnOfUnconfirmedClose(t *testing.T, a *actor) {
	_, l := startBehindLink(t, a, "holder", "waiter")
	a.holdLock("holder", "gpu")
	a.holdLock("holder", "db")
	a.request("waiter", "db", request{}).expect("waiting")
	l.cut()

	for i, name := range []string{"waiter", "holder"} {
		a.close(name)
		a.close(name)

		testenv.AwaitEqual(t, "the warnings after closing the "+name, i+1, func() int {
			return strings.Count(a.logged(), closeWarning)
		})
	}
}

// The server answers no ping, which is no reason to wait.
func closeWithoutWork(t *testing.T, a *actor) {
	a.connect("anna", scriptedServer(t, func(p *peer) {
		p.welcome()
		for m := range p.requests() {
			if m["type"] == "acquire" {
				p.refuse(m, http.StatusLocked, "no_permit")
			}
		}
	}), "")
	a.request("anna", "gpu", request{}).failsAs("no_permit")

	began := time.Now()
	a.close("anna")

	if took := time.Since(began); took >= closeTimeout || strings.Contains(a.logged(), closeWarning) {
		t.Errorf("the close took %v and logged %q, want neither a wait nor a warning", took, a.logged())
	}
}

// The program neither releases nor closes, so the client does that when asyncio.run cancels its tasks.
func TestPythonReleasesPastASilentConnectionWhenItsEventLoopEnds(t *testing.T) {
	t.Parallel()
	const script = `
import asyncio, permitd
async def main():
    global lease
    lease = await permitd.AsyncClient().acquire("gpu")
asyncio.run(main())`
	var released atomic.Bool
	url := scriptedServer(t, func(p *peer) {
		p.hasLeader = true
		p.welcome()
		p.serve(func(m message) {
			if m["type"] == "release" {
				released.Store(true)
				p.send(message{"type": "released", "ref": m["ref"]})
				return
			}
			p.send(validGrant(m))
			p.freeze()
		})
	})

	log := succeeds(t, "", []string{"PERMITD_URL=" + url}, python, "-c", script)

	if !released.Load() {
		t.Errorf("got no release, want one over a new connection; the log: %s", log)
	}
}
