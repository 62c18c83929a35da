package conformance

import (
	"fmt"
	"strings"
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
	if logged := a.logged(); strings.Contains(logged, "stay is ignored") {
		t.Errorf("got the log %q, want no warning", logged)
	}
}

// A timeout cancels the request, which would take it out of the queue. So the server must end the wait before that.
func endAPollBeforeItsTimeout(t *testing.T, a *actor) {
	asked := make(chan message, 1)
	url := serverWith(t, []string{"stay"}, asked)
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

// One server does not announce stay, and would refuse the field. The other does, but its leader leaves out stay_ms.
func warnOfAnIgnoredStay(t *testing.T, a *actor) {
	for i, features := range [][]string{{}, {"stay"}} {
		asked := make(chan message, 2)
		url := serverWith(t, features, asked)
		a.connect(url, url, "")

		a.request(url, "db", poll).failsAs("no_permit")
		a.request(url, "db", poll).failsAs("no_permit")

		_, sent := testenv.Receive(t, "the server is asked", asked)["stay"]
		if want := len(features) > 0; sent != want {
			t.Errorf("with the features %v: stay was sent: %v, want %v", features, sent, want)
		}
		if !strings.Contains(t.Name(), "a_tab") { // The test cannot read a tab's log.
			warnings := func() int { return strings.Count(a.logged(), "stay is ignored") }
			testenv.AwaitEqual(t, "the number of warnings", i+1, warnings)
		}
	}
}

// serverWith starts a server that announces features, passes each acquire to asked, and refuses it without stay_ms.
func serverWith(t *testing.T, features []string, asked chan<- message) (url string) {
	return scriptedServer(t, func(p *peer) {
		for reply := (message{"type": "welcome", "features": features}); p.ws.WriteJSON(reply) == nil; {
			var m message
			if p.ws.ReadJSON(&m) != nil {
				return
			}
			reply = message{"type": "pong", "ref": m["ref"]}
			if m["type"] == "acquire" {
				asked <- m
				reply = message{"type": "refused", "ref": m["ref"], "status": 423, "kind": "no_permit"}
			}
		}
	})
}
