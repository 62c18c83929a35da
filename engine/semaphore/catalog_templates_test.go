package semaphore

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
)

func mustPutTemplate(t *testing.T, s *State, pattern string, d Definition) {
	t.Helper()
	_, _, err := s.PutTemplate(0, time.Time{}, pattern, d, Condition{}, "")
	testenv.NoError(t, err)
}

// The model tries all templates. The alphabet is small, so that patterns overlap, and are replaced and deleted often.
func TestTheIndexFindsTheSameTemplatesAsASearchOfAll(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 1))
	word := func(letters ...string) (text string) {
		for range 1 + random.IntN(4) {
			text += letters[random.IntN(len(letters))]
		}
		return text
	}
	s := New(10)
	for i := range 3000 {
		name, pattern := word("a", "é", "/"), word("a", "é", "/", "*")
		before, matchBefore := s.catalog.templates.snapshot(), s.catalog.templates.match(name)
		if all := s.Templates(); len(all) > 20 {
			testenv.NoError(t, s.DeleteTemplate(0, all[random.IntN(len(all))].Pattern, Condition{}))
		} else {
			mustPutTemplate(t, s, pattern, Definition{Limit: 1 + i})
		}

		var want *Template
		near := s.TemplatesNear(pattern)
		for _, other := range s.catalog.templates.list {
			if want == nil && Matches(other.Pattern, name) {
				want = other
			}
			isNear := slices.ContainsFunc(near, func(n Template) bool { return n.Pattern == other.Pattern })
			if !isNear && PatternsOverlap(pattern, other.Pattern) {
				t.Fatalf("the templates near %s lack %s", pattern, other.Pattern)
			}
		}
		if got := s.catalog.templates.match(name); got != want {
			t.Fatalf("the template of %s: got %+v, want %+v", name, got, want)
		}
		if got := before.match(name); got != matchBefore {
			t.Fatalf("the template of %s in a snapshot: got %+v, want %+v", name, got, matchBefore)
		}
	}
}

func TestOnlyRelatedTemplatesAreReadForAPattern(t *testing.T) {
	t.Parallel()
	s := New(10)
	for _, pattern := range []string{"*/prod", "ci/*", "ci/eu/*", "ci/eu/web*", "ci/us/*", "db/*"} {
		mustPutTemplate(t, s, pattern, Definition{Limit: 1})
	}
	var got []string
	for _, near := range s.TemplatesNear("ci/eu/*") {
		got = append(got, near.Pattern)
	}
	if diff := cmp.Diff([]string{"*/prod", "ci/*", "ci/eu/*", "ci/eu/web*"}, got); diff != "" {
		t.Errorf("templates (-want +got):\n%s", diff)
	}
	if got := len(s.catalog.templates.index.groups["ci/"]); got != 1 {
		t.Errorf("a name under ci/ is compared with %d templates of that prefix, want 1", got)
	}
}

// stateWithHeldNames returns a state in which a lease is held of each of m/0 to m/n-1, and then of z/last.
func stateWithHeldNames(t *testing.T, n int) *State {
	s := New(2 * n)
	mustPutTemplate(t, s, "m/*", Definition{Limit: 1, TTL: time.Hour, Limits: &Limits{Budgets: rate(9, time.Hour, 0)}})
	mustPutTemplate(t, s, "z/*", Definition{Limit: 1})
	for i := range n {
		s.Acquire(0, Acquire{ID: fmt.Sprint(i), Wants: []Want{{Semaphore: fmt.Sprint("m/", i), Permits: 1}}})
	}
	s.Acquire(0, Acquire{ID: "last", Wants: []Want{{Semaphore: "z/last", Permits: 1}}})
	if got := s.leases.byFence.Len(); got != n+1 {
		t.Fatalf("got %d leases, want %d", got, n+1)
	}
	return s
}

// The sweep of a change stops before z/last. A refill that looked at that name would bring it up to date.
func TestARefillOfATemplateLooksAtNoNameOfAnother(t *testing.T) {
	t.Parallel()
	s := stateWithHeldNames(t, itemsPerSlice)
	mustPutTemplate(t, s, "z/*", Definition{Limit: 2})

	_, err := s.RefillTemplate(0, "m/*", Refill{})

	testenv.NoError(t, err)
	if last, _ := s.catalog.semaphores.Get("z/last"); last.generation == s.catalog.templates.generation {
		t.Error("the refill of m/* has looked at z/last")
	}
}

// z/last keeps the shadow of its deleted template, and the sweep reaches it only in its second slice.
func TestTheListOfBindingsHasAnOrphanImmediatelyAndNoOtherNameAfterTheSweep(t *testing.T) {
	t.Parallel()
	s := stateWithHeldNames(t, itemsPerSlice)
	mustPutTemplate(t, s, "z/*", Definition{Limit: 1, Shadow: Binding{Name: "gold"}})
	for name, d := range map[string]Definition{"db": {Limit: 1, Policy: Binding{Name: "gold"}}, "plain": {Limit: 1}} {
		_, _, err := s.Put(0, time.Time{}, name, d, Condition{}, "")
		testenv.NoError(t, err)
	}
	listed := func(now time.Duration) (names []string) {
		list, _ := s.Bound(now, "", 2*itemsPerSlice)
		for _, sem := range list {
			names = append(names, sem.Name)
		}
		return names
	}
	if diff := cmp.Diff([]string{"db"}, listed(time.Second)); diff != "" {
		t.Errorf("before the deletion (-want +got):\n%s", diff)
	}

	testenv.NoError(t, s.DeleteTemplate(0, "z/*", Condition{}))

	if !slices.Contains(listed(time.Second), "z/last") {
		t.Error("during the sweep, the list lacks z/last")
	}
	if diff := cmp.Diff([]string{"db", "z/last"}, listed(2*time.Second)); diff != "" {
		t.Errorf("after the sweep (-want +got):\n%s", diff)
	}
	records := map[string]string{}
	changes, _ := s.Take()
	for _, c := range changes {
		records[c.Key] = c.Value
	}
	maps.DeleteFunc(records, func(_, value string) bool { return value == "" })
	s = New(2 * itemsPerSlice)
	testenv.NoError(t, s.Load(2*time.Second, 2, records))
	if diff := cmp.Diff([]string{"db", "z/last"}, listed(2*time.Second)); diff != "" {
		t.Errorf("after a failover (-want +got):\n%s", diff)
	}
}
