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

// A state that is saved and loaded at any point answers calls about leases as the original does, late and repeated ones included.
func TestSimulationOfSavingAndLoading(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for offset := range simSeeds.Count {
		seed := simSeeds.First + offset
		n := rand.New(rand.NewPCG(seed, 2)).IntN
		original, loaded := newScripted(), newScripted()
		calls := []string{fmt.Sprint("format ", 2+min(seed%5, 3)), "put db limit=3"}
		for i := range 400 {
			id := fmt.Sprint("r", i/4+n(4))
			acquire := fmt.Sprintf("%s: %s db=%d key=k%d tenant=%d cost=3", id, []string{"acquire", "consume"}[n(5)/4], 1+n(9)/8, i/30+n(4), n(9)/8)
			calls = append(calls, []string{
				acquire, acquire, acquire, acquire, "cancel " + id + " keep", "cancel " + id, "release " + id + " used=1", "release " + id + " keep=1",
				"attach " + id, "renew " + id + " attach=1", "revoke " + id, "break " + id, "leave " + id + " grace=2s", "leases", "status db",
				fmt.Sprintf("after %ds", n(12)),
				"put db " + []string{
					"limit=3 min_hold=5s", "slots=a,b,c", "slots=d,b,a disabled=b", "limit=3 rate=9/1m", "limit=3 share_by=tenant share_max=2",
					"limit=3 quota=30/hour min_hold=1s", "limit=3 share_by=tenant share_rate=9/1m", "limit=3 share_by=tenant share_quota=12/hour",
				}[n(8)],
				[]string{"refill db", "after 20m", "status db"}[n(3)],
			}[n(18)])
		}
		for i, call := range calls {
			if n(4) == 0 {
				loaded.run(t, "new leader")
			}
			if want, got := original.do(t, call), loaded.do(t, call); got != want {
				t.Fatalf("seed %d, after\n%s\nthe loaded state says\n%sthe original\n%s", seed, strings.Join(calls[max(0, i-20):i+1], "\n"), got, want)
			}
		}
	}
}

func TestOtherClientsDoNotEvictAReleasedKey(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	w := newScripted()
	w.do(t, "a: acquire db limit=1 key=mine", "release a")
	for i := range EndedMax + 1000 {
		id := fmt.Sprint(i)
		w.Acquire(w.now, Acquire{ID: id, Wants: []Want{{Semaphore: "db", Permits: 1}}})
		w.Cancel(w.now, id, false)
		if i%1000 == 0 {
			changes, _ := w.Take()
			applyChanges(w.records, changes)
		}
	}
	w.do(t, "new leader", "after 59s")
	if got := w.do(t, "b: acquire db limit=1 key=mine"); !strings.Contains(got, "lease_released") || len(w.records) > 200 {
		t.Errorf("the repetition got %q with %d records, want lease_released with at most 200", got, len(w.records))
	}
}

func TestADamagedRecordIsReportedAndKept(t *testing.T) {
	t.Parallel()
	w := newScripted()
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

func TestFormat2HasOnlyTheRecordsOfItsRelease(t *testing.T) {
	t.Parallel()
	w := newScripted()
	w.do(t, "format 2", "a: acquire db limit=1 key=k", "release a", "data lost")
	for _, call := range []string{"put db limit=1 rate=1/1s", "put db slots=a", "put db limit=1 policy=builtin:size", "template x* limit=1", "revoke a"} {
		if got := w.do(t, call); !strings.Contains(got, "permitd upgrade finish") {
			t.Errorf("%s: got %q, want it to suggest `permitd upgrade finish`", call, got)
		}
	}
	w.do(t, "after 1s")
	if len(w.records) != 4 || w.records["l/a"] == "" {
		t.Errorf("the records are %q, want 4 with l/a among them", w.records)
	}
}
