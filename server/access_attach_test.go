package server

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/assert"
)

// serveTokens starts a server on which db has one permit. opsEntry and ciEntry are lines of its token file, and
// s.open(ci) opens a lease channel with the token of ciEntry.

// A holder reconnects, and its token loses the scope lease before the leader has answered the attach. The lease string
// is enough for an attach, so only the channel's waiter may be refused.
func TestNarrowingATokenDoesNotEndAnAttachThatIsUnderWay(t *testing.T) {
	t.Parallel()
	s, tokens := serveTokens(t)
	w := s.open(ci)
	w.send(`{"type":"acquire","ref":"holder","semaphore":"db","ttl":"1h"}`)
	w.expect("granted")
	w.send(`{"type":"acquire","ref":"waiter","semaphore":"db","wait":"1h"}`)
	w.expect("waiting")
	// This attach stays under way, because the channel gets none of its events.
	attach := &channelRequest{ref: "attach", inEngine: s.engine.Attach("db", "", func(engine.Event) {})}
	c := s.channels.all()[0]
	c.mu.Lock()
	c.requests[attach.ref] = attach
	c.mu.Unlock()

	ciReadOnly := strings.Replace(ciEntry, "[lease]", "[read]", 1)
	testenv.NoError(t, tokens.Replace([]byte(opsEntry+ciReadOnly)))

	hasFields(t, w.expect("refused"), message{"ref": "waiter"})
	c.mu.Lock()
	defer c.mu.Unlock()
	assert.Equal(t, "the attach is still under way", c.requests[attach.ref] == attach, true)
}
