package server

import (
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func TestChangesAreTold(t *testing.T) {
	t.Parallel()
	before := engine.Definition{Limit: 5, TTL: 30 * time.Second, Shadow: engine.Binding{Name: "gold"}}
	after := engine.Definition{Limit: 1, TTL: time.Minute, Policy: engine.Binding{Name: "gold"}, Description: "long", Paused: true}
	if got, want := changes(&before, &after), "description none → long, limit 5 → 1, paused, policy.name none → gold, shadow.name gold → none, ttl 30s → 1m"; got != want {
		t.Errorf("%s, not %s", got, want)
	}
	if got := changes(&after, &after); got != "" {
		t.Error(got)
	}
	s := serve(t)
	s.answers(201, "PUT", "/v1/semaphores/db", "limit=5")
	s.answers(200, "PUT", "/v1/semaphores/db", "limit=1")
	s.answers(200, "PATCH", "/v1/semaphores/db", "paused=true")
	text := s.answers(200, "GET", "/v1/events?semaphore=db", "")
	if !strings.Contains(text, `"reason":"limit 5 → 1"`) || !strings.Contains(text, `"reason":"paused"`) {
		t.Error(text)
	}
}
