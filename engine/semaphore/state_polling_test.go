package semaphore

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// A call over HTTP counts with the memory of its connection, which a request between polls no longer has.
func TestRequestsBetweenPollsCountAgainstTheMemoryOfTheirUser(t *testing.T) {
	t.Parallel()
	const limit = 1 << 20
	s := New(1)
	s.LimitMemory(limit)
	admitted := 0
	for ; admitted < limit; admitted++ {
		id := fmt.Sprint(admitted)
		s.Acquire(0, Acquire{
			ID: id, Key: id, Stay: time.Second, Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 1,
			Holder: Holder{Principal: "anna", Via: "http"},
		})
		if _, events := s.Take(); events[0].Failed != nil {
			break
		}
	}
	if least, most := limit/(2*requestBytes), limit/requestBytes; admitted < least || admitted > most {
		t.Errorf("%d pollers were admitted, want %d to %d", admitted, least, most)
	}
}

// The token of anna still allows db, but no longer gpu. So she could not collect a lease of both.
func TestAPollerLeavesIfItsTokenLacksAnyOfItsSemaphores(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put db limit=1", "put gpu limit=1", "put disk limit=1", "h: acquire db",
		"a: acquire db gpu disk key=a stay=10s by=anna", "b: acquire db disk key=b stay=10s by=anna")
	w.CheckCredentials(func(_ string, semaphores []string) bool { return !slices.Contains(semaphores, "gpu") })

	got := w.do(t, "release h")

	if want := "released, 0 held\nh ended: released \ngranted b db[0] disk[0] for 10s, uncollected\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
