package semaphore

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"
)

// A server that counts less than it holds runs out of memory before it refuses anybody. This test fails when a struct
// has outgrown its estimate. It measures the whole heap, so it must not run in parallel with other tests.
func TestTheEstimatesOfPollersAndBalancesCoverTheirHeap(t *testing.T) {
	daily := map[string]Budget{"tokens": {Amount: 1000, Per: 24 * time.Hour}}
	perTenant := Definition{ShareBy: "tenant", Limits: &Limits{TenantBudgets: map[string]map[string]Budget{"*": daily}}}
	consume := func(prefix string) func(id string) Acquire {
		return func(id string) Acquire {
			return Acquire{Consume: true, Attributes: map[string]string{"tenant": prefix + id}}
		}
	}
	spares := strings.Split("abcdefghijklmno", "")
	pollFor := func(further []string, anyOne bool) func(id string) Acquire {
		return func(id string) Acquire {
			a := Acquire{Key: "job-" + id, Stay: time.Minute, TTL: time.Hour, Any: anyOne}
			for _, name := range further {
				a.Wants = append(a.Wants, Want{Semaphore: name, Permits: 1})
			}
			return a
		}
	}
	for name, test := range map[string]struct {
		definition Definition
		request    func(id string) Acquire
	}{
		"a balance":                         {perTenant, consume("tenant-")},
		"a balance with a long name":        {perTenant, consume(strings.Repeat("x", 100))},
		"a poller":                          {Definition{Limit: 1, Paused: true}, pollFor(nil, false)},
		"a poller for any one of two names": {Definition{Limit: 1, Paused: true}, pollFor(spares[:1], true)},
		"a poller for any one of 16 names":  {Definition{Limit: 1, Paused: true}, pollFor(spares, true)},
		"a poller for all of 16 names":      {Definition{Limit: 1, Paused: true}, pollFor(spares, false)},
	} {
		t.Run(name, func(t *testing.T) {
			const now = 24 * time.Hour
			count := 25_000 / (1 + len(test.request("").Wants))
			s := New(1)
			for _, name := range append(spares, "db") {
				failOnPutError(t)(s.Put(now, time.Time{}, name, test.definition, Condition{}, ""))
			}
			records := map[string]string{} // Each server has a copy of the stored records.
			before := liveHeapBytes()

			for i := range count {
				a := test.request(fmt.Sprint(i))
				a.ID = fmt.Sprintf("%016d", i)
				a.Wants = append(a.Wants, Want{Semaphore: "db", Permits: 1})
				s.Acquire(now, a)
				changes, _ := s.Take()
				for _, c := range changes {
					records[c.Key] = c.Value
				}
			}

			heap, estimate := (liveHeapBytes()-before)/count, s.memory.bytes.Used()/count
			runtime.KeepAlive(records)
			if estimate < heap || estimate > heap*5/4 {
				t.Errorf("got an estimate of %d bytes, want the real %d or up to a quarter more", estimate, heap)
			}
		})
	}
}

// Each of the two allocations has a size that Go rounds up to 384 bytes. One more word would cost each request 32.
func TestARequestAndItsWaiterFitTheirSizeClass(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]uintptr{
		"request": unsafe.Sizeof(request{}) + unsafe.Sizeof(sharedRequest{}),
		"waiter":  unsafe.Sizeof(waiter{}) + unsafe.Sizeof(sharedWait{}),
	} {
		if size > 384 {
			t.Errorf("a %s with its shared part has %d bytes, want at most 384", name, size)
		}
	}
}

func liveHeapBytes() int {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}
