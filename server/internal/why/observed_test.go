package why

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// Template completes the scene of scene_test.go, a leader's state, as a Source.
func (s *scene) Template(_ context.Context, pattern string) (semaphore.Template, error) {
	return s.state.Template(pattern)
}

// The semaphore api and the template sms/* only observe, so they grant everything. At each, acme makes four requests
// and beta one. That exceeds the limit and the cap of api, and the 100 tokens of sms/acme.
func TestWhatALimitWouldHaveHeldBackIsToldToThoseWhoMaySeeIt(t *testing.T) {
	s := newScene(t)
	s.put("api", engine.Definition{Limit: 3, ShareBy: "tenant", TenantMax: 2, ObserveOnly: true})
	sms := engine.Definition{Limits: &semaphore.Limits{Budgets: tokens()}, ShareBy: "tenant", ObserveOnly: true}
	_, _, err := s.state.PutTemplate(s.now, time.Time{}, "sms/*", sms, engine.Condition{}, "")
	s.must(nil, err)
	for _, name := range []string{"acme", "acme", "acme", "acme", "beta"} {
		s.acquire("job", "api", tenant(name))
		s.acquire("job", "sms/"+name, cost(50), tenant(name))
	}
	s.advance(time.Second)
	expect := func(text, want string) {
		t.Helper()
		if got := s.why(text).Note; got != want {
			t.Errorf("why %s:\n%s\nwant:\n%s", text, got, want)
		}
	}
	const (
		ofAPI = "api only observes. " +
			"In the last 1s it would have held back 3 of 5 requests: 1 for the permits and 2 for a cap. " +
			"Most often over the limit: the tenant acme (2) and the tenant beta (1)."
		ofTemplate = "The template sms/* observes all its names together. " +
			"In the last 1s it would have held back 2 of 5 requests: 2 for a budget of the semaphore. " +
			"Most often over the limit: sms/acme (2), by the tenant acme (2). " +
			"That count is for callers that do not wait. " +
			"If they wait, as behind the proxy, a demand above the rate makes all others queue too."
		ofUnused = "No request waits for sms/new. A new one would be granted now. The budget tokens has 100 left."
	)
	expect("api",
		ofAPI+" No request waits for api. A new one would be granted now. The tenant acme is at its cap of 2.")
	expect("sms/*", ofTemplate+" 5 permits are held in 2 names of sms/*: sms/acme and sms/beta.")
	expect("sms/new", "sms/new only observes. "+ofTemplate+" "+ofUnused)

	// A pause holds a request back even here.
	s.edit("api", func(d *engine.Definition) { d.Paused = true })
	s.acquire("job", "api")
	expect("api", ofAPI+" To serve job next, run `permitd promote api id11`. "+
		"To remove the request, run `permitd revoke api id11`.")

	// A token for one name learns nothing of the template's counts.
	s.asker = operatorOf("sms/new")
	expect("sms/new", "sms/new only observes. "+ofUnused)

	s.asker = operatorOf("sms/beta")
	s.must(nil, s.state.DeleteTemplate(s.now, "sms/*", engine.Condition{}))
	const deleted = "Its template is deleted, so a new one must pass a limit."
	if got := s.why("sms/beta").Note; !strings.Contains(got, deleted) {
		t.Errorf("why sms/beta: got %q, want %q in it", got, deleted)
	}
}
