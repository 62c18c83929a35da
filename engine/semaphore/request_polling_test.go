package semaphore

import (
	"fmt"
	"testing"
	"time"
)

// The server of a poller has lost its leader, and sends the call p again. Meanwhile p was granted uncollected, and a
// server of release 0.15 has become the leader. That one ignores the flag in the record, as this test does. If it gave
// the lease to p without writing the record, a later leader would take it for uncollected, and a revoke would free the
// permit while p works.
func TestAnOlderLeaderNeverHandsOutALeaseThatStaysStoredAsUncollected(t *testing.T) {
	t.Parallel()
	for _, call := range []string{"p", "next"} {
		w := newScriptRunner()
		w.do(t, "put db limit=1", "h: acquire db", "p: acquire db key=k stay=10s", "release h")
		record, err := decode[leaseRecord](w.records[leasePrefix+"p"])
		if err != nil || !record.Uncollected {
			t.Fatalf("got the record %+v and %v, want an uncollected lease", record, err)
		}
		record.Uncollected = false
		w.records[leasePrefix+"p"] = w.encoder.Encode(&record)
		older := nextLeader(t, w.State, w.now, w.records)

		older.Acquire(w.now, Acquire{
			ID: call, Key: "k", Wants: []Want{{Semaphore: "db", Permits: 1}},
			Attributes: map[string]string{"tenant": ""},
		})

		changes, events := older.Take()
		granted := events[len(events)-1].Granted != nil
		if wantGrant := call == "next"; granted != wantGrant || granted != (len(changes) > 0) {
			t.Errorf("the call %s: got %+v and the writes %q, want both a grant and a write to be %v",
				call, events, changes, wantGrant)
		}
	}
}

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
