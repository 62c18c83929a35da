package semaphore

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/testenv"
)

// workload runs clients against a State in virtual time, and stands in for the leader and the nodes. A test calls
// define for its semaphores, start or submit for its clients, and run to let time pass. It then checks w.grants.
type workload struct {
	*testing.T
	state      *State
	records    map[string]string
	now        time.Duration
	timerDelay time.Duration // The leader's timer fires late by this time.
	scheduled  btree.Map[time.Duration, []func()]
	callers    map[string]func(Event) // These callbacks get the events, by Acquire.ID.
	grants     []loggedGrant

	// auditsEachStep is set only in simulations. Other tests have thousands of waiters or names, where that would take
	// minutes.
	auditsEachStep bool
	auditedAt      time.Duration
}

// client is a tenant whose workers ask, hold, release and ask again.
type client struct {
	name             string
	semaphores       []string // Default: api.
	workers          int
	weight           int   // weight is the number of permits in a request. Default: 1.
	cost             int64 // cost is the number of tokens that a request pays.
	hold, startDelay time.Duration
}

type loggedGrant struct {
	client   string
	at, hold time.Duration
}

const workloadStart = time.Minute

func newWorkload(t *testing.T) *workload {
	return &workload{
		T: t, state: New(1000), records: map[string]string{}, now: workloadStart, callers: map[string]func(Event){},
		auditsEachStep: strings.HasPrefix(t.Name(), "TestSimulation"),
	}
}

// fewSeeds returns the number of seeds for simulations at full load, which take ten times as long as others.
func fewSeeds() uint64 { return 1 + simSeeds.Count/5 }

// eachSeed runs simulate for the given number of seeds, each in a subtest that is named after its seed.
func eachSeed(t *testing.T, seeds uint64, simulate func(t *testing.T, random dice)) {
	testenv.Seeded(t)
	t.Parallel()
	for offset := range seeds {
		seed := simSeeds.First + offset
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { simulate(t, newDice(seed)) })
	}
}

// dice is a seeded source of random numbers.
type dice struct{ *rand.Rand }

func newDice(seed uint64) dice { return dice{rand.New(rand.NewPCG(seed, 4))} }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

func pick[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

func tokens(n int64) map[string]int64 { return map[string]int64{"tokens": n} }

// rate returns the budget "tokens", which refills by amount in each period per. A burst of 0 means amount.
func rate(amount int64, per time.Duration, burst int64) map[string]Budget {
	return map[string]Budget{"tokens": {Amount: amount, Per: per, Burst: burst}}
}

// define declares a semaphore, or with a * in the name a template.
func (w *workload) define(name string, d Definition) {
	var err error
	d.TTL = 24 * time.Hour
	if strings.Contains(name, "*") {
		_, _, err = w.state.PutTemplate(w.now, time.Time{}, name, d, Condition{}, "")
	} else {
		_, _, err = w.state.Put(w.now, time.Time{}, name, d, Condition{}, "")
	}
	if err != nil {
		w.Fatal(err)
	}
}

func (w *workload) after(d time.Duration, do func()) {
	list, _ := w.scheduled.Get(w.now + d)
	w.scheduled.Set(w.now+d, append(list, do))
}

// run lets the time d pass. It jumps to the next scheduled callback or to the state's timer, whichever is earlier.
func (w *workload) run(d time.Duration) {
	for end := w.now + d; ; {
		w.deliver()
		timer := min(w.state.Next(), end+1) + w.timerDelay // Next may be Never, which would overflow.
		if at, list, ok := w.scheduled.Min(); ok && at <= min(timer, end) {
			w.scheduled.Delete(at)
			w.now = at
			for _, do := range list {
				do()
				w.deliver()
			}
		} else {
			w.now = max(w.now, min(timer, end))
			if timer > end {
				return
			}
		}
		w.state.Expire(w.now)
	}
}

// deliver stores the state's changes, and schedules the callbacks of its events.
func (w *workload) deliver() {
	changes, events := w.state.Take()
	applyChanges(w.records, changes)
	for _, e := range events {
		if onEvent := w.callers[e.ID]; onEvent != nil {
			w.after(0, func() { onEvent(e) })
		}
	}
	if w.auditsEachStep && (len(changes)+len(events) > 0 || w.now > w.auditedAt) {
		w.auditedAt = w.now
		takeAudited(w, w.state, w.records)
	}
}

// failover has a new leader take over. Nobody who waited comes back.
func (w *workload) failover() {
	w.run(0)
	w.state = nextLeader(w, w.state, w.now, w.records)
}

func (c client) request(wait time.Duration) Acquire {
	a := Acquire{Wait: wait, Cost: tokens(c.cost), Attributes: map[string]string{"tenant": c.name}}
	if c.semaphores == nil {
		c.semaphores = []string{"api"}
	}
	for _, name := range c.semaphores {
		a.Wants = append(a.Wants, Want{Semaphore: name, Permits: cmp.Or(c.weight, 1)})
	}
	return a
}

func (w *workload) acquireThen(a Acquire, onEvent func(Event)) {
	a.ID = fmt.Sprint("r", len(w.callers))
	w.callers[a.ID] = onEvent
	w.state.Acquire(w.now, a)
}

// acquireNow makes a request, and returns the last event that it gets before any time passes.
func (w *workload) acquireNow(a Acquire) Event {
	var last Event
	w.acquireThen(a, func(e Event) { last = e })
	w.run(0)
	return last
}

func (w *workload) release(l *Lease, u Usage) {
	if _, err := w.state.ReleaseWith(w.now, Ref{ID: l.ID}, 0, u); err != nil {
		w.Fatal(err)
	}
}

// job waits for a lease and holds it. done is called after its release.
func (w *workload) job(c client, done func()) {
	w.acquireThen(c.request(WaitMax), func(e Event) {
		if e.Failed != nil {
			w.Fatalf("%+v: %v", c, e.Failed)
		}
		if e.Granted != nil {
			w.grants = append(w.grants, loggedGrant{client: c.name, at: w.now, hold: c.hold})
			w.after(c.hold, func() {
				w.release(e.Granted, Usage{})
				done()
			})
		}
	})
}

// submit starts the given number of jobs at once. They are not repeated.
func (w *workload) submit(c client, jobs int) {
	for range jobs {
		w.job(c, func() {})
	}
	w.run(0)
}

// start keeps the workers of clients busy. Their hold times vary by ±50 %, in the same way in each workload.
func (w *workload) start(clients ...client) {
	for i, c := range clients {
		random := rand.New(rand.NewPCG(uint64(i), 5))
		var work func()
		work = func() {
			next := c
			next.hold = time.Duration((0.5 + random.Float64()) * float64(c.hold))
			w.job(next, work)
		}
		for range c.workers {
			w.after(c.startDelay, work)
		}
	}
}

// recentUse returns a client's grants a second and its number of held leases, as averages over the last span.
func (w *workload) recentUse(name string, span time.Duration) (grants, leases float64) {
	for _, g := range w.grants {
		if g.client == name && g.at >= w.now-span {
			grants += 1 / span.Seconds()
			leases += g.hold.Seconds() / span.Seconds()
		}
	}
	return grants, leases
}
