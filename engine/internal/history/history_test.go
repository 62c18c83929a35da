package history

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

func at(n int) time.Time { return time.UnixMilli(1_800_000_000_000 + int64(n)) }

// lease returns an entry that ends at millisecond n. The multiplier makes its ID look random, as real IDs do.
func lease(name string, n int) *Entry {
	return &Entry{
		Semaphore: name, ID: fmt.Sprintf("%016x", uint64(n)*0x9e3779b97f4a7c15), Fence: int64(n),
		Slots:  semaphore.Slots{{First: n % 8, Last: n % 8}},
		Holder: fmt.Sprint("worker-", n%50), Address: "10.0.0.7", Start: at(n - 5), End: at(n), Outcome: "released",
	}
}

type store map[string]string

// reload saves a log and loads it again.
func (s store) reload(l *Log) (_ *Log, bytes int) {
	l.Trim(at(0))
	for batch := range l.Changes() {
		for _, e := range batch {
			s[e.Key] = e.Value
		}
	}
	var records []quorum.Entry
	for key, value := range s {
		if value != "" {
			records, bytes = append(records, quorum.Entry{Key: key, Value: value}), bytes+len(key)+len(value)
		}
	}
	return Load(records), bytes
}

func all(l *Log, name string) ([]Entry, time.Time) {
	return l.Find(name, time.Time{}, at(1e9), math.MaxInt64)
}

// value pins the storage format. Its first 7 bytes are the chunk's two times, so each later cut falls within the entry.
func TestAStoredChunkStaysReadableAndACutOneIsNotCalledComplete(t *testing.T) {
	const key = "h/l/1/a/b"
	const value = "\x00\x84\xc0\xe2\x85\xe3h\x0e\x84\xa0\xc9\xa8\xc5\x89\x1d\x02\xd0\x0f\x02\x02\x04id" +
		"\x02\x06n\xc3\xa9\x02\x04ci\x02\x06\x3a\x3a\x31\x02\x08acme\x02\x0cbroken" +
		"\x02\x0astuck\x02\x02\x02\x04\x02x\x02y\x02\x0ctokens\x12"
	want := Entry{
		Semaphore: "a/b", ID: "id", Fence: 7, Slots: semaphore.Slots{{First: 1, Last: 2}},
		SlotNames: []string{"x", "y"}, Holder: "né", Principal: "ci",
		Address: "::1", Tenant: "acme", Cost: map[string]int64{"tokens": 9}, Waited: time.Second,
		Start: at(1), End: at(2), Outcome: "broken",
		Revoked: true, Reason: "stuck",
	}
	s, l := store{}, Load(nil)
	l.Add(&want)
	l, _ = s.reload(l)
	if s[key] != value {
		t.Fatalf("the records are %q, want %q at %q", s, value, key)
	}
	if found, _ := all(l, "a/b"); !reflect.DeepEqual(found, []Entry{want}) {
		t.Fatalf("loaded %+v, want only %+v", found, want)
	}
	for n := 8; n < len(value); n++ {
		found, complete := all(Load([]quorum.Entry{{Key: key, Value: value[:n]}}), "a/b")
		if len(found) > 0 || !complete.After(want.End) {
			t.Errorf("cut at %d: got %+v, complete since %v, want no entries and a time after %v",
				n, found, complete, want.End)
		}
	}
}

// "backup" has the first 500 leases, and is then quiet. Twelve busy semaphores exceed the limits on bytes, busy-0 most
// of all, and thousands of job names exceed seriesMax. The log is saved every 20,000 leases, and every second save is
// followed by a failover. Each semaphore may lose only its oldest leases, and Find must admit that loss.
func TestBusySemaphoresAndFloodsOfNamesStayWithinTheLimitsAndSpareAQuietOne(t *testing.T) {
	random, s, l := rand.New(rand.NewPCG(1, 2)), store{}, Load(nil)
	added := map[string][]int{}
	for n := 1; n <= 160_000; n++ {
		name := fmt.Sprint("busy-", max(0, random.IntN(16)-4))
		if n <= 500 {
			name = "backup"
		} else if n%20 == 0 {
			name = fmt.Sprint("job-", random.IntN(5000))
		}
		l.Add(lease(name, n))
		added[name] = append(added[name], n)
		if n%20_000 == 0 {
			next, bytes := s.reload(l)
			if bytes > totalBytesMax || len(next.series) > seriesMax {
				t.Fatalf("got %d bytes of %d semaphores, want at most %d of %d",
					bytes, len(next.series), totalBytesMax, seriesMax)
			}
			if got := next.series["busy-0"].bytes; got > seriesBytesMax {
				t.Fatalf("busy-0 has %d bytes, want at most %d", got, seriesBytesMax)
			}
			if n%40_000 == 0 {
				l = next
			}
		}
	}
	for name, ends := range added {
		found, complete := all(l, name)
		lost := len(ends) - len(found)
		if lost > 0 && name == "backup" {
			t.Fatalf("the quiet %s has %d leases, want all %d", name, len(found), len(ends))
		}
		if lost > 0 && !at(ends[lost-1]).Before(complete) {
			t.Fatalf("%s is complete since %v, want a time after %v, when a lost lease ended",
				name, complete, at(ends[lost-1]))
		}
		if family(name) == "busy" && len(found) < 5000 {
			t.Fatalf("%s has %d of %d leases, want at least 5000", name, len(found), len(ends))
		}
		for i := 0; i < len(found); i += 7 {
			if want := lease(name, ends[lost+i]); !reflect.DeepEqual(&found[i], want) {
				t.Fatalf("%+v, want %+v", found[i], want)
			}
		}
	}
	l.Trim(at(1e6).Add(ageMax))
	if _, bytes := s.reload(l); bytes > 50 {
		t.Errorf("%d bytes are left after %v, want at most 50", bytes, ageMax)
	}
}

// BenchmarkAdd includes a save after every 3 s of 20,000 releases a second.
func BenchmarkAdd(b *testing.B) {
	for _, names := range []int{1, 1000, 60_000} {
		b.Run(fmt.Sprint(names, " semaphores"), func(b *testing.B) {
			l, entries := Load(nil), make([]Entry, 60_000)
			for n := range entries {
				entries[n] = *lease(fmt.Sprint("db-", n%names), n)
			}
			for n := 1; b.Loop(); n++ {
				l.Add(&entries[n%len(entries)])
				if n%len(entries) == 0 {
					l.Trim(at(0))
					for range l.Changes() {
					}
				}
			}
		})
	}
}
