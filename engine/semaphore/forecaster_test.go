package semaphore

import (
	"fmt"
	"strconv"
	"testing"
	"time"
)

// refusalOf makes a request that does not wait, and returns its refusal.
func refusalOf(tb testing.TB, s *State, now time.Duration, a Acquire) *Refusal {
	s.Acquire(now, a)
	_, events := s.Take()
	if len(events) != 1 || events[0].Refused == nil {
		tb.Fatalf("got the events %+v, want one refusal", events)
	}
	return events[0].Refused
}

func TestARefusalAtAnAddedLimitPassesOverEachHolderThatNamesNone(t *testing.T) {
	w := newScriptRunner()
	w.do(t, "put db limit=1000000 rate=100/1s", "a: acquire db", "b: acquire db", "c: acquire db limit=1")

	refusal := refusalOf(t, w.State, w.now, Acquire{ID: "try", Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 1})

	if refusal.HeldBy == nil || refusal.HeldBy.ID != "c" {
		t.Errorf("got the holder %+v, want c", refusal.HeldBy)
	}
}

// The tenant acme holds the lease a, and beta holds b. Another request of beta is refused, and must name the lease in
// want, or none. A released lease "cools" while min_hold keeps its permit back, and is not named. w.do runs calls in
// the script language of script_test.go.
func TestARefusalNamesTheOldestLeaseInItsWay(t *testing.T) {
	for name, c := range map[string]struct {
		definition string
		then       []string
		consume    bool
		want       string
	}{
		"full":            {definition: "limit=2", want: "a"},
		"at its cap":      {definition: "limit=9 share_by=tenant share_max=1", want: "b"},
		"below its cap":   {definition: "limit=2 share_by=tenant share_max=2", want: "a"},
		"one cools":       {definition: "limit=2 min_hold=1h", then: []string{"release a"}, want: "b"},
		"all cool":        {definition: "limit=2 min_hold=1h", then: []string{"release a", "release b"}},
		"its own cools":   {definition: "limit=9 min_hold=1h share_by=tenant share_max=1", then: []string{"release b"}},
		"budget is short": {definition: "limit=2 quota=2/day"},
		"backoff":         {definition: "limit=2 quota=100/day", then: []string{"release a backoff=5s"}},
		"paused":          {definition: "limit=2", then: []string{"put db limit=2 paused"}},
		"consume":         {definition: "limit=2", consume: true},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, "put db "+c.definition, "a: acquire db tenant=acme", "b: acquire db tenant=beta")
			w.do(t, c.then...)

			refusal := refusalOf(t, w.State, w.now, Acquire{
				ID: "try", Wants: []Want{{Semaphore: "db", Permits: 1}}, Consume: c.consume,
				Attributes: map[string]string{"tenant": "beta"},
			})

			var got string
			if refusal.HeldBy != nil {
				got = refusal.HeldBy.ID
			}
			if got != c.want {
				t.Errorf("the refusal for %+v names the lease %q, want %q", refusal.Obstacle, got, c.want)
			}
		})
	}
}

// fullSemaphore returns a state in which all permits of db are taken by the leases 0, 1 and so on. cooling is how many
// of the oldest leases are released while MinHold keeps their permits back, and held is the number of the others.
func fullSemaphore(tb testing.TB, cooling, held int) *State {
	s := New(1000)
	for i := range cooling + held {
		s.Acquire(0, Acquire{
			ID: strconv.Itoa(i), Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: cooling + held,
			Holder: Holder{Name: "backup", Principal: "anna"},
		})
	}
	sem, _ := s.findOrPreview("db")
	sem.def.MinHold = time.Hour
	for i := range cooling {
		if _, err := s.Release(0, Ref{ID: strconv.Itoa(i)}, 0); err != nil {
			tb.Fatal(err)
		}
	}
	s.Take()
	return s
}

func TestARefusalFindsTheHolderBehindManyCoolingLeases(t *testing.T) {
	s := fullSemaphore(t, 500, 2)
	for _, id := range []string{"500", "501"} {
		got := refusalOf(t, s, time.Second, Acquire{
			ID: "try" + id, Wants: []Want{{Semaphore: "db", Permits: 1}},
		}).HeldBy
		want := HeldBy{ID: id, Holder: "backup", Principal: "anna", Age: time.Second}
		if got == nil || *got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
		if _, err := s.Release(time.Second, Ref{ID: id}, 0); err != nil {
			t.Fatal(err)
		}
		s.Take()
	}
}

// BenchmarkRefusal shows that a refusal takes about as long with many leases as with one, also if they cool.
func BenchmarkRefusal(b *testing.B) {
	for _, c := range []struct{ cooling, held int }{{0, 1}, {0, 100_000}, {1, 1}, {100_000, 1}} {
		b.Run(fmt.Sprintf("%dCooling%dHeld", c.cooling, c.held), func(b *testing.B) {
			s := fullSemaphore(b, c.cooling, c.held)
			b.ReportAllocs()
			for b.Loop() {
				if refusalOf(b, s, 0, Acquire{ID: "try", Wants: []Want{{Semaphore: "db", Permits: 1}}}).HeldBy == nil {
					b.Fatal("got a refusal without a holder, want one")
				}
			}
		})
	}
}
