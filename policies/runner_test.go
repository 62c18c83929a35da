package policies

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/sys"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A runner calls one version of a policy. It has a pool of instances, slots that bound its concurrent calls, and
// circuit breakers. faultInjectingPolicy answers with the weight 3, but crashes if triggerTrap permits are requested,
// and loops on triggerLoop.

// newTestRunner uploads a module and returns its runner, which has two slots and is held until the test ends.
func newTestRunner(t *testing.T, module []byte) *runner {
	t.Helper()
	h, _ := newHost(t, Config{Slots: 2})
	mustPut(t, h, "p", module)
	r := h.acquireLoadedRunner("p", "")
	t.Cleanup(r.release)
	return r
}

// mustTakeInstance returns an idle or a new instance for a configuration.
func mustTakeInstance(t *testing.T, r *runner, config string) *instance {
	t.Helper()
	i, _, err := r.takeInstance(config, false, &request{})
	if err != nil {
		t.Fatal(err)
	}
	return i
}

// askRunner returns a runner's answer to a request for n permits.
func askRunner(r *runner, n int64, timeout time.Duration) Answer {
	return r.answer(&engine.Binding{Timeout: timeout}, &request{requested: n}, false)
}

func TestAnInstanceIsUsedAgainForItsConfigurationOnly(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, constantPolicy(1))
	first := mustTakeInstance(t, r, "a")
	r.returnInstance(first, true)
	other, again := mustTakeInstance(t, r, "b"), mustTakeInstance(t, r, "a")
	if other == first || again != first {
		t.Errorf("got the instance %p for a, %p for b, %p for a again; want the same for a, and another for b",
			first, other, again)
	}
}

func TestSpentInstancesAreNotUsedAgain(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, constantPolicy(1))
	for name, spend := range map[string]func(i *instance){
		"uses": func(i *instance) { i.uses = instanceUsesMax },
		"age":  func(i *instance) { i.createdAt = i.createdAt.Add(-instanceAgeMax) },
		"memory": func(i *instance) {
			i.module.Memory().Grow(memoryMax / 2 / wasmPageBytes)
			i.module.Memory().Grow(memoryMax / 2 / wasmPageBytes)
		},
		"closed": func(i *instance) { i.close() },
	} {
		i := mustTakeInstance(t, r, "")
		spend(i)
		r.returnInstance(i, true)
		if next := mustTakeInstance(t, r, ""); next == i {
			t.Errorf("%s: used again", name)
		}
	}
	i := mustTakeInstance(t, r, "")
	r.returnInstance(i, true)
	i.close()
	if next := mustTakeInstance(t, r, ""); next == i {
		t.Error("closed while idle: used again")
	}
}

// leakingPolicy takes 3 MiB more in each call with triggerTrap, and answers 1. If it gets no memory, it runs the code
// withoutMemory. memory is the encoded declaration of its memory.
func leakingPolicy(memory, withoutMemory []byte) []byte {
	return policyOf(func(m *Builder) [][]byte {
		m.Memories = [][]byte{memory}
		return [][]byte{
			ifRequested(triggerTrap,
				Const32((3<<20)/wasmPageBytes), Grow, Extend,
				Const64(1), Add64, IfZero64, withoutMemory, End, // Grow returns -1 if it fails.
			),
			Const64(1),
		}
	})
}

func TestNoRequestFailsBecauseEarlierOnesLeaked(t *testing.T) {
	t.Parallel()
	limited := Cat([]byte{1, 1}, Uint((12<<20)/wasmPageBytes)) // It has one page, and a maximum of 12 MiB.
	deny := Cat(Const64(-1), Return)
	for name, module := range map[string][]byte{
		"it crashes without memory":     leakingPolicy(onePageMemory, Unreachable),
		"it denies without memory":      leakingPolicy(onePageMemory, deny),
		"it declares a smaller maximum": leakingPolicy(limited, deny),
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestRunner(t, module)
			for call := range 20 {
				a := r.evaluate(&engine.Binding{Timeout: generousTimeout}, &request{requested: triggerTrap})

				if a.Weight != 1 {
					t.Fatalf("call %d: got %v, want the weight 1", call, a)
				}
			}
		})
	}
}

func TestIdleInstancesAreBoundedByNumberAndMemory(t *testing.T) {
	t.Parallel()
	large := newTestRunner(t, policyOf(func(m *Builder) [][]byte {
		m.Memories = [][]byte{Cat([]byte{0}, Uint(instanceBytesMax/wasmPageBytes))}
		return [][]byte{Const64(1)}
	}))
	small := newTestRunner(t, constantPolicy(1))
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

	// Returning the newest instance closes all others, which are too old by now.
	for _, i := range small.idle[:idleMax-1] {
		i.createdAt = i.createdAt.Add(-instanceAgeMax)
	}
	small.returnInstance(mustTakeInstance(t, small, fmt.Sprint(idleMax+4)), true)
	if len(small.idle) != 1 {
		t.Errorf("got %d idle instances after ten minutes, want 1", len(small.idle))
	}
}

// closedLate is a module that reports that it is open, even after it was closed.
type closedLate struct{ api.Module }

func (closedLate) IsClosed() bool { return false }

func TestAnInstanceThatIsClosedAfterItsLastAnswerCostsNoRequest(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, faultInjectingPolicy())
	i := mustTakeInstance(t, r, "")
	r.returnInstance(i, true)
	// The deadline of an earlier call closes the instance just after the pool has checked that it is open.
	i.module = closedLate{i.module}
	if err := i.module.CloseWithExitCode(t.Context(), sys.ExitCodeDeadlineExceeded); err != nil {
		t.Fatal(err)
	}
	if a := askRunner(r, 1, generousTimeout); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
}

// Code may answer at the very moment at which its deadline passes. Then the answer counts, but the next call must not
// get the instance.
func TestAnInstanceWhoseDeadlineHasPassedIsNotUsedAgain(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, constantPolicy(3))
	i := mustTakeInstance(t, r, "")
	fired, finish := make(chan struct{}), make(chan struct{})
	// The deadline's timer has fired, but its function has not yet marked the deadline as expired.
	timer := time.AfterFunc(0, func() {
		close(fired)
		<-finish
	})
	i.call.deadline = &deadline{done: make(chan struct{}), timer: timer}
	testenv.Receive(t, "the timer fires", fired)

	inTime := i.call.stop()

	if inTime {
		t.Error("stop reports that the call ended in time")
	}
	if i.call.Err() == nil {
		t.Error("the call's context has no error")
	}
	if !i.mustRetire(time.Now()) {
		t.Error("the instance may be used again")
	}
	close(finish)
	r.returnInstance(i, true)
	if len(r.idle) > 0 && r.idle[len(r.idle)-1] == i {
		t.Error("the instance is kept")
	}

	// With a timeout of 1 ns, real calls race with their deadline.
	for n := range 200 {
		a := askRunner(r, 1, time.Nanosecond)
		if faultKind(a) != FaultTimeout && faultKind(a) != FaultBreakerOpen && a.Weight != 3 {
			t.Fatalf("round %d: got %v, want a timeout, an open breaker or the weight 3", n, a)
		}
		r.suspects = suspects{} // This resets the breaker.
		if a := askRunner(r, 1, generousTimeout); a.Weight != 3 {
			t.Fatalf("round %d, after the short timeout: got %v, want the weight 3", n, a)
		}
	}
}

func TestGoodCallsSucceedBetweenTraps(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, faultInjectingPolicy())
	b := &engine.Binding{Timeout: generousTimeout}
	for n := range 1000 {
		if a := r.evaluate(b, &request{requested: triggerTrap}); faultKind(a) != FaultTrap {
			t.Fatalf("round %d: got %v, want a trap", n, a)
		}
		if a := r.evaluate(b, &request{requested: 1}); a.Weight != 3 {
			t.Fatalf("round %d, after the trap: got %v, want the weight 3", n, a)
		}
	}
}

func TestAnOverloadedPolicySaysSoInTime(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, faultInjectingPolicy())
	r.slotTimeout = time.Millisecond
	for range cap(r.slots) {
		r.slots <- struct{}{}
	}
	for range 2 * breakerTimeouts {
		if a := askRunner(r, 1, defaultCallTimeout); faultKind(a) != FaultOverloaded {
			t.Errorf("got %v, want the fault %s", a, FaultOverloaded)
		}
	}
	for range cap(r.slots) {
		<-r.slots
	}
	if a := askRunner(r, 1, generousTimeout); a.Weight != 3 {
		t.Errorf("overload counts for the breaker: got %v, want the weight 3", a)
	}
}

// countingPolicy denies each third request that one instance gets.
func TestAPolicyThatCountsIsStableInFreshInstances(t *testing.T) {
	t.Parallel()
	for isolation, want := range map[string]int{IsolationPooled: 10, IsolationFresh: 0} {
		// A fresh call prepares an instance in the background. On the same host, that could join the pool at any time.
		h, _ := newHost(t, Config{})
		p := mustPut(t, h, "p", countingPolicy())
		if !slices.Equal(p.Versions[0].Warnings, []string{WarningNondeterministic}) {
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
	mustPut(t, h, "p", countingPolicy())
	r := h.acquireLoadedRunner("p", "")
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
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte { // It returns the first byte of the attribute n.
		get := addImport(m, hostModule, "attr_get")
		m.Data(0, "n")
		return [][]byte{Const32(0), Const32(1), Const32(64), Const32(8), Call(get), Drop, Const32(64), Load8, Extend}
	}))
	var all sync.WaitGroup
	for n := range 64 {
		all.Go(func() {
			for i := range 50 {
				letter := string(rune('a' + (n+i)%26))
				isolation := []string{IsolationPooled, IsolationFresh}[i%2]
				b := &engine.Binding{Name: "p", Isolation: isolation, Timeout: generousTimeout}
				req := &request{requested: 1, limit: 1, attributes: map[string]string{"n": letter}}
				a, _ := h.askPolicy(b, req, false)
				if faultKind(a) != FaultOverloaded && a.Weight != int64(letter[0]) {
					t.Errorf("asked with %s: got %v, want the weight %d", letter, a, letter[0])
				}
			}
		})
	}
	all.Wait()
	r := h.acquireLoadedRunner("p", "")
	defer r.release()
	if len(r.busy) > 0 || len(r.slots) > 0 {
		t.Errorf("%v instances are busy and %d slots taken, want none", r.busy, len(r.slots))
	}
}

// These constants name the arguments of breaker.recordResult.
const (
	timedOut, answered      = true, false
	probeCall, ordinaryCall = true, false
)

func TestTheBreakerOpensDoublesAndCloses(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	for n := range breakerTimeouts - 1 {
		b.recordResult(at.Add(time.Duration(n)*time.Second), timedOut, ordinaryCall)
	}
	if allowed, probe := b.allow(at); !allowed || probe {
		t.Fatalf("after four timeouts: got allowed %v, probe %v; want an ordinary call", allowed, probe)
	}

	// The fifth timeout opens the breaker, and each probe that times out doubles the time.
	at = at.Add(5 * time.Second)
	b.recordResult(at, timedOut, ordinaryCall)
	for _, seconds := range []int{1, 2, 4, 8, 16, 32, 60, 60} {
		openFor := time.Duration(seconds) * time.Second
		if allowed, _ := b.allow(at.Add(openFor - time.Nanosecond)); allowed {
			t.Fatalf("a call is allowed before %v have passed", openFor)
		}
		at = at.Add(openFor)
		b.recordResult(at, answered, ordinaryCall) // A late answer of an earlier call changes nothing.
		if allowed, probe := b.allow(at); !allowed || !probe {
			t.Fatalf("after %v: got allowed %v, probe %v; want a probe", openFor, allowed, probe)
		}
		if allowed, _ := b.allow(at); allowed {
			t.Fatal("a second call is allowed beside the probe")
		}
		b.recordResult(at, timedOut, probeCall)
	}

	// A probe that is answered closes the breaker, and the earlier timeouts no longer count.
	at = at.Add(time.Minute)
	b.allow(at)
	b.recordResult(at, answered, probeCall)
	b.recordResult(at, timedOut, ordinaryCall)
	if allowed, probe := b.allow(at); !allowed || probe {
		t.Fatalf("after one more timeout: got allowed %v, probe %v; want an ordinary call", allowed, probe)
	}
}

func TestTimeoutsFarApartDoNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	for range 50 {
		b.recordResult(at, timedOut, ordinaryCall)
		if b.refuses(at) {
			t.Fatal("the breaker is open after four timeouts in 10 s, want it closed")
		}
		at = at.Add(2600 * time.Millisecond) // That makes four timeouts in 10 s.
	}
}

func TestTimeoutsSoonAfterACrashDoNotOpenTheBreaker(t *testing.T) {
	t.Parallel()
	var b breaker
	at := time.Unix(1000, 0)
	opensAt := func(at time.Time) bool {
		for range breakerTimeouts {
			b.recordResult(at, timedOut, ordinaryCall)
		}
		return b.refuses(at)
	}
	if !opensAt(at) {
		t.Fatal("timeouts alone do not open it")
	}
	b.recordCrash(at)

	if opensAt(at) {
		t.Error("timeouts open it right after a crash")
	}
	if opensAt(at.Add(breakerWindow)) {
		t.Error("timeouts open it at the end of the window after a crash")
	}
	if !opensAt(at.Add(breakerWindow + 1)) {
		t.Error("timeouts do not count again later")
	}
}

func TestCrashesOfWhichSomeRunOutOfTimeDoNotFailSoundRequests(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, faultInjectingPolicy())
	for range 2 * breakerTimeouts {
		crash := askRunner(r, triggerTrap, generousTimeout)
		slow := askRunner(r, triggerLoop, time.Millisecond)
		sound := askRunner(r, 1, generousTimeout)
		if faultKind(crash) != FaultTrap || faultKind(slow) != FaultTimeout || sound.Weight != 3 {
			t.Fatalf("got %q, %q and %q; want a trap, a timeout and the weight 3", crash, slow, sound)
		}
	}
}
