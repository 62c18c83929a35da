package policies

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/sys"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A request waits for modules and slots during its first 4 s, and its calls end after 4.5 s. These tests run on
// virtual time, with the delayed calls of busy_server_test.go.

// A request names four semaphores, and each policy would make it wait for 2 or 3 s.
func TestTheSemaphoresOfARequestShareItsTimeForWaiting(t *testing.T) {
	occupy := func(slots chan struct{}) {
		for range cap(slots) {
			slots <- struct{}{}
		}
	}
	for name, block := range map[string]func(h *Host, r *runner){
		"all slots are taken": func(_ *Host, r *runner) { occupy(r.slots) },
		"the slots of a suspect are taken": func(_ *Host, r *runner) {
			occupy(r.suspects.recordFault(caller{semaphore: "db"}, 1).slots)
		},
		"the policies are not read yet": func(h *Host, _ *runner) { h.beginReload(h.store) },
		"another request reads them": func(h *Host, _ *runner) {
			h.beginReload(h.store)
			occupy(h.catchUpSlot)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, r := newDelayedRunner(t)
				block(h, r)
				s := semaphoreWith("p", "")
				s.Definition.Policy.OnFault = OnFaultAllow
				acquire := engine.Acquire{Wants: slices.Repeat([]engine.Want{{Semaphore: "db", Permits: 1}}, 4)}
				began := time.Now()

				_, err := h.Weigh(acquire, []engine.Semaphore{s, s, s, s})

				if took := time.Since(began); err != nil || took != 4*time.Second {
					t.Errorf("got the error %v after %v, want none after 4s", err, took)
				}
			})
		})
	}
}

func TestOneWaitForASlotDoesNotUseUpTheTimeOfARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		req := &request{clientWaits: true, now: time.Now()}

		if got := req.limitWait(defaultSlotTimeout); got != 2*time.Second {
			t.Errorf("got a wait of %v, want 2s", got)
		}
	})
}

// Each call has a timeout of 200 ms, and a second try if it times out.
func TestACallEndsWithTheTimeOfItsRequest(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		age, work time.Duration
		wantFault string
		wantTook  time.Duration
	}{
		"a loop that ends in time is the module's fault": {4099 * ms, time.Hour, FaultTimeout, 400 * ms},
		"a loop that reaches 4.5 s is not":               {4100 * ms, time.Hour, FaultOverloaded, 400 * ms},
		"the second try is cut short":                    {4200 * ms, time.Hour, FaultOverloaded, 300 * ms},
		"each late try gets 20 ms":                       {time.Minute, time.Hour, FaultOverloaded, 40 * ms},
		"a fast policy still answers":                    {time.Minute, 19 * ms, "", 19 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, r := newDelayedRunner(t, delayedCall{work: c.work}, delayedCall{work: c.work})
				began := time.Now()
				req := &request{requested: 1, clientWaits: true, now: began.Add(-c.age)}

				a := r.answer(&engine.Binding{Timeout: 200 * ms}, req, false /* shadow */)

				if took := time.Since(began); faultKind(a) != c.wantFault || took != c.wantTook {
					t.Errorf("got %v after %v, want the fault %q after %v", a, took, c.wantFault, c.wantTook)
				}
			})
		})
	}
}

// No client waits for a shadow, so it gets its whole timeout even after the enforced policy has used up the time.
func TestAShadowOutlastsTheTimeOfItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newDelayedRunner(t, delayedCall{work: 100 * time.Millisecond})
		s := semaphoreWith("", "p")
		acquire := &engine.Acquire{Wants: []engine.Want{{Semaphore: s.Name, Permits: 1}}}
		req := h.newRequest(acquire, &s, 1, time.Hour, time.Now().Add(-time.Minute))

		h.askShadowOf(acquire, &s, &s.Definition.Policy, req, Answer{})
		awaitShadows(t, h)

		if got := decisions(t, h, "p", LogFilter{}); len(got) != 1 || got[0].Answer.Weight != 3 {
			t.Errorf("got the decisions %+v, want one with the weight 3", got)
		}
	})
}

// trappingCall stands in for a module's evaluate that crashes.
type trappingCall struct{ api.Function }

func (trappingCall) CallWithStack(context.Context, []uint64) error { return errors.New("unreachable") }

// Only the first instance crashes, so a second try would get an answer.
func TestACrashIsFinalHoweverLateOrSlowTheCall(t *testing.T) {
	for _, awaitsCompiler := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			_, r := newDelayedRunner(t, delayedCall{})
			r.idle[len(r.idle)-1].evaluate = trappingCall{}
			r.program.awaitsCompiler.Store(awaitsCompiler)
			overdue := &request{clientWaits: true, now: time.Now().Add(-time.Minute)}

			if a := r.answer(&engine.Binding{}, overdue, false /* shadow */); faultKind(a) != FaultTrap {
				t.Errorf("awaitsCompiler=%t: got %v, want a trap", awaitsCompiler, a)
			}
		})
	}
}

// closedCall stands in for the evaluate of an instance that an earlier call's deadline has just closed.
type closedCall struct{ api.Function }

func (closedCall) CallWithStack(context.Context, []uint64) error {
	return sys.NewExitError(sys.ExitCodeDeadlineExceeded)
}

// Each try uses up an instance, of which there are enough.
func TestHowOftenAFailingCallIsTried(t *testing.T) {
	enforced := func(r *runner, b *engine.Binding, req *request) Answer { return r.answer(b, req, false /* shadow */) }
	loop := delayedCall{work: time.Hour}
	for name, c := range map[string]struct {
		ask     func(*runner, *engine.Binding, *request) Answer
		call    api.Function
		timeout time.Duration
		want    int
	}{
		"a loop":                    {enforced, loop, TimeoutMax - time.Millisecond, 2},
		"a loop that uses all time": {enforced, loop, TimeoutMax, 1},
		"closed instances":          {enforced, closedCall{}, TimeoutMax, 2},
		"a loop without a client":   {(*runner).evaluatePatiently, loop, TimeoutMin, 3},
		"a crash without a client":  {(*runner).evaluatePatiently, trappingCall{}, TimeoutMin, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, r := newDelayedRunner(t, make([]delayedCall, 8)...)
				for _, i := range r.idle {
					i.evaluate = c.call
				}
				instances := len(r.idle)

				c.ask(r, &engine.Binding{Timeout: c.timeout}, &request{requested: 1})

				if got := instances - len(r.idle); got != c.want {
					t.Errorf("got %d tries, want %d", got, c.want)
				}
			})
		})
	}
}

func TestALoopIsFinalOnANewLeaderThatNeverCompiles(t *testing.T) {
	t.Parallel()
	oldLeader, store := newHost(t, Config{Engine: Interpreter})
	mustPut(t, oldLeader, "p", faultInjectingPolicy())
	h := newFollowerHost(t, Config{Engine: Interpreter})
	testenv.NoError(t, h.Lead(t.Context(), store))

	if a := ask(h, engine.Binding{Name: "p"}, triggerLoop); faultKind(a) != FaultTimeout {
		t.Errorf("got %v, want the fault %s", a, FaultTimeout)
	}
}

func TestABindingIsRefusedForGoodUnlessCompilingCanHelp(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		configure      func(m *Builder) []byte
		awaitsCompiler bool
	}{
		"configure refuses":                     {func(*Builder) []byte { return Const32(1) }, true},
		"it recurses, and no compiler is ahead": {func(m *Builder) []byte { return Call(m.Next()) }, false},
	} {
		checker, err := NewModuleChecker(policyWithConfigure(1, c.configure))
		testenv.NoError(t, err)
		checker.program.awaitsCompiler.Store(c.awaitsCompiler)

		if err := checker.program.checkConfig(""); err == nil || errors.Is(err, ErrUnavailable) {
			t.Errorf("%s: got the error %v, want a final refusal", name, err)
		}
		checker.program.close()
	}
}

func TestAStartThatCannotRunInTheBackgroundKeepsNoSlot(t *testing.T) {
	t.Parallel()
	_, r := newDelayedRunner(t)
	r.background = func(func()) bool { return false }

	r.prepareNext("")

	if got := len(r.prepareSlots); got != 0 {
		t.Errorf("got %d taken slots, want 0", got)
	}
}

// leadingStore tells when the leader changes, and counts how often a host begins to read it.
type leadingStore struct {
	*memoryStore
	changed chan struct{}
	reads   atomic.Int32
}

func (s *leadingStore) Leader() (engine.Leader, <-chan struct{}) {
	s.reads.Add(1)
	time.Sleep(time.Millisecond) // Concurrent requests arrive meanwhile.
	return engine.Leader{}, s.changed
}

// Requests for an unknown policy find no runner, so each checks whether the policies are outdated.
func TestRequestsReadThePoliciesOnceForEachChangeOfTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFollowerHost(t, Config{Engine: Interpreter})
		store := &leadingStore{memoryStore: &memoryStore{}, changed: make(chan struct{})}
		testenv.NoError(t, h.Lead(t.Context(), store))
		changeLeader := func() {
			close(store.changed)
			store.changed = make(chan struct{})
		}
		expectReads := func(when string, want int32) {
			t.Helper()
			store.reads.Store(0)
			var requests sync.WaitGroup
			for range 5 {
				requests.Go(func() { ask(h, engine.Binding{Name: "unknown"}, 1) })
			}
			requests.Wait()
			if got := store.reads.Load(); got != want {
				t.Errorf("%s: got %d reads, want %d", when, got, want)
			}
		}

		expectReads("under the same leader", 0)
		changeLeader()
		expectReads("under a new leader", 1)
		changeLeader()
		testenv.NoError(t, h.Close())
		expectReads("after Close", 0)
	})
}

func TestTheStrictestBindingHasTheShortestTimeoutOfThoseThatArePinnedToNoVersion(t *testing.T) {
	t.Parallel()
	store := &memoryStore{}
	for name, b := range map[string]engine.Binding{
		"a": {Config: "long", Timeout: 400 * time.Millisecond},
		"b": {Config: "default"},
		"c": {Config: "pinned", Timeout: TimeoutMin, Version: "12345678"},
		"d": {Config: "medium", Timeout: 100 * time.Millisecond},
	} {
		b.Name = "p"
		store.bind(name, b, engine.Binding{})
	}

	got := strictestBinding(t.Context(), store, "p")

	if want := (engine.Binding{Config: "default", Timeout: 50 * time.Millisecond}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// The module loops if it has a configuration, so it passes the trial.
func TestADryRunAndAnInactiveVersionWarnOfASlowModuleToo(t *testing.T) {
	t.Parallel()
	module := policyOf(func(m *Builder) [][]byte {
		configLength := Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")), Extend)
		return [][]byte{configLength, IfZero64, Const64(1), Return, End, Forever, Const64(1)}
	})
	h, store := newHost(t, Config{Engine: Compiler})
	mustPut(t, h, "p", constantPolicy(1))
	store.bind("db", engine.Binding{Name: "p", Config: "x", Timeout: TimeoutMin}, engine.Binding{})

	report, err := h.CheckPut(t.Context(), "p", module)
	testenv.NoError(t, err)
	p, err := h.AddVersion(t.Context(), "p", module, Change{})
	testenv.NoError(t, err)

	added := slices.IndexFunc(p.Versions, func(v Version) bool { return v.SHA256 == report.SHA256 })
	warnings := map[string][]string{"CheckPut": report.Warnings, "AddVersion": p.Versions[added].Warnings}
	for method, got := range warnings {
		if len(got) != 1 || !strings.HasPrefix(got[0], WarningSlow) {
			t.Errorf("%s: got the warnings %q, want one that the module is slow", method, got)
		}
	}
}
