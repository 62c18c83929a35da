package semaphore

import (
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

// job takes permits, holds them for a while, and begins again times times.
type job struct {
	wants map[string]int
	hold  time.Duration
	times int

	longest time.Duration // that it waited
	asked   time.Duration
}

// work runs jobs to their ends and returns how long that took.
func work(t *testing.T, limits map[string]int, jobs ...*job) time.Duration {
	s, records := New(0), map[string]string{}
	for name, limit := range limits {
		if _, _, err := s.Put(0, time.Time{}, name, Definition{Limit: limit}, Condition{}, ""); err != nil {
			t.Fatal(err)
		}
	}
	now := time.Duration(0)
	requestPermits := func(i int) {
		a := Acquire{ID: fmt.Sprintf("%d/%d", i, jobs[i].times), Wait: WaitMax, TTL: time.Hour}
		for _, name := range slices.Sorted(maps.Keys(jobs[i].wants)) {
			a.Wants = append(a.Wants, Want{Semaphore: name, Permits: jobs[i].wants[name]})
		}
		jobs[i].asked = now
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
				jobs[i].longest = max(jobs[i].longest, now-jobs[i].asked)
				ends[i] = now + jobs[i].hold
			}
		}
		if len(ends) == 0 {
			break
		}
		order := slices.SortedFunc(maps.Keys(ends), func(a, b int) int { return int(ends[a]-ends[b])*len(jobs) + a - b })
		i := order[0]
		now = ends[i]
		delete(ends, i)
		if _, err := s.Release(now, Ref{ID: fmt.Sprintf("%d/%d", i, jobs[i].times)}, 0); err != nil {
			t.Fatal(err)
		}
		jobs[i].times--
		if jobs[i].times > 0 {
			requestPermits(i)
		}
	}
	for i, j := range jobs {
		if j.times > 0 {
			t.Errorf("job %d was never served: %d times are left", i, j.times)
		}
	}
	return now
}

func TestNoFreedPermitIdles(t *testing.T) { // Prefect 23183
	t.Parallel()
	jobs := []*job{{wants: map[string]int{"db": 1}, hold: time.Minute, times: 1}}
	for range 20 {
		jobs = append(jobs, &job{wants: map[string]int{"db": 1}, hold: 50 * time.Millisecond, times: 1})
	}
	work(t, map[string]int{"db": 2}, jobs...)
	if waited := jobs[20].longest; waited != 19*50*time.Millisecond {
		t.Errorf("the last of twenty jobs of 50 ms waited %v", waited)
	}
}

func TestLightAndHeavyRequestsWaitForABoundedTime(t *testing.T) { // golang/go 56910, airflow 29474
	t.Parallel()
	heavy := &job{wants: map[string]int{"db": 10}, hold: 100 * time.Millisecond, times: 20}
	jobs := []*job{heavy}
	for range 30 {
		jobs = append(jobs, &job{wants: map[string]int{"db": 1}, hold: 100 * time.Millisecond, times: 100})
	}
	work(t, map[string]int{"db": 10}, jobs...)
	for i, j := range jobs {
		if j.longest > 500*time.Millisecond {
			t.Errorf("job %d waited %v, want at most 500ms", i, j.longest)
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
			j := &job{wants: map[string]int{}, hold: time.Duration(80+random.IntN(40)) * time.Millisecond, times: 40}
			several := 1
			if i < 8 {
				several = 2 + random.IntN(3)
			}
			for _, n := range random.Perm(4)[:several] {
				j.wants[all[n]] = 1 + random.IntN(limits[all[n]])
			}
			jobs = append(jobs, j)
		}
		work(t, limits, jobs...)
		for i, j := range jobs {
			if j.longest > 24*2*120*time.Millisecond { // each of the others twice, one after the other
				t.Errorf("seed %d: job %d, for %v, waited %v", seed, i, j.wants, j.longest)
			}
		}
	}
}

func TestCancellingAtTheInstantOfTheGrantLeavesNothing(t *testing.T) { // golang/go 63615, Prefect 22542
	t.Parallel()
	s := New(1)
	want := []Want{{Semaphore: "db", Permits: 1}}
	for i := range 10_000 {
		now := time.Duration(i) * time.Millisecond
		first, second := fmt.Sprint("a", i), fmt.Sprint("b", i)
		s.Acquire(now, Acquire{ID: first, Wants: want, Wait: time.Minute, Limit: 1})
		s.Acquire(now, Acquire{ID: second, Wants: want, Wait: time.Minute})
		s.Cancel(now, first, false) // the second has it now, and does not know
		s.Cancel(now, second, false)
		s.Cancel(now, second, false)
	}
	if sem, err := s.Semaphore(10*time.Second, "db"); err != nil || sem.Status.InUse != 0 || sem.Status.Waiting != 0 {
		t.Errorf("db has the status %+v, %v, want no holders and no waiters", sem.Status, err)
	}
}

func TestTriesAreNotRefusedWhilePermitsAreFree(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	s := New(1)
	for i := range 30_000 {
		s.Acquire(time.Duration(i)*100*time.Microsecond, Acquire{ID: fmt.Sprint(i), Wants: []Want{{Semaphore: "db", Permits: 1}}, TTL: time.Second, Limit: 10_001})
		_, events := s.Take()
		if last := events[len(events)-1]; last.Granted == nil {
			t.Fatalf("try %d got %+v, want a grant", i, last)
		}
	}
}

func TestNamesUsedOnceLeaveNothing(t *testing.T) { // redisson 4100, 6302
	t.Parallel()
	testenv.Long(t)
	s := New(100_000)
	records := map[string]string{}
	for i := range 20_000 {
		id := fmt.Sprint(i)
		s.Acquire(0, Acquire{ID: id, Wants: []Want{{Semaphore: id, Permits: 1}}, Limit: 1})
		if i%2 == 0 {
			s.Cancel(0, id, false)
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
	for field, errs := range map[string][]error{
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
		"weight":   {acquire(func(a *Acquire) { a.Wants[0].Weight = -1 }), acquire(func(a *Acquire) { a.Wants[0].Weight = math.MaxInt })},
		"all_free": {acquire(func(a *Acquire) { a.AllFree = true })},
		"wait":     {acquire(func(a *Acquire) { a.Wait = -1 }), acquire(func(a *Acquire) { a.Wait = WaitMax + 1 })},
		"ttl":      {acquire(func(a *Acquire) { a.TTL = 1 }), Definition{Limit: 1, TTL: time.Minute, TTLMax: time.Second}.Validate()},
		"ttl_max":  {Definition{Limit: 1, TTLMax: TTLMaxMax + 1}.Validate()},
		"priority": {acquire(func(a *Acquire) { a.Priority = 101 })},
		"limit":    {acquire(func(a *Acquire) { a.Limit = LimitMax + 1 }), Definition{}.Validate(), Definition{Limit: LimitMax + 1}.Validate()},
		"holder":   {acquire(func(a *Acquire) { a.Holder.Name = strings.Repeat("a", HolderMax+1) })},
		"key":      {acquire(func(a *Acquire) { a.Key = "\n" })},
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
