package policies

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests force the overlaps that the twin of overlap_test.go cannot judge, because they concern memory, the
// compiler or a single order.

// The first binding is refused, because its policy does not exist. That is uploaded while the second one is checked.
func TestAnOverlappingUploadMakesARefusedBindingValid(t *testing.T) {
	values := valuesWithPAndQ(t)
	synctest.Test(t, func(t *testing.T) {
		h := newLeading(t, &memoryStore{values: values})
		h.onSignal(1, func() { mustPut(t, h.Host, "new", constantPolicy(1)) })

		err := h.Bind(t.Context(), []engine.Binding{{Name: "new"}, {Name: "q"}}, func() error { return nil })

		testenv.NoError(t, err)
	})
}

// An upload of q plans to delete the oldest version of p for lack of room. Another leader activates that version.
func TestAnOverlappingRollbackKeepsTheVersionThatWasToMakeRoom(t *testing.T) {
	t.Parallel()
	store := &interruptedStore{memoryStore: &memoryStore{values: valuesWithPAndQ(t)}, changesLeft: 1}
	p, err := decodeRecord("p", store.values[policyPrefix+"p"])
	testenv.NoError(t, err)
	p.Versions[VersionsKept-1].Size = ModulesMax
	text, err := json.Marshal(p)
	testenv.NoError(t, err)
	store.values[policyPrefix+"p"] = string(text)
	h, rival := newFollowerHost(t, Config{Engine: Interpreter}), newLeading(t, store.memoryStore)
	testenv.NoError(t, h.Lead(t.Context(), store))
	store.interrupt = func() { mustPut(t, rival.Host, "p", constantPolicy(1)) }

	_, _, err = tryPut(t, h, "q", constantPolicy(7), Change{})

	if !errors.Is(err, errLeaderChanged) {
		t.Errorf("got %v, want %v", err, errLeaderChanged)
	}
}

func TestAnOverlappingCloseLeavesNoVersionLoaded(t *testing.T) {
	values := valuesWithPAndQ(t)
	calls := maps.Clone(storeChanges)
	maps.Copy(calls, otherCalls)
	for name, call := range calls {
		for moment, reached := int64(1), true; reached; moment++ {
			synctest.Test(t, func(t *testing.T) {
				h := newLeading(t, &memoryStore{values: maps.Clone(values)})
				wait := h.onSignal(moment, func() { _ = h.Close() }) // Only a compiler can fail to close.

				_, _ = call(t.Context(), h) // The call may succeed or fail.

				reached = wait()
				if !reached {
					return
				}
				ask(h.Host, engine.Binding{Name: "p"}, 1)
				for policy, p := range h.policies {
					if len(p.versions) > 0 {
						t.Errorf("%s, closed at signal %d: %s has loaded versions, want none", name, moment, policy)
					}
				}
				if h.background(func() {}) {
					t.Error("the closed host has begun work in the background, want it refused")
				}
			})
		}
	}
}

// Nobody would ever release the runner of a version that was unloaded while its module was compiled.
func TestAnOverlappingChangeDiscardsTheRunnerThatIsBeingMade(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Host){
		"a deletion":                   func(h *Host) { testenv.NoError(t, h.Delete(t.Context(), "p", Change{})) },
		"an upload":                    func(h *Host) { mustPut(t, h, "p", constantPolicy(2)) },
		"an upload of the same module": func(h *Host) { mustPut(t, h, "p", constantPolicy(1)) },
	} {
		h, _ := newHost(t, Config{Engine: Interpreter})
		sum := mustPut(t, h, "p", constantPolicy(1)).Versions[0].SHA256
		version := h.policies["p"].versions[sum]
		before := version.runner
		change(h)

		testenv.NoError(t, h.startRunner(Interpreter, "p", sum, constantPolicy(1), version))

		if version.runner != before || before.refs.Load() != 0 {
			t.Errorf("after %s: got a new runner: %t, and %d references to the old one; want false and 0",
				name, version.runner != before, before.refs.Load())
		}
	}
}

// A request and a shadow each wait for their only slot at a policy, which is deleted meanwhile.
func TestAnOverlappingDeletionLetsTheCallsUnderWayFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newHost(t, Config{Engine: Interpreter, Slots: 1})
		mustPut(t, h, "p", constantPolicy(3))
		r := h.policies["p"].versions[sumOf(constantPolicy(3))].runner
		r.acquireSlot(r.slots, &request{})
		r.acquireSlot(r.shadowSlots, &request{})
		b := engine.Binding{Name: "p", Timeout: generousTimeout}
		var weighed engine.Acquire
		var err error
		done := testenv.Overtake(func() {
			h.askShadow(b, &request{semaphore: "db", requested: 1, limit: 10}, Answer{Weight: 1})
			weighed, err = h.Weigh(engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: 1}}},
				[]engine.Semaphore{{Name: "db", Definition: engine.Definition{Limit: 10, Policy: b}}})
		})

		testenv.NoError(t, h.Delete(t.Context(), "p", Change{}))
		releaseSlot(r.slots)
		releaseSlot(r.shadowSlots)
		<-done
		synctest.Wait()

		if err != nil || weighed.Wants[0].Weight != 3 || r.refs.Load() != 0 {
			t.Errorf("got %+v, the error %v and %d references; want the weight 3, no error and 0",
				weighed.Wants, err, r.refs.Load())
		}
	})
}

// A call has asked for a fresh instance in the background, and its policy is deleted before that begins.
func TestAnOverlappingDeletionClosesARunnerOnlyAfterItsBackgroundWork(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	sum := mustPut(t, h, "p", constantPolicy(1)).Versions[0].SHA256
	r := h.policies["p"].versions[sum].runner
	var work func()
	r.background = func(f func()) bool {
		work = f
		return true
	}
	r.prepareNext("")

	testenv.NoError(t, h.Delete(t.Context(), "p", Change{}))
	closedBefore := r.closed
	work()

	if closedBefore || !r.closed {
		t.Errorf("the runner is closed before the work: %t, and after it: %t; want false and true", closedBefore, r.closed)
	}
}

func TestAnOverlappingCallThatBeganBeforeTheBreakerOpenedChangesNothing(t *testing.T) {
	t.Parallel()
	for _, late := range []bool{false, true} {
		var b breaker
		now := time.Now()
		openBreaker(&b, now)
		want := b.openUntil

		for range breakerTimeouts {
			b.recordResult(now.Add(time.Millisecond), late, ordinaryCall)
		}

		if !b.refuses(now) || !b.openUntil.Equal(want) {
			t.Errorf("timed out %t: got open %t until %v, want true until %v", late, b.refuses(now), b.openUntil, want)
		}
	}
}

// newIdleCompiler returns a compiler for tests in which no child may start.
func newIdleCompiler(t *testing.T) *compiler {
	return &compiler{dir: &privateDir{path: t.TempDir()}, childSlot: make(chan struct{}, 1), compiled: map[string]bool{}}
}

// A second child would fail, because the module is malformed.
func TestAnOverlappingCompilationOfTheSameModuleIsNotRepeated(t *testing.T) {
	t.Parallel()
	c := newIdleCompiler(t)
	c.childSlot <- struct{}{}
	firstChildEnds := signalingContext{t.Context(), sync.OnceFunc(func() {
		c.setCompiled("sum", true)
		<-c.childSlot
	})}

	testenv.NoError(t, c.ensureCompiled(firstChildEnds, "sum", t.TempDir(), []byte("no module")))
}

// signalingContext calls signal whenever somebody begins to wait with it.
type signalingContext struct {
	context.Context
	signal func()
}

func (c signalingContext) Done() <-chan struct{} {
	c.signal()
	return c.Context.Done()
}

// The code is removed twice while its load waits for another one. Each time, the module must wait for a child again.
func TestAnOverlappingRemovalOfCodeMakesACompilationBeginAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newIdleCompiler(t)
		m, interruptible, err := inspect(constantPolicy(1))
		testenv.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c.childSlot <- struct{}{}
		done := testenv.Overtake(func() { _, err = c.compile(ctx, "sum", m, interruptible) })

		for range 2 {
			c.loading.Lock()
			c.setCompiled("sum", true)
			<-testenv.Overtake(func() {
				<-c.childSlot
				c.childSlot <- struct{}{} // This waits until compile has had the slot, and has seen the code.
			})
			c.setCompiled("sum", false)
			c.loading.Unlock()
			synctest.Wait()
		}
		cancel()
		<-done

		if !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want a wait for a child that only the context ends", err)
		}
	})
}

// A child may be writing into the directory, and a load may be reading from it.
func TestAnOverlappingCompilationOrLoadKeepsItsCode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newIdleCompiler(t)
		c.setCompiled("sum", true)
		testenv.NoError(t, os.Mkdir(filepath.Join(c.dir.path, "sum"), 0o700))
		removeAll := func() { testenv.NoError(t, c.removeAllExcept(nil)) }

		c.childSlot <- struct{}{}
		removeAll()
		<-c.childSlot
		keptForChild := c.has("sum")
		c.loading.Lock()
		done := testenv.Overtake(removeAll)
		keptForLoad := c.has("sum")
		c.loading.Unlock()
		<-done

		if !keptForChild || !keptForLoad || c.has("sum") {
			t.Errorf("the code is there during a compilation: %t, during a load: %t, afterwards: %t; want true, true, false",
				keptForChild, keptForLoad, c.has("sum"))
		}
	})
}

// An upload whose caller leaves while it waits for the compiler must not go on with the interpreter.
func TestAnOverlappingCancellationEndsACompilation(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	h.compiler = newIdleCompiler(t)
	h.compiler.childSlot <- struct{}{}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	_, err := h.compile(signalingContext{ctx, cancel}, Compiler, "sum", constantPolicy(1))

	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
