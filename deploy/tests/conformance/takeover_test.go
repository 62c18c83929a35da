package conformance

// This file has the scenarios about a lease that moves to another call before its holder has heard of that.

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// The first caller must not hear that all went well, and its late release must not end the lease of the second.
func reportTakeoverDuringRelease(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	a.connect("anna", l.url, "")
	first := a.request("anna", "gpu", request{Limit: 1, Key: "job-1"})
	first.expect("granted")
	l.stalls.Store(true)
	a.order(order{Do: "release", As: first.as})
	l.awaitStalled(t, releaseSizeMin)

	second := must(s.Acquire(t.Context(), "gpu", client.Request{Limit: 1, Key: "job-1", TakeOver: true}))
	l.awaitSent(t, 1, "lost")
	l.deliver()
	first.isLostAs("moved")
	l.awaitSent(t, 1, "refused", "error")
	if err := second.Release(); err != nil {
		t.Errorf("the second caller got %v, want to hold the lease until its own release", err)
	}
}

// The first caller is cut off while a second one takes its lease over. Nothing could tell that REST caller of a loss.
func stayDisplacedAfterReconnect(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	a.connect("anna", l.url, "")
	first := a.request("anna", "gpu", request{Limit: 1, Key: "job-1"})
	first.expect("granted")
	l.cut()

	must(s.Grant(t.Context(), "gpu", client.Request{Limit: 1, Key: "job-1"}))
	l.restore()

	first.isLostAs("moved")
}

// After a reconnect, the lease may also have moved to a stalled attempt of the client itself.
func tellTakeoverFromOwnAttempt(t *testing.T, a *actor) {
	for _, test := range []struct {
		key  string
		want string
	}{
		{"job-1", "lost moved"},
		{"", "released"},
	} {
		name := fmt.Sprintf("with the key %q", test.key)
		url, hangUp, attached := movingServer(t)
		a.connect(name, url, "")
		k := a.request(name, "gpu", request{Key: test.key})
		k.expect("granted")
		close(hangUp)
		testenv.Receive(t, "the client attaches its lease", attached)
		a.order(order{Do: "release", As: k.as})
		e, _ := k.wait("released")
		if got := strings.TrimSpace(e.Is + " " + e.Reason); got != test.want {
			t.Errorf("%s, the release ended as %q, want %q", name, got, test.want)
		}
	}
}

// movingServer grants a lease, and ends that connection when hangUp is closed. Before it confirms a release, it says
// that the lease has moved.
func movingServer(t *testing.T) (url string, hangUp, attached chan struct{}) {
	hangUp = make(chan struct{})
	attached = make(chan struct{}, 100)
	url = scriptedServer(t, func(p *peer) {
		p.hasLeader = true
		p.welcome()
		p.serve(func(m message) {
			if slices.Contains([]any{"acquire", "attach"}, m["type"]) {
				p.send(message{
					"type": "granted", "ref": m["ref"], "lease": "a.b", "id": "a", "fence": 1, "holder": "anna",
					"clock_ms": time.Now().UnixMilli(), "ttl_ms": 600_000, "validity_ms": 500_000,
					"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
				})
			}
			switch m["type"] {
			case "acquire":
				go func() {
					select {
					case <-hangUp:
					case <-t.Context().Done():
					}
					_ = p.ws.Close()
				}()
			case "attach":
				attached <- struct{}{}
			case "release":
				p.send(message{"type": "lost", "id": "a", "reason": "moved"})
				p.send(message{"type": "released", "ref": m["ref"]})
			}
		})
	})
	return url, hangUp, attached
}
