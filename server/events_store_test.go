package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
)

// An act is an event of the audit log, which keeps eventsMax of them. The test declares five semaphores more than that,
// from db0 on. After a restart on the same node, the log must begin with db5.
func TestOnlyTheLatestActsAreStored(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for i := range eventsMax + 5 {
		s.expectStatus(201, "PUT", fmt.Sprint(db, i), "limit=1")
	}

	if err := s.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	s = serveOn(t, s.config.Engine.Nodes)

	text := s.expectStatus(200, "GET", "/v1/events", "")
	stored, err := s.Engine().Read(t.Context(), engine.ActsPrefix)
	testenv.NoError(t, err)
	assert.Equal(t, "listed declarations", strings.Count(text, "semaphore_declared"), eventsMax)
	assert.Equal(t, "stored records, of which one is a counter", len(stored), eventsMax+1)
	assert.Lacks(t, text, `"db4"`)

	var oldest api.List[api.Event]
	assert.MustUnmarshal(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db5", ""), &oldest)
	assert.Contains(t, text, `"complete_since":"`+oldest.Items[0].At.Format(time.RFC3339Nano))
}
