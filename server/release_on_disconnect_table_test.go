package server

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
)

// These are the rows of the table in release_on_disconnect.go, for lease channels and hold streams. Each case takes the
// only permit of db, reports a disconnect, and measures when the next request gets the permit.
func TestAPermitIsFreeWhenTheTableOfDisconnectsSays(t *testing.T) {
	t.Parallel()
	const ttl, grace = time.Minute, 20 * time.Second
	for name, test := range map[string]struct {
		how disconnectCause
		// granted says that the grant may have reached the client.
		granted   bool
		grace     time.Duration
		freeAfter time.Duration
	}{
		"the client closes":                     {how: clientClosed, granted: true, freeAfter: 0},
		"the client closes, with a grace":       {how: clientClosed, granted: true, grace: grace, freeAfter: grace},
		"the client falls silent":               {how: clientSilent, granted: true, freeAfter: ttl},
		"the client falls silent, with a grace": {how: clientSilent, granted: true, grace: grace, freeAfter: ttl},
		"the server closes":                     {how: serverClosed, granted: true, freeAfter: ttl},
		"the server closes, with a grace":       {how: serverClosed, granted: true, grace: grace, freeAfter: ttl},
		"a grant crosses the client's close":    {how: clientClosed, granted: false, grace: grace, freeAfter: 0},
		"a grant crosses the client's timeout":  {how: clientSilent, granted: false, grace: grace, freeAfter: 0},
		"a grant crosses the server's close":    {how: serverClosed, granted: false, grace: grace, freeAfter: 0},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				s := serveOnVirtualTime(t)
				s.expectStatus(201, "PUT", db, "limit=1")
				acquire := engine.Acquire{
					Wants:  []engine.Want{{Semaphore: "db", Permits: 1}},
					TTL:    ttl,
					Holder: engine.Holder{Name: "tab"},
				}
				wait := newPendingAcquire(acquire.Wants)
				request := s.engine.Ask(acquire, "", true, wait.handleEvent)
				if e := testenv.Receive(t, "the engine answers", wait.end); e.Granted == nil {
					t.Fatalf("got %+v, want a grant", e)
				}

				disconnected := time.Now()
				releaseOnDisconnect(request, test.how, test.granted, test.grace)

				s.mustAcquire("db", "wait=10m")
				if got := time.Since(disconnected).Round(time.Second); got != test.freeAfter {
					t.Errorf("got the permit after %v, want it after %v", got, test.freeAfter)
				}
			})
		})
	}
}
