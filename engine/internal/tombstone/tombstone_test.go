package tombstone

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

const endings = 3

type records map[string]string

func (r records) store(key, value string) {
	r[key] = value
	if value == "" {
		delete(r, key)
	}
}

// load returns the set that a new leader makes of the records.
func (r records) load(t *testing.T) *Set {
	t.Helper()
	set := NewSet(&overload.Allowance{}, r.store)
	for _, key := range slices.Sorted(maps.Keys(r)) {
		if err := set.Load(key, r[key], endings); err != nil {
			t.Fatal(err)
		}
	}
	return set
}

func TestATombstoneIsFoundByIDAndKeyForAMinuteAlsoByTheNextLeader(t *testing.T) {
	const count, step = 5000, 50 * time.Microsecond // several records, some of them written twice
	var memory overload.Allowance
	stored := records{}
	first := NewSet(&memory, stored.store)
	stone := func(i int) Tombstone { return Tombstone{uint32(i), uint8(i % endings)} }
	for i := range count {
		id, key := Hash(fmt.Sprint("id", i)), Hash("anna", fmt.Sprint("key", i))
		first.Add(time.Duration(i)*step, "anna", id, key, stone(i))
		if i%10 == 0 {
			first.Flush()
		}
	}
	first.Flush()
	if memory.UsedBy("anna") != count*Bytes {
		t.Errorf("the memory is %+v, want %d bytes used by anna", memory.Status(), count*Bytes)
	}
	next := stored.load(t)
	for _, set := range []*Set{next, first} {
		set.Expire(Kept - 1)
		for i := range count {
			byID, _ := set.Find(Hash(fmt.Sprint("id", i)))
			byKey, ok := set.Find(Hash("anna", fmt.Sprint("key", i)))
			if !ok || byID != stone(i) || byKey != stone(i) {
				t.Fatalf("tombstone %d is %v by its ID and %v by its key (found: %v), want %v",
					i, byID, byKey, ok, stone(i))
			}
			if _, found := set.Find(Hash("bert", fmt.Sprint("key", i))); found {
				t.Fatalf("another principal finds tombstone %d, want only anna to find it", i)
			}
		}
		set.Expire(Kept + count*step)
		if set.index.hashes()+len(stored) != 0 {
			t.Errorf("%d hashes and %d records are left, want none", set.index.hashes(), len(stored))
		}
	}
	if memory.Used() != 0 {
		t.Errorf("%d bytes are left, want none", memory.Used())
	}
}

func TestARecordThatIsCutOffOrHasAnUnknownEndingIsRefused(t *testing.T) {
	stored := records{}
	set := NewSet(&overload.Allowance{}, stored.store)
	set.Add(0, "", Hash("id"), 0, Tombstone{Ending: endings - 1})
	set.Flush()
	record := stored["e/000000000000"]

	if err := CheckRecord(record, endings); err != nil {
		t.Errorf("the whole record %q: got %v, want nil", record, err)
	}
	if err := CheckRecord(record, endings-1); err == nil {
		t.Error("a record with an unknown ending: got nil, want an error")
	}
	if err := CheckRecord(record[1:], endings); err == nil {
		t.Error("a record that is cut off: got nil, want an error")
	}
}

func TestALaterTombstoneOutlastsTheOneThatItReplaces(t *testing.T) {
	for _, later := range []time.Duration{time.Second, Kept / 2} {
		set := NewSet(&overload.Allowance{}, records{}.store)
		set.Add(0, "", Hash("id"), 0, Tombstone{Fingerprint: 1})
		set.Add(later, "", Hash("id"), 0, Tombstone{Fingerprint: 2})
		for _, now := range []time.Duration{later, Kept, later + Kept - 1} {
			set.Expire(now)
			if got, _ := set.Find(Hash("id")); got.Fingerprint != 2 {
				t.Errorf("replaced at %v: got %+v at %v, want the fingerprint 2", later, got, now)
			}
		}
	}
}

func TestUnderSteadyTrafficEachTombstoneIsFoundForAMinuteAndThenForgotten(t *testing.T) {
	const step = time.Second // Each tombstone gets a record of its own.
	stored := records{}
	set := NewSet(&overload.Allowance{}, stored.store)
	for now := time.Duration(0); now < 4*Kept; now += step {
		set.Expire(now)
		set.Add(now, "", Hash(now.String()), 0, Tombstone{})
		set.Flush()
		if now == 2*Kept { // A new leader takes over.
			set = stored.load(t)
		}
		for ended := time.Duration(0); ended <= now; ended += step {
			if _, found := set.Find(Hash(ended.String())); found != (now < ended+Kept) {
				t.Fatalf("at %v, the tombstone of %v is found: %v", now, ended, found)
			}
		}
	}
}

func TestTheMemoryOfABurstIsFreedWhileLightTrafficGoesOn(t *testing.T) {
	liveBytes := func() int {
		runtime.GC()
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	random := rand.New(rand.NewPCG(1, 1))
	set := NewSet(&overload.Allowance{}, func(string, string) {})
	before := liveBytes()
	for range 200_000 {
		set.Add(0, "", random.Uint64(), random.Uint64(), Tombstone{})
	}
	burst := liveBytes() - before
	for now := time.Second; now < 2*Kept; now += time.Second {
		set.Expire(now)
		set.Add(now, "", random.Uint64(), random.Uint64(), Tombstone{})
	}
	if left := liveBytes() - before; left > burst/10 {
		t.Errorf("the burst took %d bytes, and %d are still taken", burst, left)
	}
	runtime.KeepAlive(set)
}
