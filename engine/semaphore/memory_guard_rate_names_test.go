package semaphore

import (
	"fmt"
	"testing"
	"time"
)

// These tests send floods of new names (memory_guard_rate_names.go). All names belong to one user, as those of a web
// service do.

var (
	tenASecond  = Budget{Amount: 10, Per: time.Second}
	tenAMinute  = Budget{Amount: 10, Per: time.Minute}
	threeAnHour = Budget{Amount: 3, Per: time.Hour}
)

const shop = "shop"

// visit has the names prefix0, prefix1 and so on consume once each, and returns how many were granted.
func (w *workload) visit(prefix string, names int, change ...func(*Acquire)) (granted int) {
	for i := range names {
		if w.consumeAt(fmt.Sprint(prefix, i), shop, 0, change...).Granted != nil {
			granted++
		}
	}
	return granted
}

func (w *workload) expectGrants(who string, got, want int) {
	w.Helper()
	if got != want {
		w.Errorf("%s: got %d grants, want %d", who, got, want)
	}
}

func TestAFloodTakesNoNameOfAnActiveUser(t *testing.T) {
	for _, flood := range []string{"api/new", "login/"} {
		w := newWorkloadWithRoomFor(t, 200)
		w.visit("api/", 20, naming(tenASecond))
		w.run(time.Second)

		w.visit(flood, 300, naming(threeAnHour))

		w.expectGrants("the active users beside "+flood, w.visit("api/", 20, naming(tenASecond)), 20)
	}
}

// The room is 500 names, and its reserve 62.
func TestAFloodLeavesRoomForOtherRoutes(t *testing.T) {
	for _, flood := range []string{"login/%d", "login/2001:db8:%x::/64", "%d"} {
		w := newWorkload(t)
		for i := range 600 {
			w.consumeAt(fmt.Sprintf(flood, i), shop, 0, naming(threeAnHour))
		}
		w.expectGrants("the flood "+flood, w.state.memory.rateRoom.Names.Used(), 500)

		w.expectGrants("a second route", w.visit("search/", 100, naming(threeAnHour)), 49)
		w.failover()
		w.expectGrants("a third route", w.visit("mail/", 100, naming(threeAnHour)), 10)
	}
}

func TestAUserWhoHasPausedGetsInBesideAFloodAtTheSameRoute(t *testing.T) {
	w := newWorkload(t)
	w.visit("login/user", 20, naming(threeAnHour))
	w.run(time.Hour)
	w.expectNames()

	for range 3 {
		w.visit(fmt.Sprint("login/", w.now, "-"), 600, naming(threeAnHour))
		w.run(time.Minute)
		w.expectGrants("the users", w.visit("login/user", 20, naming(threeAnHour)), 20)
		w.run(20 * time.Minute)
	}
}

// 5,000 visitors are admitted and forgotten during the pause, which is more than the leader remembers.
func TestAFloodPushesNoRegularUserOutOfTheLeadersMemory(t *testing.T) {
	w := newWorkload(t)
	for range 2 {
		w.visit("login/user", 20, naming(tenAMinute))
	}
	for minute := range 10 {
		w.run(time.Minute)
		w.visit(fmt.Sprint("login/", minute, "-"), 510, naming(tenAMinute))
	}

	w.expectGrants("the users", w.visit("login/user", 20, naming(tenAMinute)), 20)
}

// The template has only a limit, so the rates of its names are additions, which take the same room.
func TestAFloodThatAddsRatesToATemplateHarmsOnlyItsOwnNewNames(t *testing.T) {
	w := newWorkload(t)
	w.define("login/*", Definition{Limit: 2})
	w.visit("login/user", 20, naming(threeAnHour))
	w.run(2 * time.Hour)

	w.expectGrants("the flood", w.visit("login/new", 600, naming(threeAnHour)), 500)

	w.expectGrants("the users", w.visit("login/user", 20, naming(threeAnHour)), 20)
	w.expectGrants("another route", w.visit("search/", 20, naming(threeAnHour)), 20)
	takeAudited(w, w.state, w.records)
}

// After a short pause, the name of a template is still in memory, but has lost its added rate.
func TestAUserWhoseAddedRateHasExpiredGetsInBesideAFlood(t *testing.T) {
	for _, rate := range []Budget{tenASecond, tenAMinute} {
		w := newWorkload(t)
		w.define("login/*", Definition{Limit: 2})
		w.visit("login/user", 20, naming(rate))
		w.run(2 * time.Minute)
		w.failover()

		w.expectGrants("the flood", w.visit("login/new", 600, naming(threeAnHour)), 500)

		w.expectGrants("the users", w.visit("login/user", 20, naming(rate)), 20)
		takeAudited(w, w.state, w.records)
	}
}

func TestAnOverflowNameKeepsItsBalanceAndItsLease(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 100)
	w.visit("api/flood", 100, naming(threeAnHour))
	costly := func(a *Acquire) { a.Cost = map[string]int64{rateBudget: 30} }
	aSecond := naming(Budget{Amount: 1, Per: time.Second, Burst: 30})
	w.expectGrants("the first call", w.visit("api/spent", 1, aSecond, costly), 1)
	w.expectGrants("the first lease", w.visit("api/held", 1, aSecond, withLimit, asLease), 1)

	w.run(20 * time.Second)

	w.expectGrants("the second call", w.visit("api/spent", 1, aSecond, costly), 0)
	w.expectGrants("the second lease", w.visit("api/held", 1, aSecond, withLimit, asLease), 0)
	w.run(20 * time.Second)
	w.mustFind("api/held0") // The holder of the expired lease may still report its usage.
}

// Four times as many visitors come in a minute as there is room for.
func TestAQuickRateRefusesNoVisitorOfALongFlood(t *testing.T) {
	w := newWorkload(t)
	for second := range 120 {
		w.expectGrants(fmt.Sprint("second ", second), w.visit(fmt.Sprint("api/", second, "-"), 33, naming(tenASecond)), 33)
		w.run(time.Second)
	}
}

// A name with 10/s;3/h stays for 20 minutes after one call, so it may not overflow as one with only 10/s does.
func TestAListOfRatesIsQuickOnlyIfAllOfThemAre(t *testing.T) {
	for longer, want := range map[Budget]int{threeAnHour: 0, {Amount: 6000, Per: time.Hour}: 5} {
		w := newWorkload(t)
		w.visit("api/flood", 600, naming(threeAnHour))

		got := w.visit("api/", 5, naming(tenASecond), func(a *Acquire) { a.LongerRates = []Budget{longer} })

		w.expectGrants("new names with "+rateText(longer), got, want)
	}
}

// Each case leaves a flood less memory than its own allowance would allow.
func TestAFloodThatFillsTheMemoryStopsOnlyNewNames(t *testing.T) {
	const limit = 4 << 20
	for shortage, cause := range map[string]func(*State){
		"the process is low on memory": func(s *State) { s.FreezeMemory(shop) },
		"leases take the rest":         func(s *State) { s.memory.bytes.Charge(shop, limit*7/10) },
	} {
		for _, flood := range []string{"template/", "named/"} {
			t.Run(shortage+" at "+flood, func(t *testing.T) {
				w := newWorkload(t)
				w.state = New(100_000)
				w.state.LimitMemory(limit)
				w.define("template/*", definitionWithRate(threeAnHour))
				w.define("db", Definition{Limit: 10})
				w.visit(flood+"known", 100, naming(threeAnHour))
				w.visit("idle/", 50, withLimit)
				w.visit(flood+"early", 400, naming(threeAnHour))
				cause(w.state)

				if got := w.visit(flood+"late", 4000, naming(threeAnHour)); got == 4000 {
					t.Fatal("the whole flood was granted, want the memory to be full")
				}

				w.expectGrants("known names", w.visit(flood+"known", 20, naming(threeAnHour)), 20)
				for range 10 {
					w.expectKind("a declared semaphore", w.consumeAt("db", shop, 0, asLease), nil)
				}
			})
		}
	}
}

func TestAFloodUnderATemplateLeavesRoomForOtherTemplatesAndTenants(t *testing.T) {
	w := newWorkload(t)
	w.state.LimitMemory(16 << 20)
	w.state.memory.balances.Limit = 4 << 20
	w.define("login/*", definitionWithRate(threeAnHour))
	w.define("search/*", definitionWithRate(threeAnHour))
	perTenant := map[string]map[string]Budget{"*": {rateBudget: threeAnHour}}
	w.define("plans", Definition{ShareBy: "tenant", Limits: &Limits{TenantBudgets: perTenant}})
	w.visit("login/", 12_000)
	w.expectGrants("the flood", w.visit("login/late", 10), 0)

	w.expectGrants("another template", w.visit("search/", 100), 100)
	asAcme := func(a *Acquire) { a.Attributes = map[string]string{"tenant": "acme"} }
	w.expectKind("a new tenant", w.consumeAt("plans", shop, 0, asAcme), nil)
}

func TestIdleNamesOfTemplatesTakeAnEighthOfASmallServersMemory(t *testing.T) {
	const names = 1500
	w := newWorkload(t)
	w.state = New(100_000)
	w.state.LimitMemory(8 * names * semaphoreBytes)
	w.define("login/*", definitionWithRate(threeAnHour))

	w.expectGrants("the flood", w.visit("login/", 2*names), 2*names)

	if got := w.state.catalog.semaphores.Len(); got != names {
		t.Errorf("got %d names in memory, want %d", got, names)
	}
}

// floodModel knows only who has called when. All callers keep to their rates, so each refusal is for lack of room.
type floodModel struct {
	*workload
	random dice
	// refusedAt is when a visitor was last refused.
	refusedAt time.Duration
	// failoverAt is when the leader last changed.
	failoverAt time.Duration
	// visitors counts the one-time visitors, and refused those of them who were refused.
	visitors, refused int
}

type modelRoute struct {
	path    string
	rate    Budget
	limit   int
	flooded bool
}

// call makes a call, and fails if it is refused although it is owed a grant. It reports whether it was granted.
func (m *floodModel) call(r modelRoute, who string, isOwed bool) bool {
	e := m.consumeAt(r.path+who, shop, 0, naming(r.rate), namingLimit(r.limit))
	if e.Granted == nil && (isOwed || !r.flooded || e.Failed == nil || e.Failed.Kind != ErrTooMany.Kind) {
		m.Fatalf("at %v, %s of %+v got %+v and the error %v, want a grant", m.now, who, r, e.Refused, e.Failed)
	}
	return e.Granted != nil
}

// startUser has a user call again and again. A user is owed a grant within a minute of the last. After a longer pause,
// a quick rate is owed a grant unless the flood has filled the reserve just now. Any other rate is owed a grant if this
// leader has seen the user twice, or once and not too many visitors ago.
func (m *floodModel) startUser(r modelRoute, who string, longestPause time.Duration) {
	const visitorsMax = 400 // The leader remembers 1,200 names, but also adds the 700 that were in the room already.
	var grantedAt, regularAt time.Duration
	var admittedBefore int
	var hasPaused bool
	refill := r.rate.Per / time.Duration(r.rate.Amount)
	var call func()
	call = func() {
		admitted := m.visitors - m.refused
		isKnown := regularAt > m.failoverAt || (grantedAt > m.failoverAt && admitted < admittedBefore+visitorsMax)
		isActive := m.now < grantedAt+time.Minute
		if r.rate == tenASecond {
			hasPaused = hasPaused || (grantedAt > 0 && !isActive)
			isActive, isKnown = !hasPaused, m.now > m.refusedAt+time.Second
		}
		if m.call(r, who, isActive || isKnown) {
			grantedAt, admittedBefore = m.now, admitted
			if isKnown {
				regularAt = m.now
			}
		}
		m.after(refill+time.Duration(m.random.Int64N(int64(longestPause))), call)
	}
	call()
}

// startVisitors sends one-time visitors to a route, in groups of the given size.
func (m *floodModel) startVisitors(r modelRoute, size int, longestPause time.Duration) {
	m.after(time.Duration(m.random.Int64N(int64(longestPause))), func() {
		for range size {
			m.visitors++
			if !m.call(r, fmt.Sprintf(pick(m.random, "v%d", "2001:db8:%x::/64"), m.visitors), false /* isOwed */) {
				m.refused++
				m.refusedAt = m.now
			}
		}
		m.startVisitors(r, size, longestPause)
	})
}

// The room is 600 names, or about as many by memory. One of three routes gets a flood.
func TestFloodsHarmOnlyNewNamesOfTheirOwnRoute(t *testing.T) {
	eachSeed(t, 2*fewSeeds(), func(t *testing.T, random dice) {
		m := &floodModel{workload: newWorkload(t), random: random}
		room, memory := 1200, 0
		if random.oneIn(2) {
			room, memory = 100_000, 1200*1600
		}
		m.state = New(room)
		m.state.LimitMemory(memory)
		for i, path := range []string{"api/", "api/login/", "search/"} {
			r := modelRoute{path: path, limit: pick(random, 0, 2), flooded: i == 0}
			r.rate = pick(random, tenASecond, tenAMinute, Budget{Amount: 30, Per: time.Hour})
			if r.rate != tenASecond && random.oneIn(2) { // The rate is then an addition, and no new name overflows.
				m.define(path+"*", Definition{Limit: 2})
			}
			for user := range 4 {
				m.startUser(r, fmt.Sprint("steady", user), 20*time.Second)
				m.startUser(r, fmt.Sprint("pausing", user), 4*time.Minute)
			}
			if r.flooded {
				m.startVisitors(r, 150, 20*time.Second)
			} else {
				m.startVisitors(r, 1, 2*time.Minute)
			}
		}
		for range 8 {
			m.run(time.Minute)
			takeAudited(m, m.state, m.records)
			if random.oneIn(4) {
				m.failover()
				m.state.LimitMemory(memory)
				m.failoverAt = m.now
			}
		}
		if m.refused == 0 {
			t.Errorf("none of %d visitors was refused, want the flood to fill the room", m.visitors)
		}
	})
}
