package server

import (
	"io"
	"os"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
)

// These are the rows of the table in release_on_disconnect.go, for lease channels and hold streams.
func TestAPermitIsFreeWhenTheTableOfDisconnectsSays(t *testing.T) {
	t.Parallel()
	const ttl, grace = time.Minute, 20 * time.Second
	for name, test := range map[string]struct {
		how       disconnect
		granted   bool
		grace     time.Duration
		freeAfter time.Duration
	}{
		"a channel is closed":                  {channelDisconnect(nil, io.EOF), true, 0, 0},
		"a channel with a grace is closed":     {channelDisconnect(nil, io.EOF), true, grace, grace},
		"a channel answers no pings":           {channelDisconnect(&closeSilent, os.ErrDeadlineExceeded), true, grace, ttl},
		"a write to a channel times out":       {channelDisconnect(nil, os.ErrDeadlineExceeded), true, 0, ttl},
		"a client hangs up during a restart":   {channelDisconnect(&closeRestart, io.EOF), true, grace, ttl},
		"a stream is closed":                   {streamDisconnect(errClientLeft), true, 0, 0},
		"a stream with a grace is closed":      {streamDisconnect(errClientLeft), true, grace, grace},
		"a stream falls silent":                {streamDisconnect(errClientSilent), true, grace, ttl},
		"the server ends a stream":             {streamDisconnect(nil), true, 0, ttl},
		"a grant crosses the client's close":   {clientClosed, false, grace, 0},
		"a grant crosses the client's timeout": {clientSilent, false, grace, 0},
		"a grant crosses the server's close":   {serverClosed, false, grace, 0},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				s := serveInBubble(t)
				s.answers(201, "PUT", db, "limit=1")
				acquire := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: 1}}, TTL: ttl, Holder: engine.Holder{Name: "tab"}}
				wait := newWait(acquire.Wants)
				request := s.engine.Ask(acquire, "", true, wait.handleEvent)
				if e := testenv.Receive(t, "the engine answers", wait.end); e.Granted == nil {
					t.Fatalf("got %+v, want a grant", e)
				}
				disconnected := time.Now()
				releaseOnDisconnect(request, test.how, test.granted, test.grace)
				s.take("db", "wait=10m")
				if got := time.Since(disconnected).Round(time.Second); got != test.freeAfter {
					t.Errorf("got the permit after %v, want it after %v", got, test.freeAfter)
				}
			})
		})
	}
}
