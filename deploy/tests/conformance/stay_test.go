package conformance

import (
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// poll asks for db without a wait. Its stay outlasts the test.
var poll = request{Limit: 1, Key: "job-7", Wait: "0ms", Stay: "600000ms", TTL: "600000ms"}

// The poller closes its client between two polls, as a program does that exits. A later waiter must not pass it.
func pollForTheirTurn(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	holder := must(s.Acquire(t.Context(), "db", client.Request{Limit: 1}))
	a.connect("first run", s.url, "")
	a.request("first run", "db", poll).failsAs("no_permit")
	a.close("first run")
	a.connect("second run", s.url, "")
	waiter := a.request("second run", "db", request{Limit: 1})
	waiter.expect("waiting")

	testenv.NoError(t, holder.Release())
	s.await("db", 1, 1)
	collected := a.request("second run", "db", poll)

	collected.expect("granted")
	collected.release()
	waiter.expect("granted")
	withoutKey := request{Limit: 1, Wait: "0ms", Stay: "1000ms"}
	a.request("second run", "db", withoutKey).failsAs("bad_request")
}

// A timeout cancels the request, which would take it out of the queue. So the server must end the wait before that.
func endAPollBeforeItsTimeout(t *testing.T, a *actor) {
	asked := make(chan message, 1)
	url := fakeServer(t, func(m message) message {
		if m["type"] == "acquire" {
			asked <- m
		}
		return message{"type": "refused", "status": 423, "kind": "no_permit"}
	})
	a.connect(url, url, "")
	r := poll
	r.Wait = "3600000ms"
	r.Timeout = "1000000ms"

	a.request(url, "db", r).failsAs("no_permit")

	m := testenv.Receive(t, "the server is asked", asked)
	if wait := must(time.ParseDuration(fmt.Sprint(m["wait"]))); wait > 900*time.Second || wait < 800*time.Second {
		t.Errorf("got the wait %v, want about 900 s", wait)
	}
}
