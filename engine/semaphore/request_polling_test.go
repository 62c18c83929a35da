package semaphore

import (
	"fmt"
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
