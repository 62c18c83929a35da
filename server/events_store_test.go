package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func TestOnlyTheLatestActsAreStored(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for i := range eventsMax + 5 {
		s.expectStatus(201, "PUT", fmt.Sprint(db, i), "limit=1")
	}
	if err := s.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	s = serveOn(t, s.cfg.Engine.Nodes)
	text := s.expectStatus(200, "GET", "/v1/events", "")
	stored, err := s.engine.Read(t.Context(), engine.ActsPrefix)
	if n := strings.Count(text, "semaphore_declared"); n != eventsMax || strings.Contains(text, `"db4"`) || len(stored) != eventsMax+1 {
		t.Errorf("got %d audit events in %d records, %v; want %d in %d, and none of db4",
			n, len(stored), err, eventsMax, eventsMax+1)
	}
	var oldest list[event]
	mustUnmarshal(t, s.expectStatus(200, "GET", "/v1/events?semaphore=db5", ""), &oldest)
	assertContains(t, text, `"complete_since":"`+oldest.Items[0].At.Format(time.RFC3339Nano))
}
