package semaphore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests check what a new leader makes of the stored records. w.do runs calls on a State, in the script language
// of script_test.go, and returns what they print. The call "new leader" replaces the State by one that is loaded.

// Two states get the same random calls, and one of them often changes its leader. Their answers must be the same.
func TestSimulationOfSavingAndLoading(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for offset := range simSeeds.Count {
		seed := simSeeds.First + offset
		random := dice{rand.New(rand.NewPCG(seed, 2))}
		original, loaded := newScriptRunner(), newScriptRunner()
		calls := []string{"put db limit=3"}
		for i := range 400 {
			// IDs and keys come from small sliding ranges, so that many calls are repeated or come late.
			id := fmt.Sprint("r", i/4+random.IntN(4))
			verb := pick(random, "acquire", "acquire", "acquire", "acquire", "consume")
			permits := 1 + random.IntN(9)/8 // One request in nine asks for 2.
			key := i/30 + random.IntN(4)
			tenant := random.IntN(9) / 8 // One request in nine is of tenant 1.
			acquire := fmt.Sprintf("%s: %s db=%d key=k%d tenant=%d cost=3", id, verb, permits, key, tenant)
			calls = append(calls, pick(random,
				acquire, acquire, acquire, acquire, "cancel "+id+" keep", "cancel "+id,
				"release "+id+" used=1", "release "+id+" keep=1", "attach "+id, "renew "+id+" attach=1",
				"revoke "+id, "break "+id, "leave "+id+" grace=2s", "leases", "status db",
				fmt.Sprintf("after %ds", random.IntN(12)),
				"put db "+pick(random,
					"limit=3 min_hold=5s", "slots=a,b,c", "slots=d,b,a disabled=b", "limit=3 rate=9/1m",
					"limit=3 share_by=tenant share_max=2", "limit=3 quota=30/hour min_hold=1s",
					"limit=3 share_by=tenant share_rate=9/1m", "limit=3 share_by=tenant share_quota=12/hour"),
				pick(random, "refill db", "after 20m", "status db"),
			))
		}
		for i, call := range calls {
			if random.oneIn(4) {
				loaded.runLine(t, "new leader")
			}
			if want, got := original.do(t, call), loaded.do(t, call); got != want {
				t.Fatalf("seed %d, after\n%s\nthe loaded state says\n%sthe original\n%s",
					seed, strings.Join(calls[max(0, i-20):i+1], "\n"), got, want)
			}
		}
	}
}

// A released key must be remembered for a minute, or a late retry would take a second permit. That holds even if more
// than EndedMax other leases end meanwhile, and remembering those must take only a few records.
func TestOtherClientsDoNotEvictAReleasedKey(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	w := newScriptRunner()
	w.do(t, "a: acquire db limit=1 key=mine", "release a")
	for i := range EndedMax + 1000 {
		id := fmt.Sprint(i)
		w.Acquire(w.now, Acquire{ID: id, Wants: []Want{{Semaphore: "db", Permits: 1}}})
		w.Cancel(w.now, id, false /* keepPlace */)
		if i%1000 == 0 {
			changes, _ := w.Take()
			applyChanges(w.records, changes)
		}
	}
	w.do(t, "new leader", "after 59s")
	got := w.do(t, "b: acquire db limit=1 key=mine")
	if !strings.Contains(got, "lease_released") || len(w.records) > 200 {
		t.Errorf("the repetition got %q with %d records, want lease_released with at most 200", got, len(w.records))
	}
}

// Each record in turn gets a byte too many. A new leader must report that, and must delete nothing.
func TestADamagedRecordIsReportedAndKept(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "template db* limit=2 rate=5/1s", "a: acquire db", "b: acquire db", "release b")
	for key, value := range w.records {
		if err := CheckRecord(key, value); err != nil {
			t.Error(err)
		}
		w.records[key] = value + "x"
		s := New(1)
		err := s.Load(w.now, 0, w.records)
		changes, _ := s.Take()

		if !errors.Is(err, ErrDamaged) {
			t.Errorf("damaged %s: Load returns %v, want ErrDamaged", key, err)
		}
		if CheckRecord(key, value+"x") == nil {
			t.Errorf("damaged %s: CheckRecord returns nil, want an error", key)
		}
		if slices.ContainsFunc(changes, func(c Change) bool { return c.Value == "" }) {
			t.Errorf("damaged %s: got the changes %v, want no deletion", key, changes)
		}
		w.records[key] = value
	}
}
