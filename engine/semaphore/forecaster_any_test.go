package semaphore

import (
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// 200 jobs arrive at a pool together. Each must be told about the wait that then follows. So must a try behind them.
func TestTheExpectedWaitOfAPoolIsTheWaitThatFollows(t *testing.T) {
	t.Parallel()
	key := func(perSecond int64) Definition {
		return Definition{Limit: LimitMax, Limits: &Limits{Budgets: rate(perSecond, time.Second, 1)}}
	}
	paced := func(minHold time.Duration) Definition { return Definition{Limit: 2, MinHold: minHold} }
	eight := func(d Definition, change func(i int, d *Definition)) (pool []Definition) {
		for i := range 8 {
			pool = append(pool, d)
			change(i, &pool[i])
		}
		return pool
	}
	same := func(int, *Definition) {}
	withTenants := func(_ int, d *Definition) { d.ShareBy = "tenant" }
	for name, c := range map[string]struct {
		pool []Definition
		hold time.Duration
		// backedOff is how many names are closed for a minute, and every says which jobs want only the last name.
		backedOff, every int
		// hasSmallTenant gives each eighth job to a second tenant.
		hasSmallTenant bool
	}{
		"equal rates":               {pool: eight(key(5), same)},
		"unequal rates":             {pool: []Definition{key(1), key(2), key(17)}},
		"slow rates":                {pool: eight(Definition{Limit: LimitMax, Limits: &Limits{Budgets: rate(3, time.Minute, 1)}}, same)},
		"long jobs":                 {pool: eight(Definition{Limit: 1}, same), hold: 20 * time.Second},
		"retired keys":              {pool: eight(key(5), func(i int, d *Definition) { d.Paused = i < 6 })},
		"keys that back off":        {pool: eight(key(5), same), backedOff: 6},
		"one tenant":                {pool: eight(key(5), withTenants)},
		"two tenants":               {pool: eight(key(5), withTenants), hasSmallTenant: true},
		"unequal min_hold":          {pool: []Definition{paced(time.Second), paced(time.Second / 10)}, hold: time.Millisecond},
		"equal limits":              {pool: eight(Definition{Limit: 2}, same), hold: time.Second},
		"unequal limits":            {pool: []Definition{{Limit: 1}, {Limit: 9}}, hold: time.Second},
		"a tenant at equal limits":  {pool: eight(Definition{Limit: 2}, withTenants), hold: time.Second},
		"jobs that need a name too": {pool: eight(key(5), same), every: 20},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			var all []Want
			for i, d := range c.pool {
				all = append(all, Want{Semaphore: fmt.Sprint("key/", i), Permits: 1})
				w.define(all[i].Semaphore, d)
			}
			jobs := 0
			start := func(a Acquire, usage Usage, report func(told, waited time.Duration)) {
				jobs++
				a.ID = fmt.Sprint("job", jobs)
				a.Any = true
				if c.hasSmallTenant && jobs%8 == 0 {
					a.Attributes = map[string]string{"tenant": "small"}
				}
				told := time.Duration(0)
				w.callers[a.ID] = func(e Event) {
					switch {
					case e.Refused != nil:
						report(e.Refused.Estimate.Expected, 0)
					case e.Waiting != nil && told == 0:
						told = max(1, e.Waiting.Estimate.Expected)
					case e.Granted != nil:
						report(told, e.Granted.Waited)
						w.after(c.hold, func() {
							_, err := w.state.ReleaseWith(w.now, Ref{ID: a.ID}, 0, usage)
							testenv.NoError(t, err)
						})
					}
				}
				w.state.Acquire(w.now, a)
			}
			ignore := func(_, _ time.Duration) {}
			for range 100 { // These jobs show the hold times.
				start(Acquire{Wants: all, Wait: time.Hour}, Usage{}, ignore)
			}
			w.run(time.Hour)
			for i := range c.backedOff {
				start(Acquire{Wants: all[i : i+1]}, Usage{Backoff: time.Minute}, ignore)
			}
			w.run(time.Second)

			var longest, toldToTry time.Duration
			isOff := func(told, waited time.Duration) bool { return (told - waited).Abs() > waited/4+time.Second }
			for i := range 200 {
				a := Acquire{Wants: all, Wait: time.Hour}
				if c.every > 0 && i%c.every == 0 {
					a.Wants = all[len(all)-1:]
				}
				start(a, Usage{}, func(told, waited time.Duration) {
					longest = max(longest, waited)
					if isOff(told, waited) {
						t.Errorf("job %d was told %v, and waited %v", i, told, waited)
					}
				})
			}
			start(Acquire{Wants: all}, Usage{}, func(told, _ time.Duration) { toldToTry = told })
			w.run(time.Hour)

			if longest < 4*time.Second || isOff(toldToTry, longest) {
				t.Errorf("a try was told %v, and the last job waited %v, which must be 4s or more", toldToTry, longest)
			}
		})
	}
}

// 20 jobs need key/0, and the last of them times out. The 400 jobs of the pool behind them do not shorten its wait.
func TestAnEstimateIgnoresThePoolsWaitersBehind(t *testing.T) {
	t.Parallel()
	for name, d := range map[string]Definition{
		"a rate":              {Limit: LimitMax, Limits: &Limits{Budgets: rate(1, time.Second, 1)}},
		"a limit":             {Limit: 1},
		"a tenant at a limit": {Limit: 1, ShareBy: "tenant"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkload(t)
			var all []Want
			for i := range 8 {
				all = append(all, Want{Semaphore: fmt.Sprint("key/", i), Permits: 1})
				w.define(all[i].Semaphore, d)
			}
			var jobs int
			var told time.Duration
			start := func(count int, wants []Want, wait time.Duration) {
				for range count {
					jobs++
					id := fmt.Sprint("job", jobs)
					w.callers[id] = func(e Event) {
						switch {
						case e.Refused != nil:
							told = e.Refused.Estimate.Expected
						case e.Granted != nil:
							w.after(time.Second, func() {
								_, err := w.state.ReleaseWith(w.now, Ref{ID: id}, 0, Usage{})
								testenv.NoError(t, err)
							})
						}
					}
					w.state.Acquire(w.now, Acquire{ID: id, Wants: wants, Any: len(wants) > 1, Wait: wait})
				}
			}
			start(100, all, time.Hour) // These jobs show the hold times.
			w.run(time.Hour)

			start(19, all[:1], time.Hour)
			start(1, all[:1], time.Millisecond)
			start(400, all, time.Hour)
			w.run(time.Second)

			if want := 19 * time.Second; (told - want).Abs() > time.Second {
				t.Errorf("got an expected wait of %v, want about %v", told, want)
			}
		})
	}
}
