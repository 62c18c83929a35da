package conformance

// This file has the scenarios for "In a spike" and "Ending the wait before the caller leaves" in PROTOCOL.md. Each
// plays a server that is slow to read, and counts the messages that it gets.

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

// Go and Java run these cases among their unit tests.
func TestThePythonAndJavaScriptWindowsFollowTheSharedCases(t *testing.T) {
	t.Parallel()
	for script, interpreter := range map[string]string{"window_cases.py": python, "window_cases.js": node} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			testenv.DependOn(t, "testdata/window_cases.txt")
			if said := succeeds(t, "", nil, interpreter, script); said != "" {
				t.Errorf("want no output, but the script printed:\n%s", said)
			}
		})
	}
}

func TestAllClientsMeetASpikeAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, []scenario{
		{"send no marker for calls that are answered", library, sendNoMarker},
		{"hold calls back while the server does not read", library | timed, holdCallsBack},
		{"keep their window if a slow marker was read in time", library | timed, keepWindow},
		{"send no call that is short of time", library | timed, skipLateCalls},
		{"send no held call when they are closed", library | timed, closeInSpike},
		{"attach and resend before they send held calls", library | timed, reconnectInSpike},
		{"end the wait before their timeout", 0, shortenWait},
		{"use all of their time after a short queue", 0, waitOnAfterShortQueue},
		{"fail at their timeout after a shortened wait", library | timed, failAtTimeout},
	})
}

const (
	// markerFrom is the number of unread requests after which a client sends its first marker.
	markerFrom = 16
	// longTimeout never ends during a test.
	longTimeout = "1000000ms"
)

// A waiter in the queue has been read, so it takes no room. A marker would arrive in place of an acquire.
func sendNoMarker(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	for ahead := range 2 * markerFrom {
		waiter := a.request("anna", "gpu", request{})
		acquire := server.expect("acquire")
		server.send(message{"type": "waiting", "ref": acquire["ref"], "ahead": ahead, "ahead_total": ahead})
		waiter.expect("waiting")
	}
	server.closeClient(a)
}

// beginSpike has anna take a lease, and make calls for the semaphore "early" that the server leaves unanswered. It
// returns when the marker after those calls is overdue.
func beginSpike(t *testing.T, a *actor) (server *dialogue, holder *ask) {
	server = startDialogue(t, a)
	began := time.Now()
	holder = a.request("anna", "gpu", request{})
	server.grant()
	holder.expect("granted")
	server.firstPingMax = time.Since(began)

	for range markerFrom {
		a.request("anna", "early", request{})
		server.expect("acquire")
	}
	server.expect("ping")
	time.Sleep(server.firstPingMax + 350*time.Millisecond)
	return server, holder
}

// leaveBeforeTurn makes a call that times out in the library.
func leaveBeforeTurn(a *actor, timeout string) {
	a.t.Helper()
	a.request("anna", "left", request{Timeout: timeout}).failsAs("unavailable")
}

func (d *dialogue) answerMarker() {
	d.send(message{"type": "pong", "ref": "marker", "clock_ms": d.clockMS()})
}

// nextAcquires returns the semaphores of the next count acquires, and answers the markers between them.
func (d *dialogue) nextAcquires(count int) (semaphores []string) {
	d.t.Helper()
	for len(semaphores) < count {
		switch m := testenv.Receive(d.t, "the client sends an acquire", d.received).message; m["type"] {
		case "ping":
			d.answerMarker()
		case "acquire":
			semaphores = append(semaphores, fmt.Sprint(m["semaphore"]))
		default:
			d.t.Fatalf("the client sent %v after the acquires %v, want %d acquires", m, semaphores, count)
		}
	}
	return semaphores
}

// closeClient closes anna, and confirms her cancels and releases. It returns how many messages of each type she sent.
func (d *dialogue) closeClient(a *actor) map[string]int {
	d.t.Helper()
	closing := a.ask(order{Do: "close", Client: "anna"})
	confirmations := map[any]string{"cancel": "cancelled", "release": "released"}
	sent := map[string]int{}
	for {
		select {
		case next := <-d.received:
			m := next.message
			sent[fmt.Sprint(m["type"])]++
			if confirmation, ok := confirmations[m["type"]]; ok {
				next.from.send(message{"type": confirmation, "ref": m["ref"]})
			}
		case <-closing.events:
			return sent
		case <-time.After(waitTimeout):
			d.t.Fatalf("the client sent %v and is still open, want it closed", sent)
		}
	}
}

func waitOf(acquire message) time.Duration {
	return must(time.ParseDuration(fmt.Sprint(acquire["wait"])))
}

// The release passes the held calls, and the calls that timed out send nothing. The first late marker shrinks the
// window to 16. By the second, the client has met a caller that left before its turn, so the window halves again.
func holdCallsBack(t *testing.T, a *actor) {
	server, holder := beginSpike(t, a)
	leaveBeforeTurn(a, "100ms")
	var want []string
	for i := range 30 {
		want = append(want, fmt.Sprintf("held%02d", i))
		a.request("anna", want[i], request{Timeout: longTimeout})
	}
	leaveBeforeTurn(a, "200ms")
	a.order(order{Do: "release", As: holder.as})
	server.send(message{"type": "released", "ref": server.expect("release")["ref"]})
	holder.expect("released")

	var got []string
	for _, size := range []int{16, 8} {
		server.answerMarker()
		for range size {
			got = append(got, fmt.Sprint(server.expect("acquire")["semaphore"]))
		}
		server.expect("ping")
		time.Sleep(server.firstPingMax + 550*time.Millisecond)
	}

	server.answerMarker()
	got = append(got, server.nextAcquires(len(want)-len(got))...)
	if !strings.Contains(t.Name(), "JavaScript") && !strings.Contains(t.Name(), "asyncio") {
		slices.Sort(got) // The other actors call from several threads.
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the held calls (-want +got):\n%s", diff)
	}
	server.closeClient(a)
}

// A pong that takes over 500 ms shows no spike if its clock is from before the marker, or if it has no clock. A window
// that had shrunk would put a marker between the acquires.
func keepWindow(t *testing.T, a *actor) {
	beforeMarker := time.Now()
	server, holder := beginSpike(t, a)
	sendHeldCalls := func(pong message) {
		for range 2 * markerFrom {
			a.request("anna", "held", request{})
		}
		leaveBeforeTurn(a, "200ms")
		server.send(pong)
		for range 2 * markerFrom {
			server.expect("acquire")
		}
		server.expect("ping")
	}

	sendHeldCalls(message{"type": "pong", "ref": "marker", "clock_ms": beforeMarker.UnixMilli()})
	time.Sleep(time.Since(beforeMarker) + 350*time.Millisecond) // The client has excused the first marker's delay.
	sendHeldCalls(message{"type": "pong", "ref": "marker"})

	a.order(order{Do: "release", As: holder.as})
	server.closeClient(a)
}

// The timeouts of the held calls end 250 ms apart, for a minute. So whenever the server reads again, the four oldest
// calls that remain are in their last second. Such a call would be sent with a wait that is used up, and so may a
// single call that is just about to enter that second.
func skipLateCalls(t *testing.T, a *actor) {
	server, holder := beginSpike(t, a)
	leaveBeforeTurn(a, "100ms")
	for timeout := 4000; timeout < 64_000; timeout += 250 {
		a.request("anna", "held", request{Timeout: fmt.Sprint(timeout, "ms")})
	}
	leaveBeforeTurn(a, "4000ms")

	server.answerMarker()

	var waits []time.Duration
	for range 4 {
		waits = append(waits, waitOf(server.expect("acquire")))
	}
	slices.Sort(waits)
	if waits[1] <= time.Millisecond {
		t.Errorf("got the waits %v, want at most one that is used up", waits)
	}
	a.order(order{Do: "release", As: holder.as})
	server.closeClient(a)
}

func closeInSpike(t *testing.T, a *actor) {
	server, holder := beginSpike(t, a)
	held := a.request("anna", "held", request{})
	leaveBeforeTurn(a, "200ms")
	a.order(order{Do: "release", As: holder.as})

	sent := server.closeClient(a)

	held.expect("failed")
	if diff := cmp.Diff(map[string]int{"cancel": markerFrom, "release": 1}, sent); diff != "" {
		t.Errorf("the messages of the close (-want +got):\n%s", diff)
	}
}

func reconnectInSpike(t *testing.T, a *actor) {
	server, holder := beginSpike(t, a)
	a.request("anna", "held", request{})
	leaveBeforeTurn(a, "200ms")

	_ = server.ws.Close()

	attach := server.expect("attach")
	attach["semaphore"] = "gpu"
	server.send(validGrant(attach))
	want := append(slices.Repeat([]string{"early"}, markerFrom), "held")
	if diff := cmp.Diff(want, server.nextAcquires(len(want))); diff != "" {
		t.Errorf("the acquires after the reconnect (-want +got):\n%s", diff)
	}
	a.order(order{Do: "release", As: holder.as})
	server.closeClient(a)
}

// endWait refuses an acquire as a server does at the end of its wait.
func (d *dialogue) endWait(acquire message) {
	d.send(message{
		"type": "refused", "ref": acquire["ref"], "status": http.StatusLocked, "kind": "no_permit",
		"detail": "no permit of gpu became free",
	})
}

// A refusal ends a call immediately if no "waiting" came before it, or if the program's own wait is the shorter time.
func shortenWait(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	for wait, most := range map[string]time.Duration{"": 999750 * time.Millisecond, "500000ms": 500 * time.Second} {
		began := time.Now()
		call := a.request("anna", "gpu", request{Wait: wait, Timeout: longTimeout})
		acquire := server.expect("acquire")
		least := most - time.Since(began) - time.Millisecond // A client may round down.
		if wait != "" {
			server.send(message{"type": "waiting", "ref": acquire["ref"], "ahead": 10, "ahead_total": 10})
		}
		server.endWait(acquire)

		call.failsAs("no_permit")
		if got := waitOf(acquire); got < least || got > most {
			t.Errorf("with the wait %q: the client sent %v, want %v to %v", wait, got, least, most)
		}
	}
}

// The second attempt must not ask for the program's wait of a day. The server would then stop a holder for a
// superseding request that cannot be granted in time.
func waitOnAfterShortQueue(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	began := time.Now()
	call := a.request("anna", "gpu", request{Timeout: longTimeout})
	first := server.expect("acquire")
	server.send(message{"type": "waiting", "ref": first["ref"], "ahead": 0, "ahead_total": 0, "place": "front"})

	server.endWait(first)

	second := server.expect("acquire")
	if second["call"] != first["call"] || second["place"] != "front" {
		t.Errorf("got %v, want the call %v and the place front", second, first["call"])
	}
	const most = 1000 * time.Second
	if got, least := waitOf(second), most-time.Since(began)-time.Millisecond; got < least || got > most {
		t.Errorf("got the second wait %v, want %v to %v", got, least, most)
	}
	server.refuse(second, http.StatusConflict, "new_kind")
	server.send(message{"type": "cancelled", "ref": server.expect("cancel")["ref"]})
	call.expect("failed")
}

// The cancel is needed, because the server keeps the place of a request with a key after its wait. After a short queue,
// the timeout meets a second attempt that has no answer yet, and must not count as an outage.
func failAtTimeout(t *testing.T, a *actor) {
	server := startDialogue(t, a)
	first := a.request("anna", "gpu", request{}) // This call connects, so that the timeout need not cover that.
	server.refuseNext("acquire", http.StatusConflict, "new_kind")
	first.failsAs("new_kind")

	for _, ahead := range []int{10, 0} {
		began := time.Now()
		call := a.request("anna", "gpu", request{Key: "job-1", Timeout: "3000ms"})
		acquire := server.expect("acquire")
		server.send(message{
			"type": "waiting", "ref": acquire["ref"], "ahead": ahead, "ahead_total": ahead,
			"detail": "all permits are in use",
		})
		server.endWait(acquire)
		if ahead == 0 {
			server.expect("acquire")
		}

		e := call.failsAs("no_permit")
		if took := time.Since(began); took < 2990*time.Millisecond || !strings.Contains(e.Detail, "all permits are in use") {
			t.Errorf("behind %d: got %q after %v, want the detail of the message waiting after 3 s", ahead, e.Detail, took)
		}
		server.send(message{"type": "cancelled", "ref": server.expect("cancel")["ref"]})
	}
}
