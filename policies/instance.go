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

// Limits of instances.
const (
	instanceUsesMax = 100_000
	instanceAgeMax  = 10 * time.Minute
	// instanceBytesMax is the size from which an instance that has grown is suspected of a leak. See mayHaveLeaked.
	instanceBytesMax = memoryMax / 2
	// stackKept is the longest evaluation after which an instance keeps its stack.
	stackKept = time.Millisecond
)

// patience bounds the start of an instance (the start function, _initialize and configure together), and evaluations
// that no request waits for. Go starts in 5 ms, or 50 when it is interpreted, but a busy machine may need much longer.
// Tests raise it.
var patience = 2 * time.Second

// instance is a module with its own memory, for one goroutine at a time. After any error it must be closed: wazero
// would let us go on, but the module was stopped half-way, and its memory may be inconsistent.
type instance struct {
	module   api.Module
	evaluate api.Function
	config   string
	call     call
	stack    [4]uint64
	uses     int
	born     time.Time
	// bornSize is the size of the memory at the start, in bytes.
	bornSize uint32
	// stackTop is the stack pointer at the start. See stackExhausted.
	stackTop int32
	// interpreted is set if the interpreter runs the instance.
	interpreted bool
}

// instantiate makes an instance for a configuration. The error is a *Fault. It also returns what the module logged.
func (p *program) instantiate(config string) (*instance, []LogLine, error) {
	i := &instance{config: config, born: time.Now(), interpreted: p.cache == nil}
	config = ReadBuiltinConfig(p.builtin, config, nil).Plain
	i.call = call{deadline: newDeadline(patience), request: &request{}, config: config}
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
		return nil, i.call.effects.logs, err
	}
	return i, i.call.effects.logs, nil
}

// instantiatePatiently tries again after a timeout: a machine that is busy for a moment says nothing about the module.
func (p *program) instantiatePatiently(config string) (*instance, []LogLine, error) {
	i, logs, err := p.instantiate(config)
	if fault, ok := errors.AsType[*Fault](err); ok && fault.Kind == FaultTimeout {
		return p.instantiate(config)
	}
	return i, logs, err
}

// start instantiates the module and runs all that must run before the first evaluation.
func (i *instance) start(p *program) (err error) {
	c := &i.call
	config := wazero.NewModuleConfig().WithName("").WithStartFunctions().WithStdout(&c.stdout).WithStderr(&c.stderr)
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
	i.bornSize = i.module.Memory().Size()
	return nil
}

// run evaluates a request. Afterwards call.effects has what the module set. After a fault the instance must be closed.
// late: the instance had been closed before, by the deadline of an earlier call which had just answered.
func (i *instance) run(r *request, now time.Time, timeout time.Duration) (answer int64, fault *Fault, late bool) {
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
		late = isExit && c.fault == nil && inTime && byDeadline(exit)
		return 0, i.faultOf(err), late
	}
	answer = int64(i.stack[0])
	if answer < answerDeny {
		return 0, &Fault{FaultBadResult, fmt.Sprintf("evaluate answered %d", answer)}, false
	}
	return answer, nil, false
}

// answer has the module weigh a request. A fault is an Answer, too. late is as in run.
func (i *instance) answer(r *request, timeout time.Duration) (a Answer, late bool) {
	began := time.Now()
	answer, fault, late := i.run(r, began, timeout)
	took := time.Since(began)
	if fault != nil {
		a = Answer{Decision: Failed, Fault: fault, Logs: i.call.effects.logs}
	} else {
		a = i.call.answer(answer)
	}
	a.EvaluateNS = took.Nanoseconds()
	// Deep recursion can grow the stack to 50 MB. A new function starts with a small one.
	if took > stackKept && fault == nil {
		i.evaluate = i.module.ExportedFunction(exportEvaluate)
	}
	return a, late
}

// spent reports whether an instance must not be used again.
func (i *instance) spent(now time.Time) bool {
	stopped := i.module.IsClosed() || i.call.over.Load()
	tooOld := i.uses >= instanceUsesMax || now.Sub(i.born) >= instanceAgeMax
	// If the module declares its own maximum, wazero enforces that, and outOfMemory would never be set.
	tooLarge := i.mayHaveLeaked() && (i.call.effects.outOfMemory || i.declaresMemoryMax())
	return stopped || tooOld || tooLarge
}

// mayHaveLeaked reports whether earlier calls have left the instance with less than half of its memory. A module that
// collects garbage can stay like that for ever, so the instance is kept. But if a call fails in it, that may not be
// the fault of the request.
func (i *instance) mayHaveLeaked() bool {
	size := i.module.Memory().Size()
	return size > i.bornSize && size >= instanceBytesMax
}

func (i *instance) declaresMemoryMax() bool {
	pages, declared := i.module.Memory().Definition().Max()
	return declared && pages <= wasm.PagesMax
}

// close frees the instance. There is nothing that could fail.
func (i *instance) close() { _ = i.module.Close(context.Background()) }

func byDeadline(exit *sys.ExitError) bool {
	return exit.ExitCode() == sys.ExitCodeDeadlineExceeded || exit.ExitCode() == sys.ExitCodeContextCanceled
}

// deadline limits each call of an instance. When it passes once, the instance is closed, so all calls can share one
// channel; a context for each call would cost ten allocations. The context of the request is not used: a client that
// leaves would close the instance.
type deadline struct {
	done  chan struct{}
	over  atomic.Bool
	timer *time.Timer
}

func newDeadline(after time.Duration) *deadline {
	d := &deadline{done: make(chan struct{})}
	d.timer = time.AfterFunc(after, func() {
		d.over.Store(true)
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
		d.over.Store(true)
	}
	return inTime
}

// With Done, Err, Deadline and call.Value a call is a context, from which host functions get the call.
func (d *deadline) Done() <-chan struct{} { return d.done }

func (d *deadline) Err() error {
	if d.over.Load() {
		return context.DeadlineExceeded
	}
	return nil
}

func (*deadline) Deadline() (time.Time, bool) { return time.Time{}, false }
