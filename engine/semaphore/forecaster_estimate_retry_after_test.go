package semaphore

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/holdtime"
)

// A flood is a number of callers that try for a permit of db. After a refusal, each sleeps for as long as it is told.
type flood struct {
	name           string
	limit, callers int
	// arrival is the time over which the callers first come.
	arrival time.Duration
	// hold is the mean hold time. Holds are within a fifth of it, or exponentially distributed if they vary.
	hold   time.Duration
	varies bool
	// endless callers ask again after each release. Others do one job.
	endless bool
	// waiters is the number of other callers, which queue and never stop.
	waiters int
	// stuck is how long the first lease is held.
	stuck time.Duration
	// stay makes the callers pollers.
	stay time.Duration
	// tenantMax caps the tenant that all callers belong to.
	tenantMax int
	// permits is how many permits each caller asks for. Default: 1.
	permits int
}

// A retryStyle turns a refusal into the time that a caller sleeps.
type retryStyle func(r Refusal, random *rand.Rand) time.Duration

var retryStyles = map[string]retryStyle{
	"retry_after_ms": func(r Refusal, _ *rand.Rand) time.Duration { return r.RetryAfter.Truncate(time.Millisecond) },
	// The proxy's header and Python's retry_after round up.
	"whole seconds": func(r Refusal, _ *rand.Rand) time.Duration {
		return (r.RetryAfter + time.Second - 1).Truncate(time.Second)
	},
	// The server's header has jitter. See Problem.RetryAfter in server/internal/api.
	"header": func(r Refusal, random *rand.Rand) time.Duration {
		hint := max(r.RetryAfter, r.CautiousRetryAfter, time.Second)
		return (hint/2 + time.Duration(random.Int64N(int64(hint)))).Round(time.Second)
	},
}

// withFixedAdvice returns style for a server that always advises 5 s.
func withFixedAdvice(style retryStyle) retryStyle {
	return func(_ Refusal, random *rand.Rand) time.Duration {
		return style(Refusal{RetryAfter: 5 * time.Second}, random)
	}
}

// floodRun simulates a flood in virtual time.
type floodRun struct {
	flood
	*scriptRunner
	t      *testing.T
	style  retryStyle
	random *rand.Rand
	// steps is sorted by time.
	steps []floodStep
	// callerOf has the caller of each request, by the request's ID.
	callerOf       map[string]int
	jobs, refusals int
	began, took    time.Duration
	// lastEarlyAdvice is how long after the start a caller was last told less than 5 s.
	lastEarlyAdvice time.Duration
}

type floodStep struct {
	at  time.Duration
	run func()
}

// run lets the flood do its jobs. A flood that cannot finish is stopped after a minute.
func (c flood) run(t *testing.T, style retryStyle) *floodRun {
	t.Helper()
	r := &floodRun{
		flood: c, scriptRunner: newScriptRunner(), t: t, style: style,
		random: rand.New(rand.NewPCG(1, 2)), callerOf: map[string]int{},
	}
	definition := fmt.Sprintf("put db limit=%d", c.limit)
	if c.tenantMax > 0 {
		definition += fmt.Sprintf(" share_by=user share_max=%d", c.tenantMax)
	}
	r.do(t, definition)
	for i := range 16 {
		r.do(t, fmt.Sprintf("w%d: acquire db", i), fmt.Sprint("after ", r.holdTime()), fmt.Sprintf("release w%d", i))
	}
	for caller := range c.waiters + c.callers {
		r.after(time.Duration(r.random.Int64N(int64(c.arrival)+1)), func() { r.ask(caller) })
	}
	r.began = r.now
	canFinish := !c.endless && c.waiters == 0
	for len(r.steps) > 0 && (canFinish || r.now < r.began+time.Minute) {
		step := r.steps[0]
		r.steps = r.steps[1:]
		r.now = step.at
		r.Expire(r.now)
		step.run()
		for _, e := range r.TakeEvents() {
			r.handle(e)
		}
	}
	r.took = r.now - r.began
	return r
}

func (r *floodRun) holdTime() time.Duration {
	if r.varies {
		return time.Duration(r.random.ExpFloat64() * float64(r.hold))
	}
	return time.Duration((0.8 + 0.4*r.random.Float64()) * float64(r.hold))
}

// after schedules a step, which the network delays by up to a millisecond more.
func (r *floodRun) after(delay time.Duration, run func()) {
	at := r.now + delay + time.Duration(r.random.Int64N(int64(time.Millisecond)))
	i := sort.Search(len(r.steps), func(i int) bool { return r.steps[i].at > at })
	r.steps = slices.Insert(r.steps, i, floodStep{at, run})
}

func (r *floodRun) ask(caller int) {
	want := Want{Semaphore: "db", Permits: max(1, r.permits)}
	a := Acquire{ID: fmt.Sprint(len(r.callerOf)), Wants: []Want{want}, TTL: 10 * time.Minute}
	if caller < r.waiters {
		a.Wait = time.Hour
	} else if r.stay > 0 {
		a.Key, a.Stay = fmt.Sprint("poller ", caller), r.stay
	}
	r.callerOf[a.ID] = caller
	r.Acquire(r.now, a)
}

func (r *floodRun) handle(e Event) {
	caller, hasCaller := r.callerOf[e.ID]
	switch {
	case !hasCaller, e.Waiting != nil:
	case e.Refused != nil:
		r.refusals++
		if got := max(e.Refused.RetryAfter, e.Refused.CautiousRetryAfter); got > 5*time.Second {
			r.t.Fatalf("got the advice %v, want at most 5s", got)
		}
		if e.Refused.RetryAfter < 5*time.Second {
			r.lastEarlyAdvice = r.now - r.began
		}
		r.after(r.style(*e.Refused, r.random), func() { r.ask(caller) })
	case e.Granted != nil:
		id, hold := e.Granted.ID, max(r.holdTime(), r.stuck)
		r.stuck = 0
		r.after(hold, func() { r.release(caller, id) })
	default:
		r.t.Fatalf("got %+v, want a grant or a refusal", e)
	}
}

func (r *floodRun) release(caller int, id string) {
	if _, err := r.Release(r.now, Ref{ID: id}, 0); err != nil {
		r.t.Fatal(err)
	}
	r.jobs++
	if r.endless || caller < r.waiters {
		r.after(0, func() { r.ask(caller) })
	}
}

func TestAFloodThatObeysFinishesSoonAndIsRefusedNoMoreOften(t *testing.T) {
	t.Parallel()
	const hold = 50 * time.Millisecond
	for _, c := range []struct {
		flood
		// wantWithin is the time in which callers that follow retry_after_ms must have finished.
		wantWithin time.Duration
	}{
		{flood{name: "a lone caller", limit: 1, callers: 2, hold: hold}, 150 * time.Millisecond},
		{flood{name: "32 jobs", limit: 1, callers: 32, hold: hold}, 3 * time.Second},
		{flood{name: "jobs that vary", limit: 1, callers: 32, hold: hold, varies: true}, 8 * time.Second},
		{flood{name: "jobs of a second", limit: 1, callers: 32, hold: time.Second}, time.Minute},
		{flood{name: "ten permits", limit: 10, callers: 200, hold: hold}, 2 * time.Second},
		{flood{name: "jobs of three permits", limit: 30, permits: 3, callers: 200, hold: hold}, 2 * time.Second},
		{flood{name: "a tenant at its cap", limit: 100, tenantMax: 1, callers: 32, hold: hold}, 3 * time.Second},
		{flood{name: "pollers", limit: 1, callers: 32, hold: hold, stay: time.Minute}, 3 * time.Second},
		{flood{name: "steady arrivals", limit: 1, callers: 900, hold: hold, arrival: time.Minute}, 75 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			for name, style := range retryStyles {
				fixed, got := c.run(t, withFixedAdvice(style)), c.run(t, style)

				want := fixed.refusals
				if name == "header" { // Both runs draw different jitter.
					want += want / 5
				}
				if got.jobs != c.callers || got.refusals > want {
					t.Errorf("by %s: got %d jobs and %d refusals, want %d and at most %d",
						name, got.jobs, got.refusals, c.callers, want)
				}
				if name == "retry_after_ms" && got.took > c.wantWithin {
					t.Errorf("the jobs took %v, want at most %v", got.took, c.wantWithin)
				}
			}
		})
	}
}

// If the permits are never free, any early retry is one more refusal. The leader needs a moment to learn that. From
// then on, the flood must be refused no more often than with a fixed advice.
func TestAFloodThatCannotWinIsSoonToldToWaitLong(t *testing.T) {
	t.Parallel()
	const hold = 50 * time.Millisecond
	for _, c := range []flood{
		{name: "holders ask again immediately", limit: 10, callers: 100, hold: hold, endless: true},
		{name: "holders of several permits", limit: 12, permits: 3, callers: 100, hold: hold, endless: true},
		{name: "holders that vary", limit: 1, callers: 32, hold: hold, endless: true, varies: true},
		{name: "waiters take every permit", limit: 4, callers: 100, hold: hold, waiters: 8, arrival: time.Second},
		{name: "a tenant at its cap", limit: 100, tenantMax: 1, callers: 32, hold: hold, endless: true},
		{name: "a stuck holder", limit: 1, callers: 32, hold: hold, stuck: 2 * time.Minute, endless: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			got := c.run(t, retryStyles["retry_after_ms"])

			if want := 6 * time.Second; got.refusals < 100 || got.lastEarlyAdvice > want {
				t.Errorf("got %d refusals, and an advice below 5s after %v; want at least 100, and none after %v",
					got.refusals, got.lastEarlyAdvice, want)
			}
		})
	}
}

func TestTheAdviceFollowsTheHoldTimesOnlyWhereTheyTell(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	type advice struct{ RetryAfter, Cautious time.Duration }
	try := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}}
	two := Acquire{Wants: []Want{{Semaphore: "db", Permits: 2}}}
	poll := Acquire{Wants: try.Wants, Key: "job", Stay: 2 * time.Second}
	both := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}, {Semaphore: "gpu", Permits: 1}}}
	// Before its steps, each case has held db three times for 100 ms.
	for _, c := range []struct {
		name  string
		steps []string
		ask   Acquire
		want  advice
	}{
		{"the first caller", []string{"a: acquire db"}, try, advice{125 * ms, 0}},
		{"the second caller", []string{"a: acquire db", "b: acquire db"}, try, advice{250 * ms, 5000 * ms}},
		{"a waiter", []string{"a: acquire db", "b: acquire db wait=1m"}, try, advice{200 * ms, 0}},
		{"a slow holder", []string{"a: acquire db", "after 2s"}, try, advice{2000 * ms, 0}},
		{"a lease that expires first", []string{"a: acquire db ttl=1s", "after 950ms"}, try, advice{50 * ms, 0}},
		{"a poller", []string{"a: acquire db", "b: acquire db"}, poll, advice{250 * ms, 1000 * ms}},
		{"several semaphores", []string{"put gpu limit=1", "a: acquire db"}, both, advice{5000 * ms, 0}},
		{
			"two of four permits, half a turn after the first caller",
			[]string{"put db limit=4", "a: acquire db=4", "b: acquire db=2"},
			two,
			advice{100*ms + 125*ms/2, 5000 * ms},
		},
		{
			"a tenant at its cap, beside another",
			[]string{
				"put db limit=9 share_by=user share_max=2",
				"a: acquire db=2", "b: acquire db=2 by=ben", "c: acquire db=2",
			},
			two,
			advice{250 * ms, 5000 * ms},
		},
		{"min_hold", []string{"put db limit=1 min_hold=1s", "a: acquire db"}, try, advice{5000 * ms, 0}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			w := newScriptRunner()
			w.do(t, "put db limit=1")
			for i := range holdtime.SamplesMin {
				w.do(t, fmt.Sprintf("w%d: acquire db", i), "after 100ms", fmt.Sprintf("release w%d", i))
			}
			w.do(t, c.steps...)

			c.ask.ID = "asker"
			w.Acquire(w.now, c.ask)
			refusal := w.TakeEvents()[0].Refused

			if got := (advice{refusal.RetryAfter, refusal.CautiousRetryAfter}); got != c.want {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
		})
	}
}

// Ten holders have each held their permit for the same part of the time. That part is the load, and not the sum.
func TestTheLoadIsMeasuredForEachHolder(t *testing.T) {
	t.Parallel()
	for held, wantBusy := range map[time.Duration]bool{8 * time.Second: false, 9 * time.Second: true} {
		r := newScriptRunner()
		began := r.now
		r.do(t, "put db limit=10", fmt.Sprint("after ", 10*time.Second-held))
		for i := range 10 {
			r.do(t, fmt.Sprintf("h%d: acquire db", i))
		}
		db, _ := r.findLoaded("db")

		busy := holdtime.NewTurns(began, 0).IsBusy(r.now+held, &db.holdTimes, db.holders.Len(), db.heldTotal)

		if busy != wantBusy {
			t.Errorf("held for %v of 10s: got busy=%t, want %t", held, busy, wantBusy)
		}
	}
}
