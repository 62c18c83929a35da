package semaphore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// The rules of a rate in a request are tested one by one in server/tests/request_rate_test.go. This file has the model
// test, and the cases that need a State.

// tokenTolerance is by how many tokens the model's floating-point balances may differ from the exact ones.
const tokenTolerance = 1e-3

// modelBucket is a token bucket that shares no code with package budget.
type modelBucket struct {
	perSecond, burst, tokens float64
	at                       time.Duration
}

func fullBucket(b Budget, now time.Duration) modelBucket {
	burst := float64(b.Burst)
	return modelBucket{perSecond: float64(b.Amount) / b.Per.Seconds(), burst: burst, tokens: burst, at: now}
}

func (b *modelBucket) refill(now time.Duration) {
	b.tokens = min(b.burst, b.tokens+b.perSecond*(now-b.at).Seconds())
	b.at = now
}

// rateModel sends requests with alternating rates for the name api, and judges each answer by two buckets.
type rateModel struct {
	*workload
	random dice
	rates  []Budget

	// largest has the largest rate and the largest burst of rates. No grant may overdraw it.
	largest modelBucket
	// current is what api should hold, and named is its rate. Both mean nothing unless exists is set.
	current modelBucket
	named   Budget
	exists  bool

	usedAt, lostAt time.Duration
	waiters        map[string]Acquire
	// backup has the records to which a loss of data goes back.
	backup map[string]string
	// seen counts what has happened, by name.
	seen map[string]int
}

func TestSimulationOfAlternatingRates(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		m := &rateModel{
			workload: newWorkload(t), random: random, waiters: map[string]Acquire{}, seen: map[string]int{},
			backup: map[string]string{},
		}
		m.runWith(50*time.Millisecond, Budget{Amount: 50, Per: time.Second, Burst: 30}, // This rate is prepaid.
			Budget{Amount: 600, Per: time.Minute, Burst: 5}, Budget{Amount: 7, Per: 3 * time.Second, Burst: 60})
		m.runWith(10*time.Second, Budget{Amount: 2, Per: time.Minute, Burst: 3},
			Budget{Amount: 10, Per: time.Hour, Burst: 40}, Budget{Amount: 1, Per: time.Minute, Burst: 8})
		for _, what := range []string{"replaced", "forgotten", "prepaid", "waited", "replayed", "refused", "lost"} {
			if m.seen[what] == 0 {
				t.Errorf("got no step that was %s, want some; saw %v", what, m.seen)
			}
		}
	})
}

// runWith makes random steps that are up to longestPause apart, and then lets api be forgotten.
func (m *rateModel) runWith(longestPause time.Duration, rates ...Budget) {
	m.rates = rates
	m.largest = modelBucket{at: m.now}
	for _, b := range rates {
		bucket := fullBucket(b, m.now)
		m.largest.perSecond = max(m.largest.perSecond, bucket.perSecond)
		m.largest.burst = max(m.largest.burst, bucket.burst)
	}
	m.largest.tokens = m.largest.burst
	m.backup = maps.Clone(m.records)
	for step := range 500 {
		switch {
		case step%200 == 199:
			m.loseData()
		case m.random.oneIn(40):
			m.failover()
			m.adoptStoredBalance()
			m.resendWaiters()
		case m.random.oneIn(60):
			m.backup = maps.Clone(m.records)
		case m.random.oneIn(100):
			m.pass(pick(m.random, 59*time.Second, 61*time.Second, 5*time.Hour))
		default:
			m.ask()
		}
		m.pass(time.Duration(m.random.Int64N(int64(longestPause))))
	}
	m.pass(5 * time.Hour)
	if m.exists {
		m.Fatal("api still exists after 5h, want it forgotten")
	}
}

func (m *rateModel) ask() {
	a := Acquire{
		ID: fmt.Sprint("r", len(m.callers)), Wants: []Want{{Semaphore: "api", Permits: 1}},
		Consume: !m.random.oneIn(8), TTL: time.Second, Cost: map[string]int64{rateBudget: 1 + m.random.Int64N(4)},
		Holder: Holder{Principal: "anna"},
	}
	if m.random.oneIn(6) {
		a.Wait = 20 * time.Second
	} else if m.random.oneIn(4) {
		a.Key = fmt.Sprint("k", m.random.IntN(8))
		a.Cost = nil
		a.Consume = true
	}
	switch {
	case !m.exists || m.random.oneIn(4):
		a.Rate = new(pick(m.random, m.rates...))
	case m.random.oneIn(2):
		a.Rate = new(m.named)
	}
	if m.exists && m.random.oneIn(10) {
		a.Holder.Principal = "bob"
	}
	m.send(a)
}

// send enters a request in the model, and passes it to the state.
func (m *rateModel) send(a Acquire) {
	repeated, _ := m.state.findRepeated(&a)
	mayReplace := a.Rate != nil && repeated == nil && a.Arrival == 0
	var want error
	switch {
	case !m.exists && a.Rate == nil && repeated == nil:
		want = ErrUnknownSemaphore
	case !m.exists && a.Rate != nil && repeated == nil && a.Cost[rateBudget] <= a.Rate.Burst:
		m.create(*a.Rate)
	case !m.exists || !mayReplace || *a.Rate == m.named:
	case a.Holder.Principal != "anna":
		want = ErrLimitMismatch
	case a.Cost[rateBudget] <= a.Rate.Burst:
		m.seen["replaced"]++
		m.setRate(*a.Rate)
	}
	m.callers[a.ID] = func(e Event) { m.judge(a, e, want) }
	m.state.Acquire(m.now, a)
	m.pass(0)
}

func (m *rateModel) create(b Budget) {
	m.exists = true
	m.named = b
	m.current = fullBucket(b, m.now)
	if m.lostAt > 0 && m.now < m.lostAt+budget.LossKept {
		m.current.tokens = 0
		m.current.at = m.lostAt
		return
	}
	// This is the one exception to the bound: a forgotten name starts with a full burst.
	m.largest.refill(m.now)
	m.largest.tokens = max(m.largest.tokens, m.current.tokens)
}

func (m *rateModel) setRate(b Budget) {
	m.current.refill(m.now)
	left := m.current.tokens
	m.named = b
	m.current = fullBucket(b, m.now)
	m.current.tokens = min(left, m.current.burst)
}

// judge checks an answer to a. want is the error that a must get, or nil.
func (m *rateModel) judge(a Acquire, e Event, want error) {
	cost := float64(max(1, a.Cost[rateBudget]))
	m.current.refill(m.now)
	m.largest.refill(m.now)
	delete(m.waiters, a.ID)
	switch {
	case want != nil:
		if e.Failed == nil || !errors.Is(e.Failed, want) {
			m.Fatalf("%s: got %+v, want %v", a.ID, e, want)
		}
	case e.Failed != nil:
		exceedsABurst := cost > m.current.burst || (a.Rate != nil && cost > float64(a.Rate.Burst))
		if !errors.Is(e.Failed, ErrCost) || !exceedsABurst {
			m.Fatalf("%s: got %v, want no error", a.ID, e.Failed)
		}
	case e.Waiting != nil:
		a.Arrival = e.Waiting.Arrival
		a.Told = Never
		m.waiters[a.ID] = a
	case e.Refused != nil:
		m.seen["refused"]++
	case e.Granted.Replayed:
		m.seen["replayed"]++
	default:
		m.usedAt = m.now
		m.current.tokens -= cost
		m.largest.tokens -= cost
		if min(m.current.tokens, m.largest.tokens) < -tokenTolerance {
			m.Fatalf("%s was granted, and overdraws the current rate %+v or the largest %+v", a.ID, m.current, m.largest)
		}
		if e.Prepaid > 0 {
			m.seen["prepaid"]++
		}
		if e.Granted.Waited > 0 {
			m.seen["waited"]++
		}
	}
}

// pass lets time pass, and then compares the state with the model.
func (m *rateModel) pass(d time.Duration) {
	m.run(d)
	m.current.refill(m.now)
	got, exists := m.stateOfAPI()
	switch {
	case m.exists && !exists:
		if m.current.tokens < m.current.burst-tokenTolerance || m.now < m.usedAt+time.Minute {
			m.Fatalf("api is forgotten %v after a grant, with %+v; want it full, and idle for 1m",
				m.now-m.usedAt, m.current)
		}
		m.exists = false
		m.seen["forgotten"]++
	case exists && (!m.exists || got.Budget != m.named):
		m.Fatalf("got the rate %+v, want %+v; exists in the model: %v", got.Budget, m.named, m.exists)
	case exists:
		// The state shows only whole tokens.
		if excess := m.current.tokens - float64(got.Balance); excess < -tokenTolerance || excess > 1+tokenTolerance {
			m.Fatalf("got the balance %d, want %+v", got.Balance, m.current)
		}
	}
}

func (m *rateModel) stateOfAPI() (_ BudgetStatus, exists bool) {
	if sem, ok := m.state.semaphores.Get("api"); ok {
		for bucket := range sem.budgets.Buckets {
			return bucket.Status(m.now), true
		}
	}
	return BudgetStatus{}, false
}

// adoptStoredBalance lowers the model's balance to that of the record, by at most what can have been prepaid.
func (m *rateModel) adoptStoredBalance() {
	record, _ := decode[budget.Record](m.records[usagePrefix+"api"])
	for _, b := range record.Buckets {
		stored := m.current
		stored.tokens = float64(b.Balance) + float64(b.Fraction)/float64(m.named.Per)
		stored.at = b.At
		stored.refill(m.now)
		lost := m.current.tokens - stored.tokens
		if lost < -tokenTolerance || lost > m.current.perSecond*budget.PrepayMax.Seconds()+tokenTolerance {
			m.Fatalf("got the stored balance %+v, want %+v, less at most a prepayment", stored, m.current)
		}
		m.current = stored
	}
}

// loseData has a new leader load the backup, which may have an older rate, or lack the name.
func (m *rateModel) loseData() {
	m.seen["lost"]++
	m.records = maps.Clone(m.backup)
	m.state = nextLeader(m, m.state, m.now, m.records)
	m.state.EmptyBudgets()
	m.lostAt = m.now
	var restored BudgetStatus
	if restored, m.exists = m.stateOfAPI(); m.exists {
		m.setRate(restored.Budget)
		m.current.tokens = float64(min(0, restored.Balance)) // A prepayment in the backup may leave a debt.
	}
	m.resendWaiters()
}

func (m *rateModel) resendWaiters() {
	waiters := m.waiters
	m.waiters = map[string]Acquire{}
	for _, id := range slices.Sorted(maps.Keys(waiters)) {
		// Only anna creates the name, so that the model knows who may replace its rate.
		if a := waiters[id]; m.exists || a.Holder.Principal == "anna" {
			m.send(a)
		}
	}
}

// consumeAt returns the answer to a consume of one name with a rate of amount a day, or with none if amount is 0.
func (w *workload) consumeAt(name, user string, amount int64, change ...func(*Acquire)) Event {
	a := Acquire{Wants: []Want{{Semaphore: name, Permits: 1}}, Consume: true, Holder: Holder{Principal: user}}
	if amount > 0 {
		a.Rate = &Budget{Amount: amount, Per: 24 * time.Hour}
	}
	for _, apply := range change {
		apply(&a)
	}
	return w.acquireNow(a)
}

func (w *workload) expectKind(what string, e Event, want *Error) {
	w.Helper()
	if (want == nil) != (e.Failed == nil) || (want != nil && e.Failed.Kind != want.Kind) {
		w.Errorf("%s: got the error %v, want %v", what, e.Failed, want)
	}
}

func withLimit(a *Acquire) { a.Limit = 1 }

func TestAUserWithHalfOfTheMemoryCreatesNoFurtherNameWithARate(t *testing.T) {
	w := newWorkload(t)
	const limit = 100_000
	w.state.LimitMemory(limit)
	names := 0
	for ; w.consumeAt(fmt.Sprint("n", names), "anna", 5).Failed == nil; names++ {
	}
	if used := w.state.memory.Used(); used < limit/2 || used > limit/2+2*semaphoreBytes {
		t.Errorf("the flood ended after %d names with %d bytes, want half of %d", names, used, limit)
	}
	w.expectKind("a further name", w.consumeAt("further", "anna", 5), ErrTooMany)
	w.expectKind("a new rate of a known name", w.consumeAt("n0", "anna", 6), nil)
	w.expectKind("a lock", w.consumeAt("lock", "anna", 0, withLimit), nil)
	w.expectKind("another user's name", w.consumeAt("further", "bob", 5), nil)
}

func TestTheRoomForRatesIsReportedOnlyForUsersWhoAskForIt(t *testing.T) {
	w := newWorkload(t)
	w.state.LimitMemory(100_000)
	for i := 0; w.consumeAt(fmt.Sprint("n", i), "anna", 5).Failed == nil; i++ {
	}
	for i := 0; w.state.memory.UsedBy("bob") < 40_000; i++ {
		w.expectKind("a lock", w.consumeAt(fmt.Sprint("lock", i), "bob", 0, withLimit), nil)
	}

	if got := w.state.RateRoomUsed(w.state.now); len(got) != 1 || got["anna"] < 1 {
		t.Errorf("got %v, want only anna, with at least 1", got)
	}
	if got := w.state.RateRoomUsed(w.state.now + time.Hour); len(got) != 0 {
		t.Errorf("an hour after the last new name: got %v, want nobody", got)
	}
}

func TestARateWithALongQueueIsReplacedOnceASecond(t *testing.T) {
	w := newWorkload(t)
	expectAmount := func(named, want int64) {
		t.Helper()
		if got := w.consumeAt("api", "anna", named).Refused.Report.Budgets[0].Budget.Amount; got != want {
			t.Errorf("after naming %d a day: got %d a day, want %d", named, got, want)
		}
	}
	w.consumeAt("api", "anna", 1)
	wait := func(a *Acquire) { a.Wait = time.Hour }
	for range itemsPerSlice {
		w.consumeAt("api", "anna", 0, wait)
	}
	expectAmount(2, 2)
	expectAmount(3, 3)

	w.consumeAt("api", "anna", 0, wait)
	expectAmount(4, 4)
	expectAmount(5, 4)
	w.expectKind("another user's rate", w.consumeAt("api", "bob", 5), ErrLimitMismatch)
	w.run(time.Second)
	expectAmount(5, 5)
}

// Two issuers with narrow tokens have each signed a token for a user named worker.
func TestAUserOfTheSameNameInAnotherRealmIsNotTheCreator(t *testing.T) {
	w := newWorkload(t)
	inRealm := func(realm string) func(*Acquire) { return func(a *Acquire) { a.Holder.Realm = realm } }
	w.consumeAt("sms", "worker", 5, inRealm("shop"))
	w.run(time.Second)
	w.failover()

	w.expectKind("another realm's rate", w.consumeAt("sms", "worker", 6, inRealm("blog")), ErrLimitMismatch)
	w.expectKind("a rate without a realm", w.consumeAt("sms", "worker", 6), ErrLimitMismatch)
	w.expectKind("the creator's rate", w.consumeAt("sms", "worker", 6, inRealm("shop")), nil)
}

func TestASmallerBurstForgivesNoDebt(t *testing.T) {
	w := newWorkload(t)
	lease := w.consumeAt("api", "anna", 1000, func(a *Acquire) { a.Consume = false }).Granted
	w.release(lease, Usage{Used: map[string]int64{rateBudget: 1500}})

	w.consumeAt("api", "anna", 1000, func(a *Acquire) { a.Rate.Burst = 1 })
	w.failover()

	if got := w.consumeAt("api", "anna", 1000).Refused.Report.Budgets[0].Balance; got != -500 {
		t.Errorf("got the balance %d, want -500", got)
	}
}

// The trial's name was first used by bob. Its template is deleted while bob holds it.
func TestWhoeverEndsATrialWithARateIsTheCreator(t *testing.T) {
	w := newWorkload(t)
	w.define("t/*", Definition{Limit: 9, ObserveOnly: true})
	w.consumeAt("t/1", "bob", 0, func(a *Acquire) { a.Consume = false })
	if err := w.state.DeleteTemplate(w.now, "t/*", Condition{}); err != nil {
		t.Fatal(err)
	}
	w.expectKind("the first rate", w.consumeAt("t/1", "anna", 5), nil)
	if got := w.state.created.UsedBy("anna"); got != 1 {
		t.Errorf("anna is charged for %d semaphores, want 1", got)
	}
	w.failover()
	w.expectKind("anna's next rate", w.consumeAt("t/1", "anna", 6), nil)
	w.expectKind("bob's rate", w.consumeAt("t/1", "bob", 7), ErrLimitMismatch)
}

func TestARateInARequestIsAPlainRate(t *testing.T) {
	w := newWorkload(t)
	for _, b := range []Budget{{}, {Amount: 5, Window: "day"}, {Amount: 5, Per: time.Hour, DebtMax: 9}} {
		w.expectKind(fmt.Sprintf("%+v", b), w.consumeAt("api", "anna", 0, func(a *Acquire) { a.Rate = &b }), ErrInvalid)
	}
}
