package policies

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/sys"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A correct policy gives no final error because its server is busy, was paused, or has just become the leader.

// delayedCall stands in for a module's evaluate on virtual time. The process is first paused, which no deadline can
// interrupt, and then the module works.
type delayedCall struct {
	api.Function
	pause, work time.Duration
}

func (d delayedCall) CallWithStack(ctx context.Context, stack []uint64) error {
	time.Sleep(d.pause)
	select {
	case <-time.After(d.work):
		return d.Function.CallWithStack(ctx, stack)
	case <-ctx.Done():
		return sys.NewExitError(sys.ExitCodeDeadlineExceeded)
	}
}

// newDelayedRunner returns the runner of a policy p that answers 3. Its next calls are delayed as given, in order.
func newDelayedRunner(t *testing.T, calls ...delayedCall) (*Host, *runner) {
	h, _ := newHost(t, Config{Engine: Interpreter, Slots: 4})
	mustPut(t, h, "p", constantPolicy(3))
	r := h.acquireLoadedRunner("p", "")
	t.Cleanup(r.release)
	for _, call := range slices.Backward(calls) {
		testenv.NoError(t, r.prepare(""))
		i := r.idle[len(r.idle)-1]
		call.Function = i.evaluate
		i.evaluate = call
	}
	return h, r
}

func TestACallOutlastsOnePauseAndAllItsTriesAreBounded(t *testing.T) {
	const ms = time.Millisecond
	loops := slices.Repeat([]delayedCall{{work: time.Hour}}, 3)
	paused := []delayedCall{{pause: 80 * ms, work: ms}}
	for name, c := range map[string]struct {
		calls                         []delayedCall
		timeout                       time.Duration
		awaitsCompiler, shadow, probe bool
		wantFault                     string
		wantTook                      time.Duration
	}{
		"a pause":             {calls: paused, wantTook: 80 * ms},
		"a pause in a probe":  {calls: paused, probe: true, wantTook: 80 * ms},
		"a long pause":        {calls: []delayedCall{{pause: 900 * ms, work: ms}}, wantTook: 900 * ms},
		"a loop":              {calls: loops, wantFault: FaultTimeout, wantTook: 100 * ms},
		"a loop with 400 ms":  {calls: loops, timeout: 400 * ms, wantFault: FaultTimeout, wantTook: 500 * ms},
		"a loop with 500 ms":  {calls: loops, timeout: 500 * ms, wantFault: FaultTimeout, wantTook: 500 * ms},
		"a loop in a shadow":  {calls: loops, shadow: true, wantFault: FaultTimeout, wantTook: 50 * ms},
		"an interpreted call": {calls: []delayedCall{{work: 132 * ms}}, awaitsCompiler: true, wantTook: 132 * ms},
		"an interpreted loop": {calls: loops, awaitsCompiler: true, wantFault: FaultNotLoaded, wantTook: 500 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, r := newDelayedRunner(t, c.calls...)
				r.program.awaitsCompiler.Store(c.awaitsCompiler)
				if c.probe {
					openBreaker(&r.suspects.recordFault(caller{}, 1).breaker, time.Now().Add(-breakerOpenMin))
				}
				began := time.Now()

				a := r.answer(&engine.Binding{Timeout: c.timeout}, &request{requested: 1}, c.shadow)

				if took := time.Since(began); faultKind(a) != c.wantFault || took != c.wantTook {
					t.Errorf("got %v after %v, want the fault %q after %v", a, took, c.wantFault, c.wantTook)
				}
			})
		})
	}
}

// slowModule delays each later call too. After a long call, an instance asks its module for a new function.
type slowModule struct {
	api.Module
	work time.Duration
}

func (m slowModule) ExportedFunction(name string) api.Function {
	return delayedCall{Function: m.Module.ExportedFunction(name), work: m.work}
}

// The interpreter needs 132 ms for a call, so a suspect's two slots answer 15 calls a second. Ann's breaker has just
// opened. If it closed under a heavier load, the compiler would get only half of a single core.
func TestABreakerStaysOpenWhileItsCallerWouldOverloadTheInterpreter(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		awaitsCompiler bool
		// intervals has the time between Ann's calls, for 10 s each.
		intervals []time.Duration
		wantOpen  bool
	}{
		"a load that fits":      {awaitsCompiler: true, intervals: []time.Duration{100 * ms}},
		"an overload":           {awaitsCompiler: true, intervals: []time.Duration{10 * ms}, wantOpen: true},
		"an overload that ends": {awaitsCompiler: true, intervals: []time.Duration{10 * ms, 900 * ms, 900 * ms, 900 * ms}},
		"compiled code":         {intervals: []time.Duration{10 * ms}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const work = 132 * ms
				_, r := newDelayedRunner(t, slices.Repeat([]delayedCall{{work: work}}, 4)...)
				for _, i := range r.idle {
					i.module = slowModule{i.module, work}
				}
				r.program.awaitsCompiler.Store(c.awaitsCompiler)
				ann := r.suspects.recordFault(caller{user: "ann", awaitsCompiler: c.awaitsCompiler}, 2)
				openBreaker(&ann.breaker, time.Now())
				call := func(user string) Answer {
					return r.answer(&engine.Binding{Timeout: 200 * ms}, &request{requested: 1, client: user}, false)
				}
				var calls sync.WaitGroup
				defer calls.Wait()

				for _, interval := range c.intervals {
					for range 10 * time.Second / interval {
						calls.Go(func() { call("ann") })
						time.Sleep(interval)
					}
				}

				if got := ann.refuses(time.Now()); got != c.wantOpen {
					t.Errorf("Ann's breaker is open: %t, want %t", got, c.wantOpen)
				}
				if a := call("bob"); a.Weight != 3 {
					t.Errorf("Bob got %v, want the weight 3", a)
				}
			})
		})
	}
}

// A request meets a list of eight steps, whose slots are all taken at first. A proxy treats 5 s as an outage.
func TestTheStepsOfARequestAreBoundedTogether(t *testing.T) {
	const ms = time.Millisecond
	loops := slices.Repeat([]delayedCall{{work: time.Hour}}, 2*StepsMax)
	slow := slices.Repeat([]delayedCall{{work: 450 * ms}}, 2*StepsMax)
	for name, c := range map[string]struct {
		calls             []delayedCall
		takenFor, timeout time.Duration
		onFault           string
		wantErr           error
		wantTook          time.Duration
	}{
		"no slot":    {takenFor: time.Hour, onFault: OnFaultAllow, wantTook: 4000 * ms},
		"late slots": {takenFor: 3900 * ms, onFault: OnFaultAllow, wantTook: 3900 * ms},
		// Three steps get both tries in full. The fourth gets 100 and 20 ms, and the fifth opens the breaker.
		"loops": {calls: loops, takenFor: 2900 * ms, timeout: 250 * ms, onFault: OnFaultAllow, wantTook: 4560 * ms},
		// The sixth step is stopped after 4.5 s, and its second try gets TimeoutMin.
		"slow": {calls: slow, takenFor: 1900 * ms, timeout: 500 * ms, wantErr: ErrUnavailable, wantTook: 4520 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, r := newDelayedRunner(t, c.calls...)
				for range cap(r.slots) {
					r.slots <- struct{}{}
				}
				defer time.AfterFunc(c.takenFor, func() { releaseSlot(r.slots) }).Stop()
				step := engine.Binding{Name: "p", OnFault: c.onFault, Timeout: c.timeout, Isolation: IsolationFresh}
				r.background = func(func()) bool { return false } // Each call gets one of the delayed instances.
				list, err := Chain(slices.Repeat([]engine.Binding{step}, StepsMax)...)
				testenv.NoError(t, err)
				s := semaphoreWith("", "")
				s.Definition.Policy = list
				began := time.Now()

				_, err = weigh(t, h, s, engine.Acquire{}, 1)

				if took := time.Since(began); !errors.Is(err, c.wantErr) || took != c.wantTook {
					t.Errorf("got the error %v after %v, want %v after %v", err, took, c.wantErr, c.wantTook)
				}
			})
		})
	}
}

// The module's configure loops, and the request has no time left.
func TestAStartEndsWithTheTimeOfItsRequest(t *testing.T) {
	t.Parallel()
	checker, err := NewModuleChecker(policyWithConfigure(1, func(*Builder) []byte { return Cat(Forever, Const32(0)) }))
	testenv.NoError(t, err)
	r := newSerialRunner("", checker.program)
	defer r.release()
	began := time.Now()

	a := r.answer(&engine.Binding{}, &request{clientWaits: true, now: began.Add(-time.Minute)}, false /* shadow */)

	if took := time.Since(began); faultKind(a) != FaultOverloaded || took >= startAndTrialTimeout {
		t.Errorf("got %v after %v, want overloaded before the timeout of a start", a, took)
	}
}

// A new leader interprets a policy that loops, and the breaker opens. Then the compilation ends, in one of three ways.
func TestFaultsAreTemporaryOnlyUntilTheCompilationEnds(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(h *Host) error{
		"it succeeds": func(*Host) error { return nil },
		"the code cannot be written": func(h *Host) error {
			return errors.Join(os.Remove(h.compiler.dir.path), os.WriteFile(h.compiler.dir.path, nil, 0o600))
		},
		"it fails": func(h *Host) error {
			h.cancel()
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			oldLeader, store := newHost(t, Config{Engine: Interpreter})
			mustPut(t, oldLeader, "p", faultInjectingPolicy())
			b := engine.Binding{Name: "p"}
			store.bind("db", b, engine.Binding{})
			h := newFollowerHost(t, Config{Engine: Compiler})
			h.compiler.childSlot <- struct{}{} // This occupies the compiler.
			testenv.NoError(t, h.Lead(t.Context(), store))
			expectFault := func(when string, permits int64, want string) {
				t.Helper()
				if a := ask(h, b, permits); faultKind(a) != want {
					t.Errorf("%s: got %v, want the fault %q", when, a, want)
				}
			}
			expectFault("a loop before", triggerLoop, FaultNotLoaded)
			r := h.acquireLoadedRunner("p", "")
			defer r.release()
			for _, suspect := range r.suspects.all {
				openBreaker(&suspect.breaker, time.Now().Add(time.Hour))
			}
			expectFault("a sound call before", 1, FaultBreakerOpen)

			testenv.NoError(t, prepare(h))
			<-h.compiler.childSlot
			h.work.Wait()

			expectFault("a sound call afterwards", 1, "")
			expectFault("a loop afterwards", triggerLoop, FaultTimeout)
		})
	}
}

// The module's configure calls itself, and so exceeds the depth of the interpreter.
func TestAStartThatIsTooMuchForTheInterpreterFailsOnlyTemporarily(t *testing.T) {
	t.Parallel()
	checker, err := NewModuleChecker(policyWithConfigure(1, func(m *Builder) []byte { return Call(m.Next()) }))
	testenv.NoError(t, err)
	r := newSerialRunner("", checker.program)
	defer r.release()
	r.program.awaitsCompiler.Store(true)

	if a := askRunner(r, 1, generousTimeout); faultKind(a) != FaultNotLoaded {
		t.Errorf("a request got %v, want not_loaded", a)
	}
	if err := r.program.checkConfig(""); !errors.Is(err, ErrUnavailable) {
		t.Errorf("a new binding got %v, want %v", err, ErrUnavailable)
	}
}

// A program joins an engine and a host by itself. In each round, another host replaces the policy, and a new leadership
// begins. A request then arrives before the program has called Lead again.
func TestARequestBeforeLeadIsWeighedByTheVersionInForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, other := newFollowerHost(t, Config{Engine: Interpreter}), newFollowerHost(t, Config{Engine: Interpreter})
		began := time.Now()
		e, err := engine.Open(engine.Config{
			Nodes: []engine.Node{quorum.NewMemory("memory")},
			Now:   func() time.Duration { return time.Hour + time.Since(began) },
		})
		testenv.NoError(t, err)
		defer e.Close()
		testenv.NoError(t, e.Ready(t.Context()))
		testenv.NoError(t, errors.Join(h.Lead(t.Context(), e), other.Lead(t.Context(), e)))
		mustPut(t, h, "p", constantPolicy(1))

		for _, weight := range []int64{2, 3} {
			mustPut(t, other, "p", constantPolicy(weight))
			testenv.NoError(t, e.RotateSecret(t.Context())) // This includes an election.
			testenv.NoError(t, e.Ready(t.Context()))

			if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != weight {
				t.Errorf("got %v, want the weight %d", a, weight)
			}
		}
	})
}

// lateStore applies a change even if its caller has given up, as the engine does. It calls giveUp after each change.
type lateStore struct {
	*memoryStore
	giveUp func()
}

func (s lateStore) Change(ctx context.Context, next func(func(string) string) ([]engine.Entry, error)) error {
	defer s.giveUp()
	return errors.Join(s.memoryStore.Change(context.WithoutCancel(ctx), next), ctx.Err())
}

func TestAnUploadThatIsCancelledDuringItsLastWriteStillRuns(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(1))
	ctx, cancel := context.WithCancel(t.Context())
	testenv.NoError(t, h.Lead(ctx, lateStore{store, cancel}))

	_, _, err := h.Put(ctx, "p", constantPolicy(2), Change{})

	if a := ask(h, engine.Binding{Name: "p"}, 1); err != nil || a.Weight != 2 {
		t.Errorf("got %v after an upload with the error %v, want the stored version's weight 2", a, err)
	}
}

// The machine is so busy that no start in the background ends during 50 calls.
func TestStartsOfFreshInstancesAreBounded(t *testing.T) {
	t.Parallel()
	_, r := newDelayedRunner(t)
	for round := range 2 {
		var starts []func()
		r.background = func(start func()) bool {
			starts = append(starts, start)
			return true
		}

		for range 50 {
			a := r.answer(&engine.Binding{Isolation: IsolationFresh, Timeout: generousTimeout}, &request{}, false)
			if a.Weight != 3 {
				t.Fatalf("got %v, want the weight 3", a)
			}
		}

		if len(starts) != 4 {
			t.Errorf("round %d: got %d concurrent starts, want 4", round, len(starts))
		}
		for _, start := range starts {
			start()
		}
	}
}

func TestShadowsHaveAsManySlotsAndTakeNoneFromEnforcedCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, r := newDelayedRunner(t, slices.Repeat([]delayedCall{{work: time.Hour}}, 4)...)
		for range 20 {
			h.askShadow(engine.Binding{Name: "p"}, &request{requested: 1}, Answer{})
		}
		synctest.Wait()
		began := time.Now()

		a := askRunner(r, 1, defaultCallTimeout)

		if took := time.Since(began); a.Weight != 3 || took != 0 {
			t.Errorf("got %v after %v, want the weight 3 immediately", a, took)
		}
		if busy := len(r.shadowSlots); busy != 4 {
			t.Errorf("got %d concurrent calls of the shadow, want 4", busy)
		}
		awaitShadows(t, h)
		if compared := len(decisions(t, h, "p", LogFilter{})); compared != 20 {
			t.Errorf("got %d compared requests, want 20", compared)
		}
	})
}

// The module loops if it has a configuration, so it passes the trial.
func TestAnUploadWarnsIfTheCompiledModuleExceedsTheShortestTimeout(t *testing.T) {
	t.Parallel()
	module := policyOf(func(m *Builder) [][]byte {
		configLength := Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")), Extend)
		return [][]byte{configLength, IfZero64, Const64(1), Return, End, Forever, Const64(1)}
	})
	const warning = "slow: the module needs more than 20ms"
	for name, c := range map[string]struct {
		engine  Engine
		binding engine.Binding
		want    string
	}{
		"slow":        {Compiler, engine.Binding{Config: "x", Timeout: TimeoutMin}, warning},
		"fast":        {Compiler, engine.Binding{Timeout: TimeoutMax}, ""},
		"pinned":      {Compiler, engine.Binding{Config: "x", Version: "12345678"}, ""},
		"interpreted": {Interpreter, engine.Binding{Config: "x"}, ""},
	} {
		h, store := newHost(t, Config{Engine: c.engine})
		c.binding.Name = "p"
		store.bind("a", engine.Binding{Name: "p", Timeout: generousTimeout}, engine.Binding{})
		store.bind("b", c.binding, engine.Binding{})

		warnings := mustPut(t, h, "p", module).Versions[0].Warnings

		if got, _, _ := strings.Cut(strings.Join(warnings, ""), ","); got != c.want {
			t.Errorf("%s: got the warnings %q, want %q", name, warnings, c.want)
		}
	}
}

// The module loops if it has a configuration, and is uploaded while its binding has the shortest timeout.
func TestTheWarningOfASlowModuleLastsOnlyWhileABindingHasThatTimeout(t *testing.T) {
	t.Parallel()
	module := policyOf(func(m *Builder) [][]byte {
		configLength := Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")), Extend)
		return [][]byte{configLength, IfZero64, Const64(1), Return, End, Forever, Const64(1)}
	})
	h, store := newHost(t, Config{Engine: Compiler})
	store.bind("a", engine.Binding{Name: "p", Config: "x", Timeout: TimeoutMin}, engine.Binding{})
	sum := mustPut(t, h, "p", module).Versions[0].SHA256

	for _, step := range []struct {
		name, semaphore string
		binding         engine.Binding
		want            int
	}{
		{"a second binding with a long timeout", "b", engine.Binding{Name: "p", Timeout: TimeoutMax}, 1},
		{"both timeouts raised", "a", engine.Binding{Name: "p", Timeout: TimeoutMax}, 0},
		{"a pin of another version", "c", engine.Binding{Name: "p", Version: "12345678", Timeout: TimeoutMin}, 0},
		{"a pin of this version", "c", engine.Binding{Name: "p", Version: sum, Timeout: TimeoutMin}, 1},
	} {
		store.bind(step.semaphore, step.binding, engine.Binding{})

		p, err := h.Get(t.Context(), "p")

		testenv.NoError(t, err)
		if got := p.Versions[0].Warnings; len(got) != step.want {
			t.Errorf("%s: got the warnings %q, want %d", step.name, got, step.want)
		}
	}
}
