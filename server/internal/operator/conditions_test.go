package operator

import (
	"net/http"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

// If-Match: * demands that the semaphore exists. Only a PUT could create it, so only a PUT needs a condition.
func TestAStarTiesOnlyAPutToARevision(t *testing.T) {
	t.Parallel()
	currentRev := func(string) (int64, error) { return 7, nil }
	for method, rev := range map[string]int64{"PUT": 7, "PATCH": 0, "DELETE": 0} {
		r := &http.Request{Method: method, Header: http.Header{"If-Match": {"*"}}}
		c, err := new(Handlers).conditionOf(r, "db", currentRev)
		if err != nil || c != (engine.Condition{IfRev: rev}) {
			t.Errorf("%s: got %+v, %v; want only IfRev %d", method, c, err, rev)
		}
	}
}

func TestChangesAreTold(t *testing.T) {
	t.Parallel()
	before := engine.Definition{Limit: 5, TTL: 30 * time.Second, Shadow: engine.Binding{Name: "gold"}}
	after := engine.Definition{
		Limit:       1,
		TTL:         time.Minute,
		Policy:      engine.Binding{Name: "gold"},
		Description: "long",
		Paused:      true,
	}
	const want = "description none → long, limit 5 → 1, paused, policy.name none → gold, " +
		"shadow.name gold → none, ttl 30s → 1m"
	if got := describeChanges(&before, &after); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := describeChanges(&after, &after); got != "" {
		t.Errorf("got %q, want no changes between equal definitions", got)
	}
}
