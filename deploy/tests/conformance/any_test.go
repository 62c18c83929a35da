package conformance

import (
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// acquireAny asks for a lease of any one of the semaphores.
func (a *actor) acquireAny(from string, r request, semaphores ...string) *ask {
	return a.ask(order{Do: "acquire", Client: from, AnyOf: semaphores, Request: r})
}

// The lease comes from the second name, so a library that looked at the first would have the wrong slots.
func takeAnyOne(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	must(s.Acquire(t.Context(), "pixel", client.Request{Limit: 1}))
	must(s.Put(t.Context(), "galaxy", client.Definition{Limit: 1, Limits: &client.Limits{Slots: []string{"s24"}}}, 0))
	holder := must(s.Acquire(t.Context(), "galaxy", client.Request{}))
	a.connect("anna", s.url, "")
	k := a.acquireAny("anna", request{}, "pixel", "galaxy")
	k.expect("waiting")

	testenv.NoError(t, holder.Release())

	if e := k.expect("granted"); e.Semaphore != "galaxy" || !slices.Equal(e.SlotNames, []string{"s24"}) {
		t.Errorf("got %+v, want the slot s24 of galaxy", e)
	}
	s.await("pixel", 1, 0)
	k.release()
	s.await("galaxy", 0, 0)
	if e := a.acquireAny("anna", request{}, "galaxy").expect("granted"); e.Semaphore != "galaxy" {
		t.Errorf("got %+v for a list of one name, want galaxy", e)
	}

	// The held pixel must not become one more alternative to a free key.
	for _, r := range []request{{Limit: 1, Also: map[string]int{"pixel": 1}}, {Limit: 1, Permits: "all_free"}} {
		e := a.acquireAny("anna", r, "key/b", "key/c").expect("failed")
		if !strings.Contains(strings.ToLower(e.Detail), "cannot be combined with also or all") {
			t.Errorf("got %+v for %+v, want a refusal of that option", e, r)
		}
	}
}
