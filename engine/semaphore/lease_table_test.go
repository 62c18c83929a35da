package semaphore

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The leader passes the leases of events to other goroutines, which read them without a lock.
func TestAPublishedLeaseNeverChanges(t *testing.T) {
	t.Parallel()
	const (
		// A grant with a Report publishes a copy of its own, so only the cases about costs have a budget.
		plain    = "put db limit=2"
		withRate = "put db limit=2 rate=100/1h"
	)
	for _, c := range []struct {
		name       string
		definition string
		calls      []string // These are lines of a script, see TestScripts.
	}{
		{"renewal", plain, []string{"after 1s", "renew a"}},
		{"attach", plain, []string{"attach a"}},
		{"partial release", plain, []string{"release a keep=1"}},
		{"disconnect with grace", plain, []string{"leave a grace=1s"}},
		{"revoke", plain, []string{"revoke a"}},
		{"takeover by another job", plain, []string{"b: acquire db=2 tenant=acme key=k call=y#1 exclusive"}},
		{"new share_by", plain, []string{"put db limit=2 share_by=tenant"}},
		{"usage report", withRate, []string{"release a used=5"}},
		{"late usage report", withRate, []string{"break a", "release a used=5"}},
		{"refund", withRate, []string{"cancel a"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			w, published := newStateWithLease(t, c.definition)
			_, untouched := newStateWithLease(t, c.definition)
			stored := w.records[leasePrefix+"a"]

			output := w.do(t, c.calls...)

			if w.records[leasePrefix+"a"] == stored {
				t.Fatalf("the calls left the lease's record as it was, want a change; they printed %q", output)
			}
			if diff := cmp.Diff(untouched, published); diff != "" {
				t.Errorf("the published lease has changed (-want +got):\n%s", diff)
			}
		})
	}
}

// newStateWithLease returns a state in which the lease a holds two permits of db, and the Lease of its grant's event.
func newStateWithLease(t *testing.T, definition string) (*scriptRunner, *Lease) {
	t.Helper()
	w := newScriptRunner()
	w.do(t, definition)
	w.Acquire(w.now, Acquire{
		ID:         "a",
		Key:        "k",
		Wants:      []Want{{Semaphore: "db", Permits: 2}},
		Attributes: map[string]string{"tenant": "acme"},
	})
	events := takeAudited(t, w.State, w.records)
	if len(events) != 1 || events[0].Granted == nil {
		t.Fatalf("got the events %+v, want one grant", events)
	}
	return w, events[0].Granted
}
