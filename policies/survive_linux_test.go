package policies

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"runtime"
	"runtime/metrics"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// The host must survive policies that loop, recurse, exit or take memory. The modules are assembled from the
// WebAssembly instructions of wasmtest. onTriggerLoop and onTriggerTrap run their code only if triggerLoop or
// triggerTrap permits are requested, so that the module passes the upload's trial. If the code ends, they answer 1.

// threadTime is how long a thread had a processor so far. Deadlines are held against it: a thread that waits for a busy
// machine cannot be stopped either.
func threadTime(thread int) time.Duration {
	const perThread, scheduled = 4, 2 // see the kernel's posix-timers.h
	var ts unix.Timespec
	if err := unix.ClockGettime(int32(^thread<<3|perThread|scheduled), &ts); err != nil {
		panic(err)
	}
	return time.Duration(ts.Nano())
}

// stopsInTime makes one endless call while the garbage collector runs all the time. Code that lacks a check of the
// deadline is late every time. A virtual machine that stalls on a page fault, which counts as processor time, is late
// only now and then. Time is what is tested here, so it has several attempts.
func stopsInTime(t *testing.T, name string, r *runner, endless *request) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	thread := unix.Gettid()
	const attempts = 5
	for range attempts {
		i := mustTakeInstance(t, r, "")
		paused, overran := collect(thread), watchOverrun(thread, i)
		a, _ := i.answer(endless, defaultCallTimeout)
		overrun, pause := overran(), paused()
		r.returnInstance(i, false /* reusable */)
		t.Logf("%s: stopped %v of processor time late, after %v by the clock; held up the collector for %v",
			name, overrun, time.Duration(a.EvaluateNS), pause)
		if faultKind(a) != FaultTimeout {
			t.Fatalf("%s: got %v, want the fault %s", name, a, FaultTimeout)
		}
		if overrun <= defaultCallTimeout && pause <= 100*time.Millisecond {
			return
		}
	}
	t.Errorf("%s: late in all %d attempts", name, attempts)
}

// watchOverrun waits for the deadline to close i. The returned function tells for how long the thread has worked since.
// A busy machine delays the deadline's timer and this watcher, but neither delay adds to the result.
func watchOverrun(thread int, i *instance) (stop func() time.Duration) {
	var stopped atomic.Bool
	closedAt := make(chan time.Duration)
	go func() {
		for !i.module.IsClosed() && !stopped.Load() {
			time.Sleep(time.Millisecond)
		}
		closedAt <- threadTime(thread)
	}()
	return func() time.Duration {
		returnedAt := threadTime(thread)
		stopped.Store(true)
		return max(0, returnedAt-<-closedAt)
	}
}

// collect runs the collector until the returned function is called, which tells for how long the thread held it up at
// most.
func collect(thread int) (stop func() time.Duration) {
	pauses := func() *metrics.Float64Histogram {
		sample := []metrics.Sample{{Name: "/sched/pauses/total/gc:seconds"}}
		metrics.Read(sample)
		return sample[0].Value.Float64Histogram()
	}
	done := make(chan struct{})
	var longest time.Duration
	var all sync.WaitGroup
	all.Go(func() {
		for {
			select {
			case <-done:
				return
			default:
			}
			before, began := pauses().Counts, threadTime(thread)
			runtime.GC()
			worked, after := threadTime(thread)-began, pauses()
			for at := range after.Counts { // a busy machine stretches pauses, but not the time that the thread worked
				if after.Counts[at] > before[at] {
					longest = max(longest, min(worked, time.Duration(max(0, after.Buckets[at])*float64(time.Second))))
				}
			}
		}
	})
	return func() time.Duration {
		close(done)
		all.Wait()
		return longest
	}
}

// doubling adds a function that calls itself twice, without a loop, as deep as its parameter says.
func doubling(m *Builder) int {
	again := Cat(Local(0), Const64(1), Sub64, Call(m.Next()))
	return m.Func(Int64, Int64, Local(0), IfZero64, Const64(0), Return, End, again, again, Add64)
}

// deep calls itself n deep, and works on the way down and on the way back.
func deep(m *Builder, n int64, down, back []byte) []byte {
	self := m.Func(Int64, "", Local(0), IfZero64, Return, End, down, Local(0), Const64(1), Sub64, Call(m.Next()), back)
	return Cat(Const64(n), Call(self))
}

// fullMemory declares a memory that begins with 16 MiB.
var fullMemory = Cat([]byte{0}, Uint((16<<20)/wasmPageBytes))

// callOften adds a function with a body, and returns code that calls it n times in a row.
func callOften(m *Builder, n int, body []byte) []byte {
	return bytes.Repeat(Call(m.Func("", "", body)), n)
}

// bulk is an operation on 16 MiB of memory, many times in a row.
func bulk(m *Builder, operation ...[]byte) []byte {
	m.Memories = [][]byte{fullMemory}
	return bytes.Repeat(Cat(operation...), 500)
}

// wazero checks the deadline only in loops. Each of these modules runs for very long without one.
func TestCodeWithoutLoopsStopsAtItsDeadlineAndDoesNotHoldUpTheCollector(t *testing.T) {
	testenv.Long(t)
	// Not parallel: it measures pauses of the whole process.
	h, _ := newHost(t, Config{Engine: Compiler})
	nop := bytes.Repeat([]byte{0x01}, 100)
	divide := bytes.Repeat(Cat(Local(0), Local(0), []byte{0x80}, SetLocal(0)), 9000) // i64.div_u
	stores := bytes.Repeat(Cat(Const32(0), Const32(0), []byte{0x36, 2, 0}), 9000)    // i32.store
	fill := Cat(Const32(0), Const32(7), Const32(16<<20), []byte{0xfc, 0x0b, 0})      // memory.fill
	move := Cat(Const32(1), Const32(0), Const32(16<<20-1), []byte{0xfc, 0x0a, 0, 0}) // memory.copy
	for name, code := range map[string]func(m *Builder) []byte{
		"doubling recursion": func(m *Builder) []byte { return Cat(Const64(60), Call(doubling(m)), Drop) },
		"a tower of calls": func(m *Builder) []byte {
			f := m.Func("", "", nop)
			for range 6 { // 100^6 calls
				f = m.Func("", "", bytes.Repeat(Call(f), 100))
			}
			return Call(f)
		},
		"a long leaf that is called often": func(m *Builder) []byte {
			f := m.Func(Int64, "", divide)
			return callOften(m, 100, bytes.Repeat(Cat(Const64(7), Call(f)), 1000))
		},
		"fills":                  func(m *Builder) []byte { return callOften(m, 1000, bulk(m, fill)) },
		"moves":                  func(m *Builder) []byte { return callOften(m, 1000, bulk(m, move)) },
		"moves on the way back":  func(m *Builder) []byte { return deep(m, 1000, nil, bulk(m, move)) },
		"stores on the way down": func(m *Builder) []byte { return deep(m, 200_000, stores, nil) },
		"stores on the way back": func(m *Builder) []byte { return deep(m, 200_000, nil, stores) },
		"attributes in a row": func(m *Builder) []byte {
			all := addImport(m, hostModule, "attrs_all")
			return callOften(m, 100, bytes.Repeat(Cat(Const32(0), Const32(60_000), Call(all), Drop), 5000))
		},
		"WASI in a row": func(m *Builder) []byte {
			random := addImport(m, wasiModule, "random_get")
			return callOften(m, 100, bytes.Repeat(Cat(Const32(0), Const32(60_000), Call(random), Drop), 5000))
		},
	} {
		mustPut(t, h, name, onTriggerLoop(code))
		attributes := map[string]string{}
		for i := range 15 {
			attributes[strings.Repeat("k", i+1)] = strings.Repeat("v", attributeValueMax)
		}
		r := h.acquireLoadedRunner(name, "")
		t.Cleanup(r.release)
		stopsInTime(t, name, r, &request{requested: triggerLoop, limit: 1, attributes: attributes})
	}
}

func TestAnInstanceDoesNotKeepTheStackOfADeepRecursion(t *testing.T) {
	// Not parallel: it measures the memory of the whole process.
	h, _ := newHost(t, Config{Engine: Compiler})
	mustPut(t, h, "p", onTriggerLoop(func(m *Builder) []byte { return deep(m, 300_000, nil, nil) }))
	inUse := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := inUse()
	for range 3 {
		if a := ask(h, engine.Binding{Name: "p", Timeout: time.Minute}, triggerLoop); a.Weight != 1 {
			t.Fatalf("got %v, want the weight 1", a)
		}
		if grown := inUse() - before; grown > 8<<20 {
			t.Errorf("%d bytes more are in use after a recursion that takes 20 MB, want at most 8 MiB", grown)
		}
	}
}

func TestWASIDoesNoLongWorkInOneGo(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	for name, args := range map[string][]byte{
		"random_get":  Cat(Const32(0), Const32(16<<20)),                              // 16 MiB
		"fd_write":    Cat(Const32(1), Const32(0), Const32(2<<20), Const32(0)),       // 2 million buffers
		"poll_oneoff": Cat(Const32(0), Const32(8<<20), Const32(150_000), Const32(0)), // 150,000 subscriptions
	} {
		mustPut(t, h, name, onTriggerTrap(func(m *Builder) []byte {
			m.Memories = [][]byte{fullMemory}
			return Cat(args, Call(addImport(m, wasiModule, name)), Drop)
		}))
		if a := ask(h, engine.Binding{Name: name}, triggerTrap); faultKind(a) != FaultBadCall {
			t.Errorf("%s: got %v, want the fault %s", name, a, FaultBadCall)
		}
	}
}

func TestAModuleThatMisbehavesFails(t *testing.T) {
	t.Parallel()
	for _, e := range []Engine{Compiler, Interpreter} {
		h, _ := newHost(t, Config{Engine: e})
		mustPut(t, h, "moody", faultInjectingPolicy())
		mustPut(t, h, "recursive",
			onTriggerLoop(func(m *Builder) []byte { return Cat(Const64(60), Call(doubling(m)), Drop) }))
		for _, c := range []struct {
			name    string
			trigger int64
			want    string
		}{
			{"moody", triggerLoop, FaultTimeout},
			{"moody", triggerTrap, FaultTrap},
			{"moody", triggerBadResult, FaultBadResult},
			{"recursive", triggerLoop, FaultTimeout},
		} {
			a := ask(h, engine.Binding{Name: c.name}, c.trigger)
			if faultKind(a) != c.want {
				t.Errorf("%s, asked for %d: got %q, want the fault %s", e, c.trigger, a, c.want)
			}
			hasStackTrace := strings.Contains(a.String(), "stack") || strings.Contains(a.String(), ".go:")
			if hasStackTrace || !isPrintable(a.String()) {
				t.Errorf("%s, asked for %d: got %q, want it printable and without a stack trace", e, c.trigger, a)
			}
		}
		if a := ask(h, engine.Binding{Name: "moody"}, 1); a.Weight != 3 {
			t.Errorf("%s, afterwards: got %v, want the weight 3", e, a)
		}
	}
}

func TestAModuleThatEndsItselfFails(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	for code, want := range map[int64]string{
		0: "exit: exit code 0", 3: "exit: exit code 3", 0xefffffff: "exit: exit code 4026531839",
	} {
		mustPut(t, h, "p", onTriggerTrap(func(m *Builder) []byte {
			return Cat(Const32(code), Call(addImport(m, wasiModule, "proc_exit")))
		}))
		if a := ask(h, engine.Binding{Name: "p"}, triggerTrap); a.String() != want {
			t.Errorf("exit code %d: got %q, want %q", code, a, want)
		}
		if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
			t.Errorf("after %d: got %v, want the weight 1", code, a)
		}
	}
}

func TestAnEndlessLoopOpensTheBreakerAndLeavesNoGoroutine(t *testing.T) {
	// Not parallel: it counts goroutines.
	before := runtime.NumGoroutine()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "p", faultInjectingPolicy())
	for range 100 {
		ask(h, engine.Binding{Name: "p"}, triggerLoop)
	}
	failures := h.Metrics()["p"].Failures
	n := failures[FaultTimeout]
	if n < breakerTimeouts || n > breakerTimeouts+2 || n+failures[FaultBreakerOpen] != 100 {
		t.Errorf("got the faults %v, want %d to %d timeouts, and breaker_open for the rest of 100",
			failures, breakerTimeouts, breakerTimeouts+2)
	}
	// wazero's goroutines end by themselves.
	testenv.Await(t, fmt.Sprint("at most ", before, " goroutines are left"), func() (int, bool) {
		now := runtime.NumGoroutine()
		return now, now <= before
	})
}

func TestEndlessLoopsAtTheStartAreRefused(t *testing.T) {
	testenv.Long(t)
	// Not parallel: it shortens the time for which each loop keeps a core busy.
	usual := startAndTrialTimeout
	defer func() { startAndTrialTimeout = usual }()
	h := newFollowerHost(t, Config{})
	for name, c := range map[string]struct {
		module []byte
		stage  string
	}{
		"start": {policyOf(func(m *Builder) [][]byte {
			m.Start = Uint(m.Func("", "", Forever))
			return [][]byte{Const64(1)}
		}), StageInstantiate},
		"_initialize": {policyOf(func(m *Builder) [][]byte {
			m.Export(exportInitialize, 0, m.Func("", "", Forever))
			return [][]byte{Const64(1)}
		}), StageInstantiate},
		"configure": {
			policyWithConfigure(1, func(*Builder) []byte { return Cat(Forever, Const32(0)) }), StageInstantiate,
		},
		"evaluate": {policyOf(func(*Builder) [][]byte { return [][]byte{Forever, Const64(1)} }), StageEvaluate},
		"a trap":   {policyOf(func(*Builder) [][]byte { return [][]byte{Unreachable} }), StageEvaluate},
	} {
		startAndTrialTimeout = 2 * time.Second // to get past the start, also on a slow machine
		if c.stage == StageInstantiate {
			startAndTrialTimeout = 50 * time.Millisecond
		}
		_, err := h.Check(t.Context(), c.module)
		if refusal, _ := errors.AsType[*Refusal](err); refusal == nil || refusal.Stage != c.stage {
			t.Errorf("%s: got %v, want a refusal at the stage %s", name, err, c.stage)
		}
	}
}

// Both policies answer with the result of Grow plus 2. That result is the earlier number of pages, or -1 for a failure.
func TestMemoryGrowsToItsCapAndNoFurther(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "p", onTriggerTrap(func(*Builder) []byte {
		return Cat(Const32(16), Grow, Extend, Const64(2), Add64, Return)
	}))
	most := int64(0)
	for range 40 {
		a := ask(h, engine.Binding{Name: "p"}, triggerTrap)
		most = max(most, a.Weight)
		if a.Fault != nil || a.Weight > memoryMax/wasmPageBytes {
			t.Fatalf("got %v, want a weight (the pages of memory plus 2) of at most %d", a, memoryMax/wasmPageBytes)
		}
	}
	if most < 100 {
		t.Errorf("the memory grew to %d pages, want at least 100", most)
	}
	mustPut(t, h, "p", policyOf(func(*Builder) [][]byte {
		return [][]byte{Const32(math.MaxUint32), Grow, Extend, Const64(2), Add64}
	}))
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
		t.Errorf("a memory of 4 GiB: got %v, want the weight 1", a)
	}
}
