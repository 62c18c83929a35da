package policies

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine"
)

// Config configures a Host. The zero value is ready to use.
type Config struct {
	// Engine says how modules run. Default: Compiler. If the compiler does not work on this system, New logs a warning
	// and uses Interpreter.
	Engine Engine
	// Dir is where the host creates its directory for compiled code. Default: the system's directory for temporary
	// files.
	Dir string
	// Slots is how many calls one version of a policy serves at once. Default: twice GOMAXPROCS, and at least 4.
	Slots int
	// Log gets the host's log. Default: the log is discarded.
	Log *slog.Logger
}

// Times of loading.
const (
	// loadWait is how long a request waits for a policy that is being loaded.
	loadWait = 3 * time.Second
	// loadRetryDelay is the time until a version that could not be loaded is tried again.
	loadRetryDelay = 30 * time.Second
)

// Host keeps policies in the leader's store and runs them. It is safe for concurrent use.
type Host struct {
	engine Engine
	// compiler is nil with the interpreter.
	compiler *compiler
	slots    int
	log      *slog.Logger
	// tries has an element for each Evaluate under way.
	tries chan struct{}
	// shadows has an element for each shadow that is being asked.
	shadows chan struct{}
	// ctx ends with Close.
	ctx  context.Context
	end  context.CancelFunc
	work sync.WaitGroup

	decisions decisionLog
	// warnedAt is when a fault was last written to log, in Unix seconds.
	warnedAt atomic.Int64

	// changing is held while the store is changed, so that the version written last is the one that runs.
	changing sync.Mutex

	// mu guards the fields that follow.
	mu sync.RWMutex
	// store is set by each call of Lead.
	store Store
	// ledAt is when Lead was last called.
	ledAt    time.Time
	policies map[string]*policy
	// known is closed while policies is what the store has.
	known  chan struct{}
	closed bool
}

// policy is what the host knows of a policy.
type policy struct {
	*record
	// versions is keyed by the module's SHA-256.
	versions map[string]*loaded
	meter    *meter
}

// loaded is a version that is running, is being loaded, or could not be loaded.
type loaded struct {
	// runner is nil until the version runs.
	runner *runner
	// done is closed when loading has ended.
	done chan struct{}
	err  error
	// at is when err was set.
	at time.Time
}

// New returns a host. Check, EvaluateModule and Replay work at once, and the other methods after Lead. A server.Server
// calls Lead and Close for its host. The program must call CompileChild first in main.
func New(cfg Config) (*Host, error) {
	h := &Host{
		engine:   cfg.Engine,
		slots:    cfg.Slots,
		log:      cfg.Log,
		tries:    make(chan struct{}, 2),
		shadows:  make(chan struct{}, 64),
		policies: map[string]*policy{},
		known:    make(chan struct{}),
	}
	if h.slots == 0 {
		h.slots = max(4, 2*runtime.GOMAXPROCS(0))
	}
	if h.log == nil {
		h.log = slog.New(slog.DiscardHandler)
	}
	if h.engine != Interpreter {
		h.engine = Compiler
		var err error
		if h.compiler, err = newCompiler(cfg.Dir); err != nil {
			h.log.Warn("policies run interpreted, which is slower: the compiler does not work here", "error", err)
			h.engine = Interpreter
		}
	}
	h.ctx, h.end = context.WithCancel(context.Background())
	return h, nil
}

// Close ends all policies once their calls have ended.
func (h *Host) Close() error {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return nil
	}
	h.closed = true
	var ended []*runner
	for _, p := range h.policies {
		ended = append(ended, p.end(nil)...)
	}
	h.policies = map[string]*policy{}
	h.mu.Unlock()
	h.end()
	release(ended)
	h.work.Wait()
	if h.compiler == nil {
		return nil
	}
	return h.compiler.dir.remove()
}

// end removes the versions that are not kept, and returns their runners, which the caller must release.
func (p *policy) end(keep func(sum string) bool) (ended []*runner) {
	for sum, l := range p.versions {
		if keep != nil && keep(sum) {
			continue
		}
		if l.runner != nil {
			ended = append(ended, l.runner)
		}
		delete(p.versions, sum)
	}
	return ended
}

func release(runners []*runner) {
	for _, r := range runners {
		r.release()
	}
}

// background runs work that Close waits for. It returns false if the host is closed.
func (h *Host) background(work func()) bool {
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.closed {
		return false
	}
	h.work.Go(work)
	return true
}

// leading returns the store, once there is one.
func (h *Host) leading() (Store, error) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	switch {
	case h.closed:
		return nil, engine.ErrClosed
	case h.store == nil:
		return nil, engine.ErrNotLeader
	}
	return h.store, nil
}

// Lead must be called each time this replica becomes the leader, and again if it fails: requests wait until it has read
// the policies. It loads those that semaphores are bound to; the others are loaded when they are needed. Versions that
// ran here before go on running. The errors are those of the store. A policy that cannot be loaded is only logged.
func (h *Host) Lead(ctx context.Context, s Store) error {
	h.forget(s)
	if err := h.learn(ctx, s); err != nil {
		return fmt.Errorf("read the policies: %w", err)
	}
	uses, err := readUses(ctx, s)
	if err != nil {
		return fmt.Errorf("read which semaphores have policies: %w", err)
	}
	for _, shadow := range []bool{false, true} { // first the policies that decide
		for name, users := range uses {
			seen := map[string]bool{}
			for _, u := range users {
				if u.Shadow != shadow || seen[u.Version] {
					continue
				}
				seen[u.Version] = true
				if r, err := h.runner(ctx, name, u.Version); err == nil {
					r.release()
				} else if ctx.Err() != nil {
					return ctx.Err()
				} else {
					h.log.Error("a semaphore has a policy that cannot run",
						"semaphore", u.Semaphore, "policy", name, "error", err)
				}
			}
		}
	}
	return nil
}

// forget makes requests wait until the policies have been read again.
func (h *Host) forget(s Store) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.store = s
	h.ledAt = time.Now()
	if h.isKnown() {
		h.known = make(chan struct{})
	}
}

// isKnown reports whether the policies have been read. mu is held.
func (h *Host) isKnown() bool {
	select {
	case <-h.known:
		return true
	default:
		return false
	}
}

// learn reads the policies. Versions that still exist go on running. Those that could not be loaded are tried again:
// the reason may have been that there was no leader.
func (h *Host) learn(ctx context.Context, s Store) error {
	h.changing.Lock()
	defer h.changing.Unlock()
	records, err := readAllRecords(ctx, s)
	if err != nil {
		return err
	}
	var ended []*runner
	h.mu.Lock()
	for name, p := range h.policies {
		if records[name] == nil {
			ended = append(ended, p.end(nil)...)
			delete(h.policies, name)
			h.decisions.drop(name)
		}
	}
	for name, r := range records {
		p := h.set(name, r)
		ended = append(ended, p.end(func(sum string) bool { return r.has(sum) && p.versions[sum].err == nil })...)
	}
	if !h.isKnown() {
		close(h.known)
	}
	h.mu.Unlock()
	release(ended)
	return nil
}

// set notes the record of a policy. mu is held.
func (h *Host) set(name string, r *record) *policy {
	p := h.policies[name]
	if p == nil {
		p = &policy{versions: map[string]*loaded{}, meter: newMeter()}
		h.policies[name] = p
	}
	p.record = r
	return p
}

// running returns the runner of a version, or nil if it does not run. The caller must release it. "" is the version in
// use.
func (h *Host) running(name, version string) *runner {
	h.mu.RLock()
	defer h.mu.RUnlock()
	p := h.policies[name]
	if p == nil || !h.isKnown() {
		return nil
	}
	sum, _ := p.find(version)
	l := p.versions[sum]
	if l == nil || l.runner == nil {
		return nil
	}
	l.runner.refs.Add(1)
	return l.runner
}

// runner is like running, but loads the version if necessary.
func (h *Host) runner(ctx context.Context, name, version string) (*runner, error) {
	for {
		if r := h.running(name, version); r != nil {
			return r, nil
		}
		wait, err := h.load(name, version)
		if err != nil {
			return nil, err
		}
		select {
		case <-wait:
		case <-ctx.Done():
			return nil, errorf(ErrUnavailable, "the policy %q is still being loaded", name)
		}
	}
}

// load starts to load a version unless that is under way, and returns a channel that is closed when it is done.
func (h *Host) load(name, version string) (wait <-chan struct{}, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.policies[name]
	switch {
	case h.closed:
		return nil, engine.ErrClosed
	case !h.isKnown():
		return h.known, nil
	case p == nil:
		return nil, unknown(name)
	}
	sum, err := p.find(version)
	if err != nil {
		return nil, err
	}
	l := p.versions[sum]
	if l != nil && l.err != nil && time.Since(l.at) < loadRetryDelay {
		return nil, l.err
	}
	if l == nil || l.err != nil {
		l = &loaded{done: make(chan struct{})}
		p.versions[sum] = l
		s := h.store
		h.work.Go(func() { h.start(s, name, sum, l) })
	}
	return l.done, nil
}

// start loads a version. If it is not compiled yet, it is interpreted at first, since it takes seconds to compile a
// module of Go.
func (h *Host) start(s Store, name, sum string, l *loaded) {
	first := h.engine
	if first == Compiler && !h.compiler.has(sum) {
		first = Interpreter
	}
	module, err := readModule(h.ctx, s, name, sum)
	if err == nil {
		err = h.run(first, name, sum, module, l)
	}
	h.mu.Lock()
	l.err = err
	l.at = time.Now()
	h.mu.Unlock()
	close(l.done)
	if err == nil && first != h.engine {
		for err = ErrBusy; errors.Is(err, ErrBusy); {
			err = h.run(h.engine, name, sum, module, l)
		}
	}
	if err != nil && h.ctx.Err() == nil {
		h.log.Error("a policy could not be loaded, or is only interpreted", "policy", name, "sha256", sum, "error", err)
	}
}

// run runs a version from now on. If it ran already, the new runner replaces the old one. A version that was dropped
// meanwhile is not run.
func (h *Host) run(by Engine, name, sum string, module []byte, l *loaded) error {
	program, err := h.compile(h.ctx, by, sum, module)
	if err != nil {
		return err
	}
	if b := builtins[name]; b != nil && b.record.has(sum) {
		program.builtin = name
	}
	run := newRunner(sum, program, h.slots, h.background)
	if old := h.running(name, sum); old != nil {
		run.warm(old)
		old.release()
	}
	h.mu.Lock()
	ended := run
	if p := h.policies[name]; p != nil && p.versions[sum] == l {
		run.meter = p.meter
		ended = l.runner
		l.runner = run
	}
	h.mu.Unlock()
	if ended != nil {
		ended.release()
	}
	return nil
}

// warm prepares a new version: it makes an instance for each bound configuration, and as many as the previous version
// has.
func (h *Host) warm(run *runner, name string, uses []use) error {
	seen := map[string]bool{}
	for _, u := range uses {
		if u.Shadow || u.Version != "" || seen[u.config] {
			continue
		}
		seen[u.config] = true
		if err := run.prepare(u.config); err != nil {
			return refuse(
				StageInstantiate,
				err.Error(),
				fmt.Sprintf("a module that takes the configuration of the semaphore %q", u.Semaphore),
				"store it as inactive, and first pin each such binding to it, with a configuration that it accepts",
			)
		}
	}
	if old := h.running(name, ""); old != nil {
		run.warm(old)
		old.release()
	}
	return nil
}

// install makes an uploaded version the one in use, and ends the others, except those that bindings name.
func (h *Host) install(name string, r *record, run *runner, uses []use) {
	done := make(chan struct{})
	close(done)
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		run.release()
		return
	}
	p := h.set(name, r)
	run.meter = p.meter
	ended := p.end(func(sum string) bool {
		return sum != run.sum && r.has(sum) && named(uses, sum)
	})
	p.versions[run.sum] = &loaded{runner: run, done: done}
	h.mu.Unlock()
	release(ended)
}

// drop ends a deleted policy.
func (h *Host) drop(name string) {
	h.mu.Lock()
	var ended []*runner
	if p := h.policies[name]; p != nil {
		ended = p.end(nil)
		delete(h.policies, name)
		h.decisions.drop(name)
	}
	if b := builtins[name]; b != nil {
		h.set(name, b.record)
	}
	h.mu.Unlock()
	release(ended)
}

// describe returns all that is known about a policy.
func (h *Host) describe(name string, r *record, uses []use) Policy {
	p := Policy{Name: name, Rev: r.Rev, Versions: r.Versions, UsedBy: []Use{}, State: "idle", Builtin: r.builtin}
	for _, u := range uses {
		p.UsedBy = append(p.UsedBy, u.Use)
	}
	h.mu.RLock()
	defer h.mu.RUnlock()
	here := h.policies[name]
	if here == nil {
		here = &policy{meter: newMeter()}
	}
	metrics := here.meter.read()
	p.Calls = metrics.Calls
	p.Seconds = metrics.Time.Seconds()
	p.Failures = metrics.Failures
	h.decisions.describe(&p, r, uses, h.ledAt)
	switch l := here.versions[r.Versions[0].SHA256]; {
	case l == nil:
	case l.runner != nil:
		p.State = "ready"
	case l.err != nil:
		p.State = "failed"
		p.Reason = l.err.Error()
	default:
		p.State = "loading"
	}
	return p
}

// Metrics returns the metrics of each policy, by name; of a built-in one only once it was needed.
func (h *Host) Metrics() map[string]Metrics {
	h.mu.RLock()
	defer h.mu.RUnlock()
	all := make(map[string]Metrics, len(h.policies))
	for name, p := range h.policies {
		if p.builtin == nil || len(p.versions) > 0 {
			all[name] = p.meter.read()
		}
	}
	return all
}
