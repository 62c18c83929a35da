package semaphore

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/definition"
)

// The examples of adoption are in testdata/adoption. This file has its model test.

// definer says where a semaphore has its definition from.
type definer string

const (
	absent     definer = "nothing"
	byCallers  definer = "its callers"
	byOperator definer = "an operator"
	byTemplate definer = "a template"
	undeclared definer = "a former declaration"
	orphaned   definer = "a deleted template"
)

// extraSettings has what no request can name. No adoption may remove any of it.
var extraSettings = []func(*Definition){
	func(d *Definition) { d.Paused = true },
	func(d *Definition) { d.Policy.Name = "size" },
	func(d *Definition) { d.Shadow.Name = "size" },
	func(d *Definition) { d.ShareBy, d.ShareMax = "user", 1 },
	func(d *Definition) { d.MinHold = time.Millisecond },
	func(d *Definition) { d.TTL = time.Minute },
	func(d *Definition) { d.Limit, d.Limits.Slots = 2, []string{"p", "q"} },
	func(d *Definition) { d.Limits.Budgets["daily"] = Budget{Amount: 900, Window: "day"} },
	func(d *Definition) { d.Limits.Budgets[rateBudget] = Budget{Amount: 900, Window: "day"} },
	func(d *Definition) { d.Limits.Budgets[rateBudget] = Budget{Amount: 9, Per: time.Hour, DebtMax: 3} },
}

// adoptionModel lets operators and callers change the name db at random, and predicts who defines it and how.
type adoptionModel struct {
	*workload
	random dice

	definer definer
	def     Definition
	// hasExtra says that def has one of extraSettings.
	hasExtra bool
	// creator may change the rate while callers define db.
	creator     Holder
	hasTemplate bool
	usedAt      time.Duration

	leases  []*Lease
	waiters []Acquire // in the order of their arrival
	// waitersAreAway says that a new leader has yet to hear from some waiters.
	waitersAreAway bool
	// seen counts what has happened, by name.
	seen map[string]int
}

func TestSimulationOfAdoption(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		m := &adoptionModel{workload: newWorkload(t), random: random, definer: absent, seen: map[string]int{}}
		steps := []func(){
			m.ask, m.ask, m.ask, m.ask, m.releaseOne, m.releaseOne, m.cancelOne, m.drain, m.wait,
			m.declare, m.undeclare, m.undeclare, m.toggleTemplate, m.changeLeader,
		}
		// About one seed in 50 needs more than stepsMin steps to reach every outcome.
		const stepsMin, stepsMax = 1500, 15_000
		outcomes := []string{"adopted by a request", "adopted by a waiter", "kept", "refused"}
		isUnseen := func(outcome string) bool { return m.seen[outcome] == 0 }
		for step := 0; step < stepsMin || slices.ContainsFunc(outcomes, isUnseen); step++ {
			if step == stepsMax {
				t.Fatalf("got %v after %d steps, want each of %q", m.seen, step, outcomes)
			}
			pick(random, steps...)()
			m.compare()
		}
	})
}

func (m *adoptionModel) busy() bool { return len(m.leases)+len(m.waiters) > 0 || m.waitersAreAway }

// rateOfDB returns the status of the rate of db, if it has one.
func (m *adoptionModel) rateOfDB() (_ BudgetStatus, ok bool) {
	sem, _ := m.state.Semaphore(m.now, "db")
	for _, b := range cmp.Or(sem.Status.Detail, &Detail{}).Budgets {
		if b.Name == rateBudget {
			return b, true
		}
	}
	return BudgetStatus{}, false
}

func (m *adoptionModel) drawRate() Budget {
	return Budget{Amount: pick[int64](m.random, 1, 60), Per: time.Hour, Burst: pick[int64](m.random, 2, 5)}
}

func (m *adoptionModel) drawDefinition() (d Definition, hasExtra bool) {
	d = Definition{Limit: 1 + m.random.IntN(3), Limits: &Limits{Budgets: map[string]Budget{}}}
	d.Description = pick(m.random, "", "slowed down")
	if m.random.oneIn(2) {
		d.Limit = pick(m.random, d.Limit, LimitMax)
		d.Limits.Budgets[rateBudget] = m.drawRate()
	}
	hasExtra = m.random.oneIn(4)
	if hasExtra {
		pick(m.random, extraSettings...)(&d)
	}
	return d.WithDefaults(), hasExtra
}

func (m *adoptionModel) declare() {
	m.def, m.hasExtra = m.drawDefinition()
	m.definer = byOperator
	if _, _, err := m.state.Put(m.now, time.Unix(1, 0), "db", m.def, Condition{}, "operator"); err != nil {
		m.Fatal(err)
	}
}

func (m *adoptionModel) undeclare() {
	var want error
	switch {
	case m.definer == absent:
		want = ErrUnknownSemaphore
	case m.hasTemplate || m.hasExtra:
		want = ErrInvalid
		m.seen["refused"]++
	case m.definer == byOperator || m.definer == orphaned:
		m.definer = undeclared
		m.usedAt = m.now
		m.offerToLastWaiter()
	}
	if _, err := m.state.Undeclare(m.now, time.Unix(1, 0), "db", Condition{}, "operator"); !errors.Is(err, want) {
		m.Fatalf("undeclaring %+v from %s: got %v, want %v", m.def, m.definer, err, want)
	}
}

func (m *adoptionModel) toggleTemplate() {
	var err error
	switch {
	case m.hasTemplate:
		m.hasTemplate = false
		if m.definer == byTemplate {
			m.definer = orphaned
			m.offerToLastWaiter()
		}
		err = m.state.DeleteTemplate(m.now, "d*", Condition{})
	case m.random.oneIn(3):
		m.hasTemplate = true
		d, hasExtra := m.drawDefinition()
		if m.definer != byOperator {
			m.definer, m.def, m.hasExtra = byTemplate, d, hasExtra
		}
		_, _, err = m.state.PutTemplate(m.now, time.Unix(1, 0), "d*", d, Condition{}, "operator")
	}
	if err != nil {
		m.Fatal(err)
	}
}

func (m *adoptionModel) offerToLastWaiter() {
	for _, a := range slices.Backward(m.waiters) {
		if a.Rate != nil {
			m.offer(a, "adopted by a waiter")
			return
		}
	}
}

// offer lets a adopt the ownerless db, if the manual allows that.
func (m *adoptionModel) offer(a Acquire, how string) {
	rate, hasRate := m.rateOfDB()
	raisesLimit := cmp.Or(a.Limit, LimitMax) > m.def.Limit
	removesRate := hasRate && a.Rate == nil
	switch {
	case m.hasExtra, a.Rate == nil && (a.Limit == 0 || m.definer == orphaned):
	case m.busy() && (raisesLimit || removesRate), removesRate && rate.Balance < rate.Budget.Burst:
		m.seen["kept"]++
	default:
		m.seen[how]++
		m.defineBy(a)
	}
}

func (m *adoptionModel) defineBy(a Acquire) {
	d := Definition{Limit: a.Limit}
	if a.Rate != nil {
		d.Limits = &Limits{Budgets: map[string]Budget{rateBudget: *a.Rate}}
	}
	m.definer, m.def, m.hasExtra = byCallers, d.WithDefaults(), false
	m.creator = a.Holder
}

// revise applies a to a name that its callers define, and returns the error that a must get.
func (m *adoptionModel) revise(a Acquire) *Error {
	current, hasRate := m.def.LimitsOrNone().Budgets[rateBudget]
	setsRate := a.Rate != nil && (!hasRate || (*a.Rate != current && a.Arrival == 0))
	conflicts := a.Limit != 0 && a.Limit != m.def.Limit && m.def.Limit != LimitMax
	if conflicts || (setsRate && a.Holder != m.creator) {
		return ErrLimitMismatch
	}
	m.def.Limit = cmp.Or(a.Limit, m.def.Limit)
	if setsRate {
		m.def.Limits = &Limits{Budgets: map[string]Budget{rateBudget: *a.Rate}}
	}
	return nil
}

func (m *adoptionModel) ask() {
	a := Acquire{
		ID: fmt.Sprint("r", len(m.callers)), Wants: []Want{{Semaphore: "db", Permits: 1}},
		Limit: m.random.IntN(4), TTL: Never, Wait: pick(m.random, 0, WaitMax, WaitMax), Weighed: true,
		Holder: Holder{Principal: pick(m.random, "anna", "anna", "bob"), Realm: pick(m.random, "", "shop")},
	}
	if m.random.oneIn(2) {
		a.Rate = new(m.drawRate())
	}
	m.run(1) // Each request has an arrival of its own.
	m.compare()
	m.send(a)
}

// send enters a request in the model, passes it to the state, and checks that it has gained no tokens.
func (m *adoptionModel) send(a Acquire) {
	var want *Error
	namesNothing := a.Limit == 0 && a.Rate == nil
	switch {
	case namesNothing && (m.definer == absent || (m.definer == orphaned && a.Arrival == 0)):
		want = ErrUnknownSemaphore
	case m.definer == absent:
		m.defineBy(a)
	case m.definer == byCallers:
		want = m.revise(a)
	case m.definer == undeclared || m.definer == orphaned:
		m.offer(a, "adopted by a request")
	}
	before, hadRate := m.rateOfDB()
	m.callers[a.ID] = func(e Event) { m.judge(a, e, want) }
	m.state.Acquire(m.now, a)
	m.compare()
	if after, ok := m.rateOfDB(); ok && hadRate && after.Balance > before.Balance {
		m.Fatalf("%+v took the balance from %d to %d, want no gain", a, before.Balance, after.Balance)
	}
}

// judge checks an answer to a. want is the error that a must get, or nil.
func (m *adoptionModel) judge(a Acquire, e Event, want *Error) {
	pausedOrphan := m.definer == orphaned && m.def.Paused // Nobody would resume it, so it refuses everybody.
	if cmp.Or(e.Failed, &Error{}).Kind != cmp.Or(want, &Error{}).Kind && !pausedOrphan {
		m.Fatalf("%+v under %+v from %s: got %v, want %v", a, m.def, m.definer, e.Failed, want)
	}
	i := slices.IndexFunc(m.waiters, func(waiter Acquire) bool { return waiter.ID == a.ID })
	switch {
	case e.Waiting != nil && i < 0:
		a.Arrival, a.Told = e.Waiting.Arrival, Never
		m.waiters = append(m.waiters, a)
	case e.Waiting == nil && i >= 0:
		m.waiters = slices.Delete(m.waiters, i, i+1)
	}
	if e.Granted != nil {
		m.leases = append(m.leases, e.Granted)
		m.usedAt = m.now
		if len(m.leases) > m.def.Limit {
			m.Fatalf("got %d holders, want at most %d", len(m.leases), m.def.Limit)
		}
	}
}

func (m *adoptionModel) releaseOne() {
	if len(m.leases) > 0 {
		m.release(m.leases[0], Usage{})
		m.leases = m.leases[1:]
	}
}

func (m *adoptionModel) cancelOne() {
	if len(m.waiters) > 0 {
		m.state.Cancel(m.now, m.waiters[0].ID, false /* keepPlace */)
		m.waiters = m.waiters[1:]
	}
}

// drain ends all waits and leases.
func (m *adoptionModel) drain() {
	for m.busy() {
		m.cancelOne()
		m.run(0)
		m.releaseOne()
		m.run(0)
	}
}

func (m *adoptionModel) wait() {
	m.run(pick(m.random, time.Second, 2*time.Minute, 2*time.Minute, 6*time.Hour))
}

// changeLeader has a new leader take over. A newcomer may reach it before the waiters are back.
func (m *adoptionModel) changeLeader() {
	m.failover()
	returning := m.waiters
	m.waiters = nil
	m.waitersAreAway = len(returning) > 0
	if m.waitersAreAway {
		m.ask()
	}
	for _, a := range returning {
		m.send(a)
	}
	slices.SortFunc(m.waiters, func(a, b Acquire) int { return cmp.Compare(a.Arrival, b.Arrival) })
	m.waitersAreAway = false
	m.run(ReturnMax)
}

// compare delivers the events, and fails unless db is as the model has it, or was rightly forgotten.
func (m *adoptionModel) compare() {
	m.Helper()
	m.run(0)
	got, err := m.state.Semaphore(m.now, "db")
	if err != nil {
		isEarly := m.definer == undeclared && m.now < m.usedAt+time.Hour
		if m.definer == byOperator || m.definer == byTemplate || isEarly || len(m.leases)+len(m.waiters) > 0 {
			m.Fatalf("got %v, want db as defined by %s", err, m.definer)
		}
		m.definer = absent
		return
	}
	gotFields := [3]bool{got.Declared, got.Template != "", got.ChangedAt.IsZero()}
	wantFields := [3]bool{m.definer == byOperator, m.definer == byTemplate, m.definer == byCallers}
	if m.definer == absent || gotFields != wantFields {
		m.Fatalf("got %+v, want db as defined by %s", got, m.definer)
	}
	got.Definition.Pause = Pause{}
	if !definition.Equal(got.Definition, &m.def) {
		m.Fatalf("got %+v %+v, want %+v %+v from %s", got.Definition, got.Definition.Limits, m.def, m.def.Limits, m.definer)
	}
}

// anna has half of the room for names, so she may give no further name a rate. But "own" counts as hers already.
func TestAUserWithHalfOfTheRoomAdoptsOnlyItsOwnName(t *testing.T) {
	w := newWorkload(t)
	w.consumeAt("own", "anna", 5)
	w.consumeAt("other", "bob", 5)
	for i := 0; w.consumeAt(fmt.Sprint("n", i), "anna", 5).Failed == nil; i++ {
	}
	slow := Definition{Limits: &Limits{Budgets: map[string]Budget{rateBudget: {Amount: 2, Per: 24 * time.Hour}}}}
	for name, want := range map[string]int64{"own": 5, "other": 2} {
		_, _, putErr := w.state.Put(w.now, time.Time{}, name, slow, Condition{}, "")
		_, err := w.state.Undeclare(w.now, time.Time{}, name, Condition{}, "")
		if err := cmp.Or(putErr, err); err != nil {
			t.Fatal(err)
		}

		w.expectKind(name, w.consumeAt(name, "anna", 5), nil)

		sem, _ := w.state.Semaphore(w.now, name)
		if got := sem.Definition.Limits.Budgets[rateBudget].Amount; got != want {
			t.Errorf("%s: got %d a day, want %d", name, got, want)
		}
	}
}

func TestAnAdoptionWithASmallerBurstForgivesNoDebt(t *testing.T) {
	w := newWorkload(t)
	lease := w.consumeAt("api", "anna", 1000, func(a *Acquire) { a.Consume = false }).Granted
	w.release(lease, Usage{Used: map[string]int64{rateBudget: 1500}})
	sem, _ := w.state.Semaphore(w.now, "api")
	_, _, putErr := w.state.Put(w.now, time.Time{}, "api", sem.Definition, Condition{}, "")
	_, err := w.state.Undeclare(w.now, time.Time{}, "api", Condition{}, "")
	if err := cmp.Or(putErr, err); err != nil {
		t.Fatal(err)
	}

	got := w.consumeAt("api", "bob", 1000, func(a *Acquire) { a.Rate.Burst = 1 }).Refused.Report.Budgets[0]

	if got.Balance != -500 || got.Budget.Burst != 1 {
		t.Errorf("got %+v, want the balance -500 and the burst 1", got)
	}
}
