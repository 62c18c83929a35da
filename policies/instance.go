package policies

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/sys"

	"github.com/permitd/permitd/policies/wasm"
)

// This file starts one instance of a module and calls it. The module may loop for ever, crash or leak memory. So each
// call has a deadline, a failure becomes a Fault, and an instance is replaced when it is too old or too large.

// Limits of instances.
const (
	instanceUsesMax = 100_000
	instanceAgeMax  = 10 * time.Minute
	// instanceBytesMax is the size from which an instance that has grown is suspected of a leak. See mayHaveLeaked.
	instanceBytesMax = memoryMax / 2
	// keepStackTimeMax is the longest call whose stack is reused. A longer call may have grown a huge stack.
	keepStackTimeMax = time.Millisecond
)

// startAndTrialTimeout bounds the start of an instance (the start function, _initialize and configure together), and
// trials, which are test evaluations that no acquire waits for, as during an upload. A module in Go starts in 5 ms, or
// 50 when it is interpreted, but a busy machine may need much longer. Tests raise it.
var startAndTrialTimeout = 2 * time.Second

// instance is a module with its own memory, for one goroutine at a time. After any error it must be closed: wazero
// would let us go on, but the module was stopped half-way, and its memory may be inconsistent.
type instance struct {
	module   api.Module
	evaluate api.Function
	config   string
	call     call
	// stack passes the four parameters to evaluate, and receives the result in its first element.
	stack     [4]uint64
	uses      int
	createdAt time.Time
	// initialSize is the size of the memory at the start, in bytes.
	initialSize uint32
	// stackTop is the stack pointer at the start. See stackExhausted.
	stackTop int32
	// interpreted is set if the interpreter runs the instance.
	interpreted bool
}

// instantiate makes an instance for a configuration. The error is a *Fault. It also returns what the module logged.
func (p *program) instantiate(config string, timeout time.Duration) (*instance, []LogLine, error) {
	i := &instance{config: config, createdAt: time.Now(), interpreted: p.cache == nil}
	config = ReadBuiltinConfig(p.builtin, config, nil).Plain
	var zone *time.Location
	if p.takesZone {
		var err error
		if config, zone, err = cutZone(config); err != nil {
			return nil, []LogLine{{levelError, err.Error()}}, &Fault{FaultBadResult, "the time zone is invalid"}
		}
	}
	i.call = call{deadline: newDeadline(timeout), request: &request{}, config: config, zone: zone}
	i.call.stdout = stream{call: &i.call, level: levelInfo}
	i.call.stderr = stream{call: &i.call, level: levelError}
	err := i.start(p)
	i.call.flush()
	if !i.call.stop() && err == nil {
		err = &Fault{FaultTimeout, "stopped in the start"}
	}
	if err != nil {
		if i.module != nil {
			i.close()
		}
		if p.takesZone {
			suggestZone(i.call.effects.logs)
		}
		return nil, i.call.effects.logs, err
	}
	return i, i.call.effects.logs, nil
}

// instantiateWithRetry tries again after a timeout: the machine may only have been busy for a moment.
func (p *program) instantiateWithRetry(config string) (*instance, []LogLine, error) {
	i, logs, err := p.instantiate(config, startAndTrialTimeout)
	if fault, ok := errors.AsType[*Fault](err); ok && fault.Kind == FaultTimeout {
		return p.instantiate(config, startAndTrialTimeout)
	}
	return i, logs, err
}

// start instantiates the module and runs all that must run before the first evaluation.
func (i *instance) start(p *program) (err error) {
	c := &i.call
	// The empty name allows many instances in one runtime, and the empty list keeps wazero from calling _start.
	config := wazero.NewModuleConfig().WithName("").WithStartFunctions().WithStdout(&c.stdout).WithStderr(&c.stderr)
	config = config.WithWalltime(c.wallTime, sys.ClockResolution(time.Millisecond))
	ctx := experimental.WithMemoryAllocator(c, &linearMemory{call: c})
	i.module, err = p.runtime.InstantiateModule(ctx, p.compiled, config)
	if err != nil {
		i.module = nil
		return i.faultOf(err)
	}
	i.stackTop = i.stackPointer()
	if initialize := i.module.ExportedFunction(exportInitialize); initialize != nil {
		if _, err := initialize.Call(c); err != nil {
			return i.faultOf(err)
		}
	}
	if configure := i.module.ExportedFunction(exportConfigure); configure != nil {
		c.phase = configuring
		results, err := configure.Call(c)
		if err != nil {
			return i.faultOf(err)
		}
		if code := int32(uint32(results[0])); code != 0 {
			return &Fault{FaultBadResult, fmt.Sprintf("configure answered %d", code)}
		}
	}
	i.evaluate = i.module.ExportedFunction(exportEvaluate)
	i.initialSize = i.module.Memory().Size()
	return nil
}

// run evaluates a request. Afterwards call.effects has what the module set. After a fault the instance must be closed.
//
// If a call answers just as its deadline passes, wazero may close the instance a little later, and so fail the next
// call. closedEarlier reports that case, in which the request is not to blame.
func (i *instance) run(
	r *request, now time.Time, timeout time.Duration,
) (answer int64, fault *Fault, closedEarlier bool) {
	c := &i.call
	c.begin(r, now)
	i.stack = [...]uint64{uint64(r.requested), uint64(r.limit), uint64(r.available), uint64(r.waiting)}
	i.uses++
	c.start(timeout)
	err := i.evaluate.CallWithStack(c, i.stack[:])
	inTime := c.stop()
	c.flush()
	if err != nil {
		exit, isExit := errors.AsType[*sys.ExitError](err)
		closedByDeadline := isExit && c.fault == nil && isDeadlineExit(exit)
		closedEarlier = closedByDeadline && inTime
		return 0, i.faultOf(err), closedEarlier
	}
	answer = int64(i.stack[0])
	if answer < answerDeny {
		return 0, &Fault{FaultBadResult, fmt.Sprintf("evaluate answered %d", answer)}, false
	}
	return answer, nil, false
}

// answer has the module weigh a request. A fault is an Answer, too. closedEarlier is as in run.
func (i *instance) answer(r *request, timeout time.Duration) (a Answer, closedEarlier bool) {
	began := time.Now()
	answer, fault, closedEarlier := i.run(r, began, r.limitRun(timeout, began))
	took := time.Since(began)
	if fault != nil {
		a = Answer{Decision: Failed, Fault: fault, Logs: i.call.effects.logs}
	} else {
		a = i.call.answer(answer)
	}
	a.EvaluateNS = took.Nanoseconds()
	// Deep recursion can grow the stack to 50 MB. A new api.Function starts with a small one.
	if took > keepStackTimeMax && fault == nil {
		i.evaluate = i.module.ExportedFunction(exportEvaluate)
	}
	return a, closedEarlier
}

// mustRetire reports whether an instance must not be used again.
func (i *instance) mustRetire(now time.Time) bool {
	stopped := i.module.IsClosed() || i.call.expired.Load()
	tooOld := i.uses >= instanceUsesMax || now.Sub(i.createdAt) >= instanceAgeMax
	// If the module declares its own maximum, wazero enforces that, and outOfMemory would never be set.
	tooLarge := i.mayHaveLeaked() && (i.call.effects.outOfMemory || i.declaresMemoryMax())
	return stopped || tooOld || tooLarge
}

// mayHaveLeaked reports whether the instance's memory has grown to half of the maximum or more. That is no reason to
// replace the instance, since a module with a garbage collector can stay so large for ever, as one in Go with a table
// of 3 MiB does. But if a call fails in such an instance, the cause may be a leak and not the request.
func (i *instance) mayHaveLeaked() bool {
	size := i.module.Memory().Size()
	return size > i.initialSize && size >= instanceBytesMax
}

func (i *instance) declaresMemoryMax() bool {
	pages, declared := i.module.Memory().Definition().Max()
	return declared && pages <= wasm.PagesMax
}

// close frees the instance. Closing cannot fail.
func (i *instance) close() { _ = i.module.Close(context.Background()) }

func isDeadlineExit(exit *sys.ExitError) bool {
	return exit.ExitCode() == sys.ExitCodeDeadlineExceeded || exit.ExitCode() == sys.ExitCodeContextCanceled
}

// deadline is the reusable timeout for the calls of one instance. The instance is closed after its first timeout, so
// all calls can share one channel, where a context for each call would cost ten allocations. The request's context is
// not used, because wazero would then close the instance whenever a client disconnects.
type deadline struct {
	done    chan struct{}
	expired atomic.Bool
	timer   *time.Timer
}

func newDeadline(after time.Duration) *deadline {
	d := &deadline{done: make(chan struct{})}
	d.timer = time.AfterFunc(after, func() {
		d.expired.Store(true)
		close(d.done)
	})
	return d
}

// start begins a call. The previous one must have been stopped in time.
func (d *deadline) start(after time.Duration) { d.timer.Reset(after) }

// stop ends a call, and reports whether that was in time. If not, wazero closes the instance, now or a little later.
func (d *deadline) stop() bool {
	inTime := d.timer.Stop()
	if !inTime {
		d.expired.Store(true)
	}
	return inTime
}

// Done, Err, Deadline and call.Value make a call a context.Context. Host functions get the call from that context.
func (d *deadline) Done() <-chan struct{} { return d.done }

func (d *deadline) Err() error {
	if d.expired.Load() {
		return context.DeadlineExceeded
	}
	return nil
}

func (*deadline) Deadline() (time.Time, bool) { return time.Time{}, false }
