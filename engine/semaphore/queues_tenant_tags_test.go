package semaphore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// These simulations check that each tenant gets its fair part. sim_model_test.go checks that no limit is exceeded.
//
// A workload (workload_test.go) runs clients against a State in virtual time. A client is a tenant, which by default
// asks for one permit of the semaphore api. start keeps a client's workers busy, and submit asks for a number of jobs
// once. pick draws one of its arguments, and rate(amount, per, burst) defines the budget "tokens".

// drawLimits returns a semaphore with tenants, and clients who always have a backlog.
func drawLimits(random dice) (Definition, []client) {
	d := Definition{
		Limit: 8 + random.IntN(8), ShareBy: "tenant", MinHold: pick(random, 0, 0, 2*time.Second), Limits: &Limits{},
	}
	if !random.oneIn(4) {
		d.Limits.Budgets = drawBudget(random, pick[int64](random, 100, 300, 1000))
	}
	if random.oneIn(3) {
		d.TenantMax = 3 + random.IntN(5)
		d.Limits.TenantOverrides = map[string]int{"t0": 2 + random.IntN(6)}
	}
	if random.oneIn(2) {
		d.Limits.TenantBudgets = map[string]map[string]Budget{
			pick(random, "*", "t0"): drawBudget(random, 100), "t1": drawBudget(random, 30),
		}
	}
	if random.oneIn(4) {
		for i := range d.Limit {
			d.Limits.Slots = append(d.Limits.Slots, fmt.Sprint("slot", i))
		}
		d.Limits.DisabledSlots = d.Limits.Slots[:1]
	}
	clients := make([]client, 2+random.IntN(3))
	for i := range clients {
		clients[i] = client{
			name: fmt.Sprint("t", i), workers: d.Limit + 2,
			weight: pick(random, 1, 1, 1, 2), cost: pick[int64](random, 10, 40, 100),
			hold:       pick[time.Duration](random, 1, 2, 6) * time.Second,
			startDelay: time.Duration(random.IntN(10)) * time.Second,
		}
	}
	return d, clients
}

// drawBudget returns one random budget that refills by amount tokens a second.
func drawBudget(random dice, amount int64) map[string]Budget {
	name, b := "tokens", Budget{Amount: amount, Per: time.Second, Burst: pick[int64](random, 300, 1000)}
	b.DebtMax = pick[int64](random, 0, 5000)
	if random.oneIn(3) {
		name, b.Counts = "other", "tokens"
	}
	return map[string]Budget{name: b}
}

// perSecond returns the rate and the burst of a result of drawBudget. Without a budget, the rate is infinite.
func perSecond(budgets map[string]Budget) (rate, burst float64) {
	for _, b := range budgets {
		return float64(b.Amount), float64(b.Burst)
	}
	return math.Inf(1), 0
}

func ownBudgets(d Definition, name string) map[string]Budget {
	if own, ok := d.Limits.TenantBudgets[name]; ok {
		return own
	}
	return d.Limits.TenantBudgets["*"]
}

// clientDemand has the fractions of all permits and of the common rate that a client uses at one grant a second.
// grantsMax is how many grants a second the client's own cap and budget allow.
type clientDemand struct{ permits, tokens, grantsMax float64 }

func demandOf(d Definition, c client) clientDemand {
	// A job takes 50 to 150 % of c.hold, and blocks its permits for at least MinHold. Average that time over the
	// midpoints of 100 steps, from 50.5 % to 149.5 %.
	meanSeconds := 0.0
	for i := range 100 {
		meanSeconds += max(d.MinHold.Seconds(), c.hold.Seconds()*(0.505+float64(i)/100)) / 100
	}
	common, _ := perSecond(d.Limits.Budgets)
	own, _ := perSecond(ownBudgets(d, c.name))
	leases := cmp.Or(d.Limits.TenantOverrides[c.name], d.TenantMax, d.Limit) / c.weight
	return clientDemand{
		permits:   float64(c.weight) * meanSeconds / float64(d.EnabledSlots()),
		tokens:    float64(c.cost) / common,
		grantsMax: min(float64(leases)/meanSeconds, own/float64(c.cost)),
	}
}

// utilization returns the fraction of the scarcest resource that is used if client i gets grants[i] a second.
func utilization(demands []clientDemand, grants []float64) float64 {
	var permits, tokens float64
	for i, a := range demands {
		permits, tokens = permits+grants[i]*a.permits, tokens+grants[i]*a.tokens
	}
	return max(permits, tokens)
}

// maxMinFair returns each client's fair grants a second, by dominant resource fairness. All get the same fraction of
// the resource that they need most. That fraction grows until a resource is used up, and a client stops at grantsMax.
func maxMinFair(demands []clientDemand) []float64 {
	grants := make([]float64, len(demands))
	for part := 0.0; part < 1 && utilization(demands, grants) < 1; part += 0.001 {
		for i, a := range demands {
			grants[i] = min(a.grantsMax, part/max(a.permits, a.tokens))
		}
	}
	return grants
}

// checkRate checks that the clients were never granted more than burst + rate × t.
func (w *workload) checkRate(budgets map[string]Budget, clients ...client) {
	rate, burst := perSecond(budgets)
	balance, at := burst, time.Duration(0)
	for _, g := range w.grants {
		if i := slices.IndexFunc(clients, func(c client) bool { return c.name == g.client }); i >= 0 && burst > 0 {
			refilled := min(burst, balance+rate*(g.at-at).Seconds())
			balance = refilled - float64(clients[i].cost)
			at = g.at
			if balance < -1e-3 {
				w.Fatalf("%+v exceeds %+v by %v", g, budgets, -balance)
			}
		}
	}
}

func TestSimulationOfFairParts(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, fewSeeds(), simulateFairParts)
}

// These seeds hit a rare case. A budget becomes full while tenants wait, so their past use is forgotten
// (queues_tenant_tags.go). Right afterwards, the budget is short again.
func TestSimulationOfTenantsThatWaitWhileTheirPastUseIsForgotten(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for _, seed := range []uint64{77, 102} {
		simulateFairParts(t, newDice(seed))
	}
}

// simulateFairParts runs busy tenants, and compares their grants with maxMinFair after a warm-up of 50 s.
func simulateFairParts(t *testing.T, random dice) {
	d, clients := drawLimits(random)
	w := newWorkload(t)
	w.define(pick(random, "api", "a*"), d)
	w.start(clients...)
	w.run(200 * time.Second)
	w.checkRate(d.Limits.Budgets, clients...)
	var demands []clientDemand
	var got []float64
	for _, c := range clients {
		w.checkRate(ownBudgets(d, c.name), c)
		grants, _ := w.recentUse(c.name, 150*time.Second)
		demands, got = append(demands, demandOf(d, c)), append(got, grants)
	}
	fair := maxMinFair(demands)
	t.Logf("%+v\n%+v\n%+v\ngrants a second: %.2f, fair: %.2f", d, d.Limits, clients, got, fair)
	for i, c := range clients {
		if got[i] < fair[i]/2 { // Permits are whole, so a fair part of 1.9 may come out as 1.
			t.Errorf("%s got %.0f %% of its part, want at least half", c.name, 100*got[i]/fair[i])
		}
	}
	if used, possible := utilization(demands, got), utilization(demands, fair); used < 0.8*possible {
		t.Errorf("%.0f %% of the scarcest resource were used, and %.0f %% could be", 100*used, 100*possible)
	}
}

// replaceTenantsBySemaphores removes d's tenants. Each client asks for api, a semaphore of its own, and perhaps db.
func replaceTenantsBySemaphores(random dice, d *Definition, clients []client) {
	d.ShareBy, d.TenantMax, d.Limits = "", 0, &Limits{Budgets: d.Limits.Budgets}
	for i, c := range clients {
		clients[i].semaphores = []string{"api", "tenant/" + c.name, "db"}[:2+random.IntN(2)]
	}
}

// grantsOf runs the clients for a minute, and returns their grants. prepare is called a minute before they start.
func grantsOf(t *testing.T, d Definition, clients []client, prepare func(w *workload)) []loggedGrant {
	w := newWorkload(t)
	w.define("api", d)
	w.define("db", Definition{Limit: 6})
	w.define("tenant/*", Definition{Limit: 4})
	prepare(w)
	w.run(time.Minute)
	w.grants = nil
	w.start(clients...)
	w.run(time.Minute)
	return w.grants
}

func checkSameGrants(t *testing.T, got, want []loggedGrant) {
	for i := range want {
		if i >= len(got) || got[i] != want[i] {
			t.Fatalf("grant %d of %d is %v, want %v", i, len(want), got[i:min(i+1, len(got))], want[i])
		}
	}
}

// The same clients run twice, the second time with further limits that they never reach. No grant may change.
func TestSimulationOfALimitThatIsNeverReached(t *testing.T) {
	eachSeed(t, fewSeeds(), func(t *testing.T, random dice) {
		d, clients := drawLimits(random)
		if random.oneIn(3) {
			replaceTenantsBySemaphores(random, &d, clients)
		}
		want := grantsOf(t, d, clients, func(*workload) {})
		ample := map[string]Budget{"ample": pick(random,
			Budget{Amount: 1e6, Per: time.Second}, Budget{Amount: 1, Per: time.Hour, Burst: 1e6},
			Budget{Amount: 1e9, Window: "day", Counts: "tokens"},
		)}
		if d.ShareBy != "" && d.Limits.TenantBudgets == nil {
			d.Limits.TenantBudgets = map[string]map[string]Budget{"*": maps.Clone(ample)}
		}
		maps.Copy(ample, d.Limits.Budgets)
		d.Limits.Budgets, d.MaxWaiters, d.HoldMax = ample, 100, time.Hour
		checkSameGrants(t, grantsOf(t, d, clients, func(*workload) {}), want)
	})
}

// A tenant has spent its budget for the day. The others must get the same grants whether or not it has waiters.
func TestSimulationOfATenantThatCannotPay(t *testing.T) {
	eachSeed(t, fewSeeds(), func(t *testing.T, random dice) {
		d, clients := drawLimits(random)
		broke, daily := client{name: "broke", cost: 300, weight: 2}, rate(300, 24*time.Hour, 0)
		if random.oneIn(2) {
			own := map[string]map[string]Budget{"broke": daily}
			maps.Copy(own, d.Limits.TenantBudgets)
			d.Limits.TenantBudgets = own
		} else {
			replaceTenantsBySemaphores(random, &d, clients)
			broke.semaphores = []string{"api", "db", "tenant/broke"}
		}
		grantsWithWaiters := func(workers int) []loggedGrant {
			broke.workers, broke.startDelay = workers, time.Duration(random.IntN(30))*time.Second
			return grantsOf(t, d, append(clients, broke), func(w *workload) {
				w.define("tenant/broke", Definition{Limit: 2, Limits: &Limits{Budgets: daily}})
				w.submit(broke, 1)
			})
		}
		checkSameGrants(t, grantsWithWaiters(3), grantsWithWaiters(0))
	})
}

func (w *workload) checkWaitEstimate(c client) {
	if err := w.compareWaitEstimate(c); err != nil {
		w.Error(err)
	}
}

// compareWaitEstimate has c try once and then wait. It returns an error unless the refusal's RetryAfter and the first
// estimate in the queue are both within a factor of 2 of the real wait.
func (w *workload) compareWaitEstimate(c client) error {
	try := w.acquireNow(c.request(0))
	if try.Granted != nil {
		return nil
	}
	var expected, waited time.Duration
	w.acquireThen(c.request(WaitMax), func(e Event) {
		if e.Waiting != nil && expected == 0 {
			expected = max(1, e.Waiting.Estimate.Expected)
		} else if e.Granted != nil {
			waited = e.Granted.Waited
		}
	})
	w.run(WaitMax)
	if retry := try.Refused.RetryAfter; min(retry, expected) < waited/2 || max(retry, expected) > 2*waited {
		return fmt.Errorf("%+v was told to retry after %v and to expect %v, and waited %v for %+v",
			c, retry, expected, waited, try.Refused.Obstacle)
	}
	return nil
}

// Jobs take no time here, so waits can be forecast. The forecast takes each limit by itself, so one seed in a hundred
// may fail where several are short at once: a request that just misses the last permit waits for a whole MinHold.
func TestSimulationOfAdvice(t *testing.T) {
	misses := uint64(0)
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		d, clients := drawLimits(random)
		d.MinHold = pick(random, 0, 0, time.Minute)
		if random.oneIn(3) {
			replaceTenantsBySemaphores(random, &d, clients)
		}
		w := newWorkload(t)
		w.define("api", d)
		w.define("db", Definition{Limits: &Limits{Budgets: drawBudget(random, pick[int64](random, 10, 1000))}})
		w.define("tenant/*", Definition{Limits: &Limits{Budgets: drawBudget(random, pick[int64](random, 1, 1000))}})
		first := w.acquireNow(clients[0].request(0)).Granted
		w.release(first, Usage{Used: tokens(pick[int64](random, 0, 2000)), Backoff: pick(random, 0, 0, 5*time.Second)})
		for _, c := range clients {
			c.hold, c.workers = 0, random.IntN(40)
			w.submit(c, c.workers)
			t.Logf("%+v", c)
		}
		t.Logf("%+v\n%+v", d, d.Limits)
		w.run(time.Duration(random.IntN(1000)) * time.Millisecond)
		if err := w.compareWaitEstimate(pick(random, clients...)); err != nil {
			t.Log(err)
			misses++
			if misses > simSeeds.Count/100 {
				t.Fail()
			}
		}
	})
}

// describeEvent sums up what an event says of a request.
func describeEvent(e Event) string {
	switch {
	case e.Granted != nil:
		return "holds " + e.Granted.ID
	case e.Failed != nil:
		return e.Failed.Kind
	}
	return "waits"
}

// Builds of one branch supersede each other, and old builds are retried with their keys while those are remembered. A
// retry must get its old lease or learn how it ended. It must never count as a new build, which would oust the latest.
func TestSimulationOfRepeatedRequests(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		w := newWorkload(t)
		w.define("api", Definition{
			Limit: 1 + random.IntN(2), Limits: &Limits{Budgets: rate(1, time.Second, pick[int64](random, 2, 100))},
		})
		var builds []Acquire
		leases := map[string]*Lease{} // by key
		call := func(a Acquire) (told string) {
			w.acquireThen(a, func(e Event) {
				told = describeEvent(e)
				if e.Granted != nil {
					leases[a.Key] = e.Granted
				}
			})
			w.run(0)
			return told
		}
		for w.now < workloadStart+EndedKept-3*time.Second {
			w.run(time.Duration(1+random.IntN(2000)) * time.Millisecond)
			if len(builds) == 0 || random.oneIn(4) {
				a := client{cost: 2}.request(pick(random, time.Second, time.Hour))
				a.Key, a.TTL = fmt.Sprint(len(builds)), 20*time.Second
				a.Supersede, a.SupersedeHolders, a.Revocable = "main", random.oneIn(2), random.oneIn(2)
				builds = append(builds, a)
			}
			call(builds[len(builds)-1]) // The latest build asks, or asks again.
			if len(builds) == 1 {
				continue
			}
			old, want := pick(random, builds[:len(builds)-1]...), ErrSuperseded.Kind
			if l := leases[old.Key]; l != nil { // A renewal finds out what has become of the old build's lease.
				switch _, err := w.state.Renew(w.now, Ref{ID: l.ID}, 0); {
				case err == nil && random.oneIn(2):
					w.release(l, Usage{})
					want = ErrReleased.Kind
				case err == nil:
					want = "holds " + l.ID
				case !errors.Is(err, ErrExpired):
					want = err.(*Error).Kind
				}
			}
			if random.oneIn(10) {
				w.failover()
				call(builds[len(builds)-1])
			}
			if got := call(old); got != want {
				t.Fatalf("build %s of %d is told %q, want %q", old.Key, len(builds), got, want)
			}
		}
	})
}

// Each job asks for its tenant's semaphore and for some of the common semaphores a, b and c. With this many tenants,
// the waiters move between queues in groups, called bundles (queues_subqueue.go). No job may get lost, even across a
// pause.
func TestSimulationOfManyTenants(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, fewSeeds(), func(t *testing.T, random dice) {
		const tenants, jobs = 4 * bundleMin, 3
		w := newWorkload(t)
		w.define("tenant/*", Definition{Limit: 1 + random.IntN(2)})
		redefine := func(paused bool) {
			for _, name := range names {
				d := Definition{Limit: 2 + random.IntN(4), Paused: paused && random.oneIn(2)}
				d.Limits = &Limits{Budgets: drawBudget(random, 100)}
				w.define(name, d)
			}
		}
		redefine(false /* paused */)
		w.start(client{name: "single", semaphores: names[:1], workers: 2, cost: 50, hold: 5 * time.Second})
		for i := range tenants * jobs {
			common := pick(random, names, names[1:], names[:2])
			semaphores := append([]string{fmt.Sprint("tenant/", i%tenants)}, common...)
			w.submit(client{semaphores: semaphores, cost: random.Int64N(100), hold: time.Second}, 1)
		}
		w.after(5*time.Second, func() { redefine(true /* paused */) })
		w.after(10*time.Second, func() { redefine(false /* paused */) })
		w.run((20 + tenants*jobs) * time.Second) // That is enough to run the jobs one after the other.
		done := slices.DeleteFunc(w.grants, func(g loggedGrant) bool { return g.client == "single" })
		if left := len(w.state.queues.subqueues) + len(w.state.queues.bundles); len(done) != tenants*jobs || left > 1 {
			t.Errorf("%d of %d were served, and %d subqueues and bundles are left", len(done), tenants*jobs, left)
		}
	})
}
