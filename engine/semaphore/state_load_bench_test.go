package semaphore

import (
	"strconv"
	"testing"
	"time"
)

// BenchmarkLoad is what a new leader does before it serves 100,000 leases of one semaphore.
func BenchmarkLoad(b *testing.B) {
	const leases = 100_000
	s, records := New(1), map[string]string{}
	for i := range leases {
		s.Acquire(time.Second, Acquire{
			ID: strconv.Itoa(i), Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: leases,
		})
		changes, _ := s.Take()
		for _, c := range changes {
			records[c.Key] = c.Value
		}
	}
	for b.Loop() {
		if err := New(1).Load(time.Second, 1, records); err != nil {
			b.Fatal(err)
		}
	}
}
