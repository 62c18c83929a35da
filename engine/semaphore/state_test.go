package semaphore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests check the basic promises of a semaphore. Several are modelled on issues of other projects, which they
// name. takeAudited is State.Take with the consistency checks of sim_audit_test.go.

// job repeatedly takes the permits in wants, holds them, and releases them.
type job struct {
	wants    map[string]int
	hold     time.Duration
	runsLeft int

	longestWait time.Duration
	askedAt     time.Duration
}

// runJobs runs all jobs in virtual time, on semaphores with the given limits, and returns how long that took.
func runJobs(t *testing.T, limits map[string]int, jobs ...*job) time.Duration {
	s, records := New(0), map[string]string{}
	for name, limit := range limits {
		if _, _, err := s.Put(0, time.Time{}, name, Definition{Limit: limit}, Condition{}, ""); err != nil {
			t.Fatal(err)
		}
	}
	now := time.Duration(0)
	requestPermits := func(i int) {
		a := Acquire{ID: fmt.Sprintf("%d/%d", i, jobs[i].runsLeft), Wait: WaitMax, TTL: time.Hour}
		for _, name := range slices.Sorted(maps.Keys(jobs[i].wants)) {
			a.Wants = append(a.Wants, Want{Semaphore: name, Permits: jobs[i].wants[name]})
		}
		jobs[i].askedAt = now
		s.Acquire(now, a)
	}
	for i := range jobs {
		requestPermits(i)
	}
	ends := map[int]time.Duration{}
	for {
		for _, e := range takeAudited(t, s, records) {
			if e.Granted != nil {
				i := 0
				_, _ = fmt.Sscanf(e.ID, "%d/", &i)
				jobs[i].longestWait = max(jobs[i].longestWait, now-jobs[i].askedAt)
				ends[i] = now + jobs[i].hold
			}
		}
		if len(ends) == 0 {
			break
		}
		order := slices.SortedFunc(maps.Keys(ends), func(a, b int) int {
			return cmp.Or(cmp.Compare(ends[a], ends[b]), cmp.Compare(a, b))
		})
		i := order[0]
		now = ends[i]
		delete(ends, i)
		if _, err := s.Release(now, Ref{ID: fmt.Sprintf("%d/%d", i, jobs[i].runsLeft)}, 0); err != nil {
			t.Fatal(err)
		}
		jobs[i].runsLeft--
		if jobs[i].runsLeft > 0 {
			requestPermits(i)
		}
	}
	for i, j := range jobs {
		if j.runsLeft > 0 {
			t.Errorf("job %d was never served: %d times are left", i, j.runsLeft)
		}
	}
	return now
}

// A long job has one of two permits. Twenty short jobs must pass the other on without a gap (Prefect issue 23183).
func TestNoFreedPermitIdles(t *testing.T) {
	t.Parallel()
	jobs := []*job{{wants: map[string]int{"db": 1}, hold: time.Minute, runsLeft: 1}}
	for range 20 {
		jobs = append(jobs, &job{wants: map[string]int{"db": 1}, hold: 50 * time.Millisecond, runsLeft: 1})
	}
	runJobs(t, map[string]int{"db": 2}, jobs...)
	if waited := jobs[20].longestWait; waited != 19*50*time.Millisecond {
		t.Errorf("the last of twenty jobs of 50 ms waited %v", waited)
	}
}

// One job needs all 10 permits, and 30 need one each. Serving everybody once takes 400 ms, so nobody may wait much
// longer (golang/go issue 56910, Airflow issue 29474).
func TestLightAndHeavyRequestsWaitForABoundedTime(t *testing.T) {
	t.Parallel()
	heavy := &job{wants: map[string]int{"db": 10}, hold: 100 * time.Millisecond, runsLeft: 20}
	jobs := []*job{heavy}
	for range 30 {
		jobs = append(jobs, &job{wants: map[string]int{"db": 1}, hold: 100 * time.Millisecond, runsLeft: 100})
	}
	runJobs(t, map[string]int{"db": 10}, jobs...)
	for i, j := range jobs {
		if j.longestWait > 500*time.Millisecond {
			t.Errorf("job %d waited %v, want at most 500ms", i, j.longestWait)
		}
	}
}

// Requests for several semaphores neither lock each other out nor starve, however many want one of them only.
func TestSimulationOfRequestsForSeveralSemaphores(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for offset := range seedsUpTo(30) {
		seed := simSeeds.First + offset
		random := rand.New(rand.NewPCG(seed, 0))
		limits := map[string]int{"a": 1 + random.IntN(3), "b": 1 + random.IntN(3), "c": 1 + random.IntN(3), "d": 1}
		all := slices.Sorted(maps.Keys(limits))
		var jobs []*job
		for i := range 24 {
			j := &job{wants: map[string]int{}, hold: time.Duration(80+random.IntN(40)) * time.Millisecond, runsLeft: 40}
			several := 1
			if i < 8 {
				several = 2 + random.IntN(3)
			}
			for _, n := range random.Perm(4)[:several] {
				j.wants[all[n]] = 1 + random.IntN(limits[all[n]])
			}
			jobs = append(jobs, j)
		}
		runJobs(t, limits, jobs...)
		for i, j := range jobs {
			if j.longestWait > 24*2*120*time.Millisecond { // In this time each of the 24 jobs could run twice, alone.
				t.Errorf("seed %d: job %d, for %v, waited %v", seed, i, j.wants, j.longestWait)
			}
		}
	}
}

// A waiter cancels, twice, just as it is granted. The permit must not leak (golang/go issue 63615, Prefect 22542).
func TestCancellingAtTheInstantOfTheGrantLeavesNothing(t *testing.T) {
	t.Parallel()
	s := New(1)
	want := []Want{{Semaphore: "db", Permits: 1}}
	for i := range 10_000 {
		now := time.Duration(i) * time.Millisecond
		first, second := fmt.Sprint("a", i), fmt.Sprint("b", i)
		s.Acquire(now, Acquire{ID: first, Wants: want, Wait: time.Minute, Limit: 1})
		s.Acquire(now, Acquire{ID: second, Wants: want, Wait: time.Minute})
		s.Cancel(now, first, false /* keepPlace */) // the second has it now, and does not know
		s.Cancel(now, second, false /* keepPlace */)
		s.Cancel(now, second, false /* keepPlace */)
	}
	if sem, err := s.Semaphore(10*time.Second, "db"); err != nil || sem.Status.InUse != 0 || sem.Status.Waiting != 0 {
		t.Errorf("db has the status %+v, %v, want no holders and no waiters", sem.Status, err)
	}
}

// 10,000 leases are granted each second and expire after a second, so a limit of 10,001 always has a free permit.
func TestTriesAreNotRefusedWhilePermitsAreFree(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	s := New(1)
	for i := range 30_000 {
		a := Acquire{ID: fmt.Sprint(i), Wants: []Want{{Semaphore: "db", Permits: 1}}, TTL: time.Second, Limit: 10_001}
		s.Acquire(time.Duration(i)*100*time.Microsecond, a)
		_, events := s.Take()
		if last := events[len(events)-1]; last.Granted == nil {
			t.Fatalf("try %d got %+v, want a grant", i, last)
		}
	}
}

// Only the records of the last fence and of the longest TTL may stay (Redisson issues 4100 and 6302).
func TestNamesUsedOnceLeaveNothing(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	s := New(100_000)
	records := map[string]string{}
	for i := range 20_000 {
		id := fmt.Sprint(i)
		s.Acquire(0, Acquire{ID: id, Wants: []Want{{Semaphore: id, Permits: 1}}, Limit: 1})
		if i%2 == 0 {
			s.Cancel(0, id, false /* keepPlace */)
		}
		if i%100 == 0 {
			changes, _ := s.Take()
			applyChanges(records, changes)
		}
	}
	for s.Next() != Never {
		s.Expire(s.Next())
	}
	changes, _ := s.Take()
	applyChanges(records, changes)
	if len(records) != 2 || records[longestKey] != "0" {
		t.Errorf("the records %.500v are left, want 2, with 0 at %q", records, longestKey)
	}
}

func TestParametersOutOfRangeAreRefused(t *testing.T) {
	t.Parallel()
	acquire := func(change func(a *Acquire)) error {
		a := Acquire{ID: "x", Wants: []Want{{Semaphore: "db", Permits: 1}}}
		change(&a)
		return a.Validate()
	}
	for field, errs := range map[string][]error{ // Each error must name its field. The cases under "" are valid.
		"": {
			acquire(func(*Acquire) {}),
			acquire(func(a *Acquire) { a.TTL = Never }),
			acquire(func(a *Acquire) { a.AllFree, a.Wants[0].Permits = true, 0 }),
			ValidName("a/b c..%2F 🙂"),
			Definition{Limit: 1}.Validate(),
			Definition{Limit: LimitMax, TTL: 2 * time.Hour}.Validate(),
			Definition{Limit: 1, TTLMax: time.Second}.Validate(),
		},
		"permits": {
			acquire(func(a *Acquire) { a.Wants[0].Permits = 0 }),
			acquire(func(a *Acquire) { a.Wants[0].Permits = -1 }),
			acquire(func(a *Acquire) { a.Wants[0].Permits = math.MaxInt }),
			acquire(func(a *Acquire) { a.Wants = nil }),
			acquire(func(a *Acquire) { a.Wants = append(a.Wants, a.Wants[0]) }),
		},
		"weight": {
			acquire(func(a *Acquire) { a.Wants[0].Weight = -1 }),
			acquire(func(a *Acquire) { a.Wants[0].Weight = math.MaxInt }),
		},
		"all_free": {acquire(func(a *Acquire) { a.AllFree = true })},
		"wait":     {acquire(func(a *Acquire) { a.Wait = -1 }), acquire(func(a *Acquire) { a.Wait = WaitMax + 1 })},
		"ttl": {
			acquire(func(a *Acquire) { a.TTL = 1 }),
			Definition{Limit: 1, TTL: time.Minute, TTLMax: time.Second}.Validate(),
		},
		"ttl_max":  {Definition{Limit: 1, TTLMax: TTLMaxMax + 1}.Validate()},
		"priority": {acquire(func(a *Acquire) { a.Priority = 101 })},
		"limit": {
			acquire(func(a *Acquire) { a.Limit = LimitMax + 1 }), Definition{}.Validate(),
			Definition{Limit: LimitMax + 1}.Validate(),
		},
		"holder": {acquire(func(a *Acquire) { a.Holder.Name = strings.Repeat("a", HolderMax+1) })},
		"key":    {acquire(func(a *Acquire) { a.Key = "\n" })},
		"semaphore": {
			ValidName(""), ValidName(strings.Repeat("a", NameMax+1)), ValidName("\xff"), ValidName("a\x00"),
			ValidName("a\u202Eb"), ValidName("a\u2028"), ValidName("a\u2029"), ValidName("\u2066"),
		},
	} {
		for i, err := range errs {
			if field == "" && err != nil {
				t.Errorf("valid case %d: got %v, want no error", i, err)
			}
			e, ok := errors.AsType[*Error](err)
			if field != "" && (!ok || e.Kind != ErrInvalid.Kind || e.Field != field) {
				t.Errorf("case %d: got %#v, want %s for the field %s", i, err, ErrInvalid.Kind, field)
			}
		}
	}
}

// applyChanges applies changes to records.
func applyChanges(records map[string]string, changes []Change) {
	for _, c := range changes {
		if c.Value == "" {
			delete(records, c.Key)
		} else {
			records[c.Key] = c.Value
		}
	}
}
