package semaphore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/ratenames"
)

// quickRate refills a call in a millisecond.
var quickRate = Budget{Amount: 1000, Per: time.Second}

func newWorkloadWithRoomFor(t *testing.T, names int) *workload {
	w := newWorkload(t)
	w.state = New(names)
	w.auditsEachStep = true
	return w
}

// auditRoom recounts the room for rates, and checks that the idle lists have the names that may be forgotten.
func auditRoom(s *State, semaphores []*semaphore) error {
	var names, bytes int
	routes := ratenames.Routes{}
	for _, sem := range semaphores {
		hasOwnRate := (sem.origin == originUndeclared || sem.origin == originCallers) && sem.def.HasBudgets()
		if hasOwnRate || (sem.hasAddedRates() && sem.origin != originDeclared) {
			names++
			routes.Join(sem.creator, sem.name, sem.isOverflow)
			bytes += sem.footprint()
		}
		key := idleKey{user: sem.creator, realm: sem.creatorRealm, hasRate: sem.def.HasBudgets()}
		isListed := sem.idleList != nil
		if isListed && (sem.origin != originCallers || sem.idleList != s.memory.idleLists[key]) {
			return fmt.Errorf("%s is on the idle list %+v, where it does not belong", sem.name, sem.idleList.key)
		}
		if !isListed && sem.origin == originCallers && s.memory.forgettableAt(sem) <= s.now && s.Next() > s.now {
			return fmt.Errorf("%s may be forgotten, but is on no idle list", sem.name)
		}
	}
	if !maps.EqualFunc(s.memory.rateRoom.Routes, routes, func(a, b *ratenames.Route) bool { return *a == *b }) {
		return fmt.Errorf("the routes are miscounted, want %v", routes)
	}
	if s.memory.rateRoom.Names.Used() != names || s.memory.rateRoom.Bytes.Used() != bytes {
		return fmt.Errorf("the room for rates counts %d names with %d bytes, want %d with %d",
			s.memory.rateRoom.Names.Used(), s.memory.rateRoom.Bytes.Used(), names, bytes)
	}
	return nil
}

// useLocks has a user take and release each lock, a second apart.
func (w *workload) useLocks(user string, names ...string) {
	w.Helper()
	for _, name := range names {
		e := w.consumeAt(name, user, 0, withLimit, asLease)
		if e.Granted == nil {
			w.Fatalf("%s: got %+v, want a grant", name, e)
		}
		w.release(e.Granted, Usage{})
		w.run(time.Second)
	}
}

func (w *workload) expectNames(want ...string) {
	w.Helper()
	if got := w.state.catalog.semaphores.Keys(); !slices.Equal(got, want) {
		w.Errorf("got the semaphores %q, want %q", got, want)
	}
}

func TestANewNameForgetsTheLongestIdleNameOfItsUser(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 4)
	w.useLocks("bob", "of bob")
	w.useLocks("anna", "a")
	w.consumeAt("b", "anna", 0, withLimit, naming(quickRate))
	w.run(idleKept)
	w.useLocks("anna", "c", "a")

	w.useLocks("anna", "d")
	w.expectNames("a", "c", "d", "of bob")

	w.useLocks("anna", "e")
	w.expectNames("a", "d", "e", "of bob")

	w.failover()
	w.useLocks("anna", "e", "a", "f")
	w.expectNames("a", "e", "f", "of bob")
}

// Each case makes the name old. anna then holds a lock, which takes the rest of the room, and asks for a new name.
func TestANameIsNotForgottenWhileAnythingWouldBeLost(t *testing.T) {
	forASecond := func(a *Acquire) { a.TTL = time.Second }
	expireWithARate := func(w *workload) {
		w.consumeAt("old", "anna", 0, withLimit, naming(quickRate), asLease, forASecond)
		w.run(2 * time.Second)
	}
	for name, c := range map[string]struct {
		prepare func(*workload)
		// freeAfter is when old may be forgotten, or 0 if not within the test.
		freeAfter time.Duration
	}{
		"held": {func(w *workload) {
			w.useLocks("anna", "old")
			w.consumeAt("old", "anna", 0, asLease)
		}, 31 * time.Second},
		"awaited": {func(w *workload) {
			w.useLocks("anna", "old")
			w.define("gate", Definition{Limit: 1, Paused: true})
			w.consumeAt("old", "bob", 0, asLease, func(a *Acquire) {
				a.Wants, a.Wait = append(a.Wants, Want{Semaphore: "gate", Permits: 1}), time.Minute
			})
		}, time.Minute},
		"awaited under the last leader": {func(w *workload) {
			lease := w.consumeAt("old", "anna", 0, withLimit, asLease).Granted
			w.consumeAt("old", "anna", 0, asLease, func(a *Acquire) { a.Wait = time.Minute })
			w.failover()
			w.release(lease, Usage{})
		}, ReturnMax},
		"cooling": {func(w *workload) {
			w.loadCreatedWithSettings("old", Definition{Limit: 1, MinHold: time.Minute})
			w.consumeAt("old", "anna", 0)
		}, time.Minute},
		"spent": {func(w *workload) {
			w.consumeAt("old", "anna", 0, withLimit, naming(Budget{Amount: 1, Per: time.Minute}))
		}, time.Minute},
		"usage may be reported": {expireWithARate, EndedKept},
		"usage may be reported to the next leader": {func(w *workload) {
			expireWithARate(w)
			w.failover()
		}, EndedKept},
		"paused": {func(w *workload) { w.loadCreatedWithSettings("old", Definition{Limit: 1, Paused: true}) }, 0},
		"undeclared": {func(w *workload) {
			w.useLocks("anna", "old")
			w.mustDeclare("old", Definition{Limit: 2})
			w.mustUndeclare("old")
		}, 0},
		"of another user": {func(w *workload) { w.useLocks("bob", "old") }, 0},
		"of another realm": {func(w *workload) {
			w.consumeAt("old", "anna", 0, withLimit, func(a *Acquire) { a.Holder.Realm = "shop" })
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkloadWithRoomFor(t, 2)
			c.prepare(w)
			w.consumeAt("busy", "anna", 0, withLimit, asLease, func(a *Acquire) { a.TTL = time.Hour })

			w.expectKind("a new name", w.consumeAt("new", "anna", 0, withLimit), ErrTooMany)

			if c.freeAfter > 0 {
				w.run(c.freeAfter)
				w.expectKind("a new name afterwards", w.consumeAt("new", "anna", 0, withLimit), nil)
			}
		})
	}
}

// Beside a flood, a name with a quick rate leaves a second after it has refilled. A lease of three such names expires,
// and only its awaited report keeps them.
func TestAllNamesOfAnExpiredLeaseAreKeptForItsReport(t *testing.T) {
	w := newWorkload(t)
	w.visit("api/flood", 600, naming(threeAnHour))
	request := Acquire{TTL: time.Second, Holder: Holder{Principal: shop}}
	for i, name := range []string{"api/a", "api/b", "api/c"} {
		w.consumeAt(name, shop, 0, naming(quickRate))
		request.Wants = append(request.Wants, Want{Semaphore: name, Permits: i + 1})
	}
	lease := w.acquireNow(request).Granted
	w.run(EndedKept)

	_, err := w.state.ReleaseWith(w.now, Ref{ID: lease.ID}, 0, Usage{Used: map[string]int64{rateBudget: 401}})

	if !errors.Is(err, ErrExpired) {
		t.Fatalf("the late release got %v, want %v", err, ErrExpired)
	}
	for _, want := range request.Wants {
		sem, err := w.state.Semaphore(w.now, want.Semaphore)
		if err != nil {
			t.Error(err)
		} else if got := sem.Status.Detail.Budgets[0].Balance; got != 600 {
			t.Errorf("%s has the balance %d after the report, want 600", want.Semaphore, got)
		}
	}
}

func TestAnIdleNameThatIsThenDeclaredIsNotForgotten(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 1)
	w.useLocks("anna", "declared")
	w.define("declared", Definition{Limit: 1})

	w.useLocks("anna", "a", "b")

	w.expectNames("b", "declared")
}

func TestARequestForgetsNoNameThatItWants(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 3)
	w.useLocks("anna", "a", "b", "c")

	e := w.consumeAt("a", "anna", 0, withLimit, func(a *Acquire) {
		a.Wants = append(a.Wants, Want{Semaphore: "d", Permits: 1}, Want{Semaphore: "e", Permits: 1})
	})

	w.expectKind("one known and two new names", e, nil)
	w.expectNames("a", "d", "e")
}

// Beyond the limit of 16 there is a reserve of 2.
func TestAUserOfTheReserveLosesNoNameAndCostsTheOthersNone(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 16)
	for i := range 16 {
		w.useLocks("anna", fmt.Sprint("n", i))
	}

	w.useLocks("bob", "of bob")
	w.useLocks("anna", "new")

	anna, bob := w.state.memory.created.UsedBy("anna"), w.state.memory.created.UsedBy("bob")
	if anna != 16 || bob != 1 {
		t.Errorf("got %d names of anna and %d of bob, want 16 and 1", anna, bob)
	}
}

func TestANewRateForgetsANameWhoseRateHasRefilled(t *testing.T) {
	w := newWorkloadWithRoomFor(t, 6)
	w.useLocks("anna", "lock")
	w.consumeAt("spent", "anna", 5)
	w.consumeAt("older", "anna", 0, withLimit, naming(quickRate))
	w.consumeAt("younger", "anna", 0, withLimit, naming(quickRate))
	w.run(idleKept - 1)
	w.expectKind("a new name beside active ones", w.consumeAt("new", "anna", 5), ErrTooMany)
	w.run(1)

	w.expectKind("a new name", w.consumeAt("new", "anna", 5), nil)
	w.expectNames("lock", "new", "spent", "younger")

	w.expectKind("the first rate of a lock", w.consumeAt("lock", "anna", 5), nil)
	w.expectNames("lock", "new", "spent")

	w.expectKind("a further name", w.consumeAt("further", "anna", 5), ErrTooMany)
}

func TestIdleNamesThatFillTheMemoryAreForgotten(t *testing.T) {
	const limit = 100_000
	w := newWorkload(t)
	w.state.LimitMemory(limit)
	w.useLocks("bob", "of bob")

	for i := range 3 * limit / semaphoreBytes {
		w.useLocks("anna", fmt.Sprint("n", i))
	}

	w.mustFind("of bob")
	w.expectKind("a rate beside the locks", w.consumeAt("sms", "anna", 5), nil)
	if used := w.state.memory.bytes.Used(); used > limit+semaphoreBytes {
		t.Errorf("got %d bytes in use, want at most one semaphore more than %d", used, limit)
	}
}

// BenchmarkNewNames makes a name for each call, ten a second, so that the names expire as quickly as they come. With
// little room, each new name forgets another instead.
func BenchmarkNewNames(b *testing.B) {
	for name, c := range map[string]struct {
		room int
		a    Acquire
	}{
		"locks":                {100_000, Acquire{Limit: 1}},
		"rates":                {100_000, Acquire{Rate: &quickRate}},
		"locks that lack room": {10_000, Acquire{Limit: 1}},
	} {
		b.Run(name, func(b *testing.B) {
			s, now, a := New(c.room), time.Duration(0), c.a
			a.Consume = true
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				now += 100 * time.Millisecond
				a.ID = strconv.Itoa(i)
				a.Wants = []Want{{Semaphore: a.ID, Permits: 1}}
				s.Acquire(now, a)
				if _, events := s.Take(); events[0].Granted == nil {
					b.Fatalf("the consume got %+v, want a grant", events[0])
				}
			}
		})
	}
}
