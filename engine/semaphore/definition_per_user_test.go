package semaphore

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// Old and new processes of the user web name different limits, and so does a stranger. The model knows only the limit
// that web has named last, and who holds.
func TestSimulationOfAlternatingLimits(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		w := newWorkload(t)
		if random.oneIn(2) { // The limit is then an addition.
			w.define("search/*", Definition{Limits: &Limits{Budgets: rate(1000, time.Second, 1000)}})
		}
		var held []*Lease
		inForce := 0
		for step := range 300 {
			a := Acquire{
				Wants: []Want{{Semaphore: "search/anna", Permits: 1}}, TTL: Never, Limit: pick(random, 1, 4, 6),
				PerUser: step == 0 || !random.oneIn(5), Holder: Holder{Principal: "web"},
			}
			if step > 0 && random.oneIn(5) {
				a.Holder.Principal = "stranger"
			}
			if a.PerUser && a.Holder.Principal == "web" {
				inForce = a.Limit
			}

			e := w.acquireNow(a)

			mismatch := e.Failed != nil && errors.Is(e.Failed, ErrLimitMismatch)
			if mismatch != (a.Limit != inForce) || (e.Granted != nil) != (!mismatch && len(held) < inForce) {
				t.Fatalf("with %d of %d held, %+v got %+v", len(held), inForce, a, e)
			}
			if e.Granted != nil {
				held = append(held, e.Granted)
			}
			if len(held) > 0 && random.oneIn(3) {
				i := random.IntN(len(held))
				w.release(held[i], Usage{})
				held = slices.Delete(held, i, i+1)
			}
			if random.oneIn(30) {
				w.failover()
			}
			w.run(time.Second)
		}
		if rev := w.state.Preview(w.now, "search/anna").Rev; rev > 1 {
			t.Errorf("got the revision %d, want replacements to leave it alone", rev)
		}
	})
}

// Each release reports a cost that no budget counts, which causes a warning.
func TestNeitherWarningsNorTheLogNameAVisitor(t *testing.T) {
	t.Parallel()
	hourly := &Budget{Amount: 3, Per: time.Hour}
	for name, c := range map[string]struct {
		request  Acquire
		template string
		kind     NameKind
		label    string
	}{
		"a rate":                  {Acquire{Rate: hourly}, "", NameOfVisitor, "a semaphore with a caller's rate"},
		"a limit and a rate":      {Acquire{Limit: 2, Rate: hourly}, "", NameOfVisitor, "a semaphore with a caller's rate"},
		"a limiter":               {Acquire{Limit: 2, PerUser: true}, "", NameOfLimiter, "search/*"},
		"a limiter with a rate":   {Acquire{Limit: 2, Rate: hourly, PerUser: true}, "", NameOfLimiter, "search/*"},
		"a limiter in a template": {Acquire{Limit: 2, PerUser: true}, "s*", NameOfLimiter, "s*"},
		"a lock":                  {Acquire{Limit: 2}, "", NameLasting, "search/anna"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			if c.template != "" {
				w.define(c.template, Definition{Limit: 1})
			}
			c.request.Wants = []Want{{Semaphore: "search/anna", Permits: 1}}
			lease := w.acquireNow(c.request).Granted
			w.failover()

			released, err := w.state.ReleaseWith(w.now, Ref{ID: lease.ID}, 0, Usage{Used: map[string]int64{"pages": 1}})
			if err != nil {
				t.Fatal(err)
			}

			if warning := released.Report.Warnings[0]; !strings.Contains(warning, c.label) {
				t.Errorf("got the warning %q, want it to name %q", warning, c.label)
			}
			got := []any{w.state.KindOf("search/anna"), w.state.NameForLog("search/anna")}
			if diff := cmp.Diff([]any{c.kind, c.label}, got); diff != "" {
				t.Errorf("the kind, and the name in the log (-want +got):\n%s", diff)
			}
		})
	}
}
