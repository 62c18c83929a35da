package policies

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/tetratelabs/wazero/api"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// running is the runner of a policy, held for a test.
func running(t *testing.T, module []byte) *runner {
	t.Helper()
	h, _ := newHost(t, Config{Slots: 2})
	put(t, h, "p", module)
	r := h.running("p", "")
	t.Cleanup(r.release)
	return r
}

func take(t *testing.T, r *runner, config string) *instance {
	t.Helper()
	i, _, err := r.take(config, false)
	if err != nil {
		t.Fatal(err)
	}
	return i
}

func TestAnInstanceIsUsedAgainForItsConfigurationOnly(t *testing.T) {
	t.Parallel()
	r := running(t, answers(1))
	first := take(t, r, "a")
	r.giveBack(first, true)
	other, again := take(t, r, "b"), take(t, r, "a")
	if other == first || again != first {
		t.Errorf("got the instance %p for a, %p for b, %p for a again; want the same for a, and another for b",
			first, other, again)
	}
}

func TestSpentInstancesAreNotUsedAgain(t *testing.T) {
	t.Parallel()
	r := running(t, answers(1))
	for name, spend := range map[string]func(i *instance){
		"uses": func(i *instance) { i.uses = instanceUsesMax },
		"age":  func(i *instance) { i.born = i.born.Add(-instanceAgeMax) },
		"memory": func(i *instance) {
			i.module.Memory().Grow(memoryMax / 2 >> 16)
			i.module.Memory().Grow(memoryMax / 2 >> 16)
		},
		"closed": func(i *instance) { i.close() },
	} {
		i := take(t, r, "")
		spend(i)
		r.giveBack(i, true)
		if next := take(t, r, ""); next == i {
			t.Errorf("%s: used again", name)
		}
	}
	i := take(t, r, "")
	r.giveBack(i, true)
	i.close()
	if next := take(t, r, ""); next == i {
		t.Error("closed while idle: used again")
	}
}

// leaking takes 3 MiB more in each call, and answers 1. If it gets no memory, it runs some code instead.
func leaking(memory, withoutMemory []byte) []byte {
	return policyOf(func(m *Builder) [][]byte {
		m.Memories = [][]byte{memory}
		return [][]byte{
			when(askTrap, Const32(3<<20>>16), Grow, Extend, Const64(1), Add64, IfZero64, withoutMemory, End), Const64(1),
		}
	})
}

func TestNoRequestFailsBecauseEarlierOnesLeaked(t *testing.T) {
	t.Parallel()
	unlimited := []byte{0, 1}
	limited := Cat([]byte{1, 1}, Uint(12<<20>>16))
	deny := Cat(Const64(-1), Return)
	for name, module := range map[string][]byte{
		"it crashes without memory":     leaking(unlimited, Unreachable),
		"it denies without memory":      leaking(unlimited, deny),
		"it declares a smaller maximum": leaking(limited, deny),
	} {
		t.Run(name, func(t *testing.T) {
			r := running(t, module)
			for call := range 20 {
				a := r.evaluate(&engine.Binding{Timeout: patient}, &request{requested: askTrap})

				if a.Weight != 1 {
					t.Fatalf("call %d: got %v, want the weight 1", call, a)
				}
			}
		})
	}
}

func TestIdleInstancesAreBoundedByNumberAndMemory(t *testing.T) {
	t.Parallel()
	large := running(t, policyOf(func(m *Builder) [][]byte {
		m.Memories = [][]byte{Cat([]byte{0}, Uint(instanceBytesMax>>16))}
		return [][]byte{Const64(1)}
	}))
	small := running(t, answers(1))
	for n := range idleMax + 5 {
		if err := small.prepare(fmt.Sprint(n)); err != nil {
			t.Fatal(err)
		}
		if err := large.prepare(""); err != nil {
			t.Fatal(err)
		}
	}
	if len(large.idle) != idleBytesMax/instanceBytesMax || len(small.idle) != idleMax {
		t.Errorf("got %d idle instances of 8 MiB and %d small ones, want %d and %d",
			len(large.idle), len(small.idle), idleBytesMax/instanceBytesMax, idleMax)
	}
	for _, i := range small.idle[:idleMax-1] {
		i.born = i.born.Add(-instanceAgeMax)
	}
	if small.giveBack(take(t, small, fmt.Sprint(idleMax+4)), true); len(small.idle) != 1 {
		t.Errorf("got %d idle instances after ten minutes, want 1", len(small.idle))
	}
}

// closedLate is a module that seems open to whoever looks.
type closedLate struct{ api.Module }

func (closedLate) IsClosed() bool { return false }

func TestAnInstanceThatIsClosedAfterItsLastAnswerCostsNoRequest(t *testing.T) {
	t.Parallel()
	r := running(t, moody())
	i := take(t, r, "")
	r.giveBack(i, true)
	i.module = closedLate{i.module} // what the deadline of an earlier call does, just after the pool has looked
	if err := i.module.CloseWithExitCode(t.Context(), 0xefffffff); err != nil {
		t.Fatal(err)
	}
	if a := r.answer(&engine.Binding{Timeout: patient}, &request{requested: 1}, false); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
}

// Code may answer at the very moment at which its deadline passes. Then the answer counts, but the next call must not get the instance.
func TestAnInstanceWhoseDeadlineHasPassedIsNotUsedAgain(t *testing.T) {
	t.Parallel()
	r := running(t, answers(3))
	i := take(t, r, "")
	fired, finish := make(chan struct{}), make(chan struct{})
	i.call.deadline = &deadline{done: make(chan struct{}), timer: time.AfterFunc(0, func() { close(fired); <-finish })}
	testenv.Receive(t, "the timer fires", fired) // the timer is not done yet
	if i.call.stop() || i.call.Err() == nil || !i.spent(time.Now()) {
		t.Errorf("after the deadline: got the error %v; want an error, a failed stop and a spent instance",
			i.call.Err())
	}
	close(finish)
	if r.giveBack(i, true); len(r.idle) > 0 && r.idle[len(r.idle)-1] == i {
		t.Error("the instance is kept")
	}
	for n := range 200 {
		a := r.answer(&engine.Binding{Timeout: time.Nanosecond}, &request{requested: 1}, false)
		if kind(a) != FaultTimeout && kind(a) != FaultBreakerOpen && a.Weight != 3 {
			t.Fatalf("round %d: got %v, want a timeout, an open breaker or the weight 3", n, a)
		}
		r.suspects = suspects{}
		if a := r.answer(&engine.Binding{Timeout: patient}, &request{requested: 1}, false); a.Weight != 3 {
			t.Fatalf("round %d, after the short timeout: got %v, want the weight 3", n, a)
		}
	}
}

func TestGoodCallsSucceedBetweenTraps(t *testing.T) {
	t.Parallel()
	r := running(t, moody())
	b := &engine.Binding{Timeout: patient}
	for n := range 1000 {
		if a := r.evaluate(b, &request{requested: askTrap}); kind(a) != FaultTrap {
			t.Fatalf("round %d: got %v, want a trap", n, a)
		}
		if a := r.evaluate(b, &request{requested: 1}); a.Weight != 3 {
			t.Fatalf("round %d, after the trap: got %v, want the weight 3", n, a)
		}
	}
}

func TestAnOverloadedPolicySaysSoInTime(t *testing.T) {
	t.Parallel()
	r := running(t, moody())
	r.slotWait = time.Millisecond
	for range cap(r.slots) {
		r.slots <- struct{}{}
	}
	for range 2 * breakerTimeouts {
		if a := r.answer(&engine.Binding{}, &request{requested: 1}, false); kind(a) != FaultOverloaded {
			t.Errorf("got %v, want the fault %s", a, FaultOverloaded)
		}
	}
	for range cap(r.slots) {
		<-r.slots
	}
	if a := r.answer(&engine.Binding{Timeout: patient}, &request{requested: 1}, false); a.Weight != 3 {
		t.Errorf("overload counts for the breaker: got %v, want the weight 3", a)
	}
}

func TestAPolicyThatCountsIsStableInFreshInstances(t *testing.T) {
	t.Parallel()
	for isolation, want := range map[string]int{IsolationPooled: 10, IsolationFresh: 0} {
		// A fresh call prepares an instance in the background. On the same host, that could join the pool at any time.
		h, _ := newHost(t, Config{})
		if p := put(t, h, "p", counting()); fmt.Sprint(p.Versions[0].Warnings) != "["+WarningNondeterministic+"]" {
			t.Errorf("got the warnings %v, want only %s", p.Versions[0].Warnings, WarningNondeterministic)
		}
		denied := 0
		for range 30 {
			if a := ask(h, engine.Binding{Name: "p", Isolation: isolation}, 1); a.Decision == Denied {
				denied++
			}
		}
		if denied != want {
			t.Errorf("%s: %d of 30 denied, want %d", isolation, denied, want)
		}
	}
}

func TestFreshInstancesArePreparedAhead(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	put(t, h, "p", counting())
	r := h.running("p", "")
	defer r.release()
	for range 10 {
		ask(h, engine.Binding{Name: "p", Isolation: IsolationFresh}, 1)
		testenv.AwaitEqual(t, "the next instance is idle", 1, func() int {
			r.mu.Lock()
			defer r.mu.Unlock()
			return len(r.idle)
		})
	}
}

func TestManyGoroutinesShareFourSlots(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Slots: 4})
	put(t, h, "p", policyOf(func(m *Builder) [][]byte { // answers with the first byte of n
		get := imported(m, hostModule, "attr_get")
		m.Data(0, "n")
		return [][]byte{Const32(0), Const32(1), Const32(64), Const32(8), Call(get), Drop, Const32(64), Load8, Extend}
	}))
	var all sync.WaitGroup
	for n := range 64 {
		all.Go(func() {
			for i := range 50 {
				letter := string(rune('a' + (n+i)%26))
				b := &engine.Binding{Name: "p", Isolation: []string{IsolationPooled, IsolationFresh}[i%2], Timeout: patient}
				a, _ := h.askPolicy(b, &request{requested: 1, limit: 1, attributes: map[string]string{"n": letter}}, false)
				if kind(a) != FaultOverloaded && a.Weight != int64(letter[0]) {
					t.Errorf("asked with %s: got %v, want the weight %d", letter, a, letter[0])
				}
			}
		})
	}
	all.Wait()
	r := h.running("p", "")
	defer r.release()
	if len(r.busy) > 0 || len(r.slots) > 0 {
		t.Errorf("%v instances are busy and %d slots taken, want none", r.busy, len(r.slots))
	}
}

func TestTheBreakerOpensDoublesAndCloses(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	for n := range breakerTimeouts - 1 {
		b.ended(at.Add(time.Duration(n)*time.Second), true, false)
	}
	if allowed, probe := b.allow(at); !allowed || probe {
		t.Fatal("four faults opened it")
	}
	at = at.Add(5 * time.Second)
	b.ended(at, true, false)
	for _, open := range []time.Duration{1, 2, 4, 8, 16, 32, 60, 60} {
		if allowed, _ := b.allow(at.Add(open*time.Second - 1)); allowed {
			t.Fatalf("a call before %d s", open)
		}
		at = at.Add(open * time.Second)
		b.ended(at, false, false) // a late answer of a call from before changes nothing
		if allowed, probe := b.allow(at); !allowed || !probe {
			t.Fatalf("no call after %d s", open)
		}
		if allowed, _ := b.allow(at); allowed {
			t.Fatal("a second call beside the probe")
		}
		b.ended(at, true, true)
	}
	at = at.Add(time.Minute)
	b.allow(at)
	b.ended(at, false, true)
	b.ended(at, true, false)
	if allowed, probe := b.allow(at); !allowed || probe {
		t.Fatal("an answer did not close it, or earlier faults still count")
	}
}

func TestTimeoutsFarApartDoNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	for range 50 {
		b.ended(at, true, false)
		at = at.Add(2600 * time.Millisecond) // four in 10 s
	}
	if allowed, _ := b.allow(at); !allowed {
		t.Error("the breaker is open after four timeouts in 10 s, want it closed")
	}
}

func TestTimeoutsSoonAfterACrashDoNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	opensAt := func(at time.Time) bool {
		for range breakerTimeouts {
			b.ended(at, true, false)
		}
		return b.refuses(at)
	}
	if !opensAt(at) {
		t.Fatal("timeouts alone do not open it")
	}
	if b.crashed(at); opensAt(at) || opensAt(at.Add(breakerWindow)) {
		t.Error("it is open after a crash")
	}
	if !opensAt(at.Add(breakerWindow + 1)) {
		t.Error("timeouts do not count again later")
	}
}

func TestCrashesOfWhichSomeRunOutOfTimeDoNotFailSoundRequests(t *testing.T) {
	t.Parallel()
	r := running(t, moody())
	for range 2 * breakerTimeouts {
		crash := r.answer(&engine.Binding{Timeout: patient}, &request{requested: askTrap}, false)
		slow := r.answer(&engine.Binding{Timeout: time.Millisecond}, &request{requested: askLoop}, false)
		sound := r.answer(&engine.Binding{Timeout: patient}, &request{requested: 1}, false)
		if kind(crash) != FaultTrap || kind(slow) != FaultTimeout || sound.Weight != 3 {
			t.Fatalf("got %q, %q and %q; want a trap, a timeout and the weight 3", crash, slow, sound)
		}
	}
}
