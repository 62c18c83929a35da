package policies

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies/wasm"
)

// This file checks an uploaded module, so that its author hears of a mistake before real requests fail. Host.build
// parses the module, checks its imports and exports, compiles it, and runs it on sample requests, which is the trial.

// Refusal says why a module was refused. Its texts may be shown to the user who uploaded the module.
type Refusal = wasm.Refusal

func refuse(stage, got, want, hint string) *Refusal {
	return &Refusal{Stage: stage, Got: got, Want: want, Hint: hint}
}

// These are values of Refusal.Stage, in the order of the checks. The stages of package wasm come before them.
const (
	StageImports     = "imports"
	StageExports     = "exports"
	StageCompile     = "compile"
	StageInstantiate = "instantiate"
	StageEvaluate    = "evaluate"
)

// Report is what the checks found out about a module.
type Report struct {
	// The SHA-256 of the module, which names this version.
	SHA256 string `json:"sha256"`
	// The version of the policy ABI that the module uses.
	ABI int `json:"abi"`
	// The size of the module, in bytes.
	Size int `json:"size"`
	// The memory of one instance after it has answered, in bytes.
	Memory int `json:"memory"`
	// How long the module took to compile, in milliseconds.
	CompileMS int64 `json:"compile_ms"`
	// How long an instance took to start, in microseconds.
	InstantiateUS int64 `json:"instantiate_us"`
	// The median time of the trial calls at the upload, in nanoseconds. It is 0 if there was no trial.
	EvaluateNS int64 `json:"evaluate_ns"`
	// What is allowed in the module, but probably a mistake.
	Warnings []string `json:"warnings,omitempty"`
}

// Warnings of a Report.
const (
	// WarningNondeterministic means that the same request was answered differently.
	WarningNondeterministic = "nondeterministic"
	// WarningFaults means that some requests of the trial failed. The last fault is appended.
	WarningFaults = "faults"
	// WarningConfiguration means that configure refuses an empty configuration, so there was no trial.
	WarningConfiguration = "needs_configuration"
	// WarningConstructors means that nothing calls the constructors of a module in C or C++. Advice is appended.
	WarningConstructors = "constructors"
	// WarningSlow means that the compiled module exceeds the timeout of a binding, or the default. Advice is appended.
	// A Policy lacks this warning while its bindings have longer timeouts.
	WarningSlow = "slow"
)

// build makes all checks of a module, and compiles it. The error is a *Refusal if the module is at fault.
func (h *Host) build(ctx context.Context, module []byte) (*program, Report, error) {
	hash := sha256.Sum256(module)
	report := Report{SHA256: hex.EncodeToString(hash[:]), ABI: abiVersion, Size: len(module)}
	began := time.Now()
	p, err := h.compile(ctx, h.engine, report.SHA256, module)
	if err != nil {
		return nil, report, err
	}
	p.takesZone = isHours(report.SHA256)
	report.CompileMS = time.Since(began).Milliseconds()
	if err := p.runTrial(&report); err != nil {
		p.close()
		return nil, report, err
	}
	if skipsConstructors(module) {
		report.Warnings = append(report.Warnings, WarningConstructors+
			": nothing calls __wasm_call_ctors, so they never run; "+
			"link with -mexec-model=reactor, or with -nostdlib call it from an exported _initialize")
	}
	return p, report, nil
}

// strictestBinding returns the timeout and the configuration of the binding that has the shortest timeout, among those
// that follow the active version of the policy name. Without such a binding, it returns the defaults.
func strictestBinding(ctx context.Context, s Store, name string) (strictest engine.Binding) {
	uses, _ := readUses(ctx, s) // The caller reads the store again, and reports its errors.
	for _, u := range uses[name] {
		if u.Version == "" && (strictest.Timeout == 0 || u.timeout < strictest.Timeout) {
			strictest = engine.Binding{Config: u.config, Timeout: u.timeout}
		}
	}
	return strictest
}

// warnIfSlow returns a warning if one of the requests keeps timing out with the settings b. An interpreted program gets
// none, because its speed says little about that of compiled code.
func (p *program) warnIfSlow(b engine.Binding, requests []request) (warnings []string) {
	if p.cache == nil {
		return nil
	}
	run := newSerialRunner("", p)
	defer run.closePool()
	if run.prepare(b.Config) != nil {
		return nil // Other checks report a module that does not start.
	}
	for at := range requests {
		if a := run.evaluatePatiently(&b, &requests[at]); a.timedOut() {
			return []string{fmt.Sprintf("%s%v, so requests fail with that timeout; a binding's timeout can be up to %v",
				slowPrefix, timeoutOf(&b), TimeoutMax)}
		}
	}
	return nil
}

// slowPrefix precedes the timeout in a WarningSlow. Stored versions have that text, so it must not change.
const slowPrefix = WarningSlow + ": the module needs more than "

// withoutOutdatedWarnings returns a copy of a policy's versions. It leaves out a WarningSlow if all bindings that may
// run that version now have a longer timeout than the one that the module exceeded.
func withoutOutdatedWarnings(versions []Version, uses []use) []Version {
	versions = slices.Clone(versions)
	for i, v := range versions {
		var timeouts []time.Duration
		for _, u := range uses {
			if strings.HasPrefix(v.SHA256, u.Version) {
				timeouts = append(timeouts, u.timeout)
			}
		}
		versions[i].Warnings = slices.DeleteFunc(slices.Clone(v.Warnings), func(warning string) bool {
			text, _, _ := strings.Cut(strings.TrimPrefix(warning, slowPrefix), ",")
			exceeded, err := time.ParseDuration(text)
			return err == nil && len(timeouts) > 0 && slices.Min(timeouts) > exceeded
		})
	}
	return versions
}

// skipsConstructors reports whether a module expects its host to run its C or C++ constructors, as one that is linked
// with --export-all does. The host never runs them, because that could change the answers of modules already stored.
func skipsConstructors(module []byte) bool {
	m, err := wasm.Parse(module)
	if err != nil {
		return false
	}
	_, initializes := m.ExportedFunc(exportInitialize) // An optimizer may have inlined the constructors there.
	return !initializes && m.LeavesToHost("__wasm_call_ctors")
}

// compile checks a module and makes a program of it. If the compiler fails through no fault of the module, as with a
// full disk, the program is interpreted. Two such errors are returned instead. ErrBusy is temporary, and
// ErrCompilerStart is a bug in the embedding program, which its author must see.
func (h *Host) compile(ctx context.Context, engineKind Engine, sum string, module []byte) (*program, error) {
	m, interruptible, err := inspect(module)
	if err != nil {
		return nil, err
	}
	if engineKind == Compiler {
		p, err := h.compiler.compile(ctx, sum, m, interruptible)
		_, refused := errors.AsType[*Refusal](err)
		if err == nil || refused || errors.Is(err, ErrBusy) || errors.Is(err, ErrCompilerStart) || ctx.Err() != nil {
			return p, err
		}
		h.log.Warn("a policy runs interpreted, which is slower: the compiler does not work here",
			"sha256", sum, "error", err)
	}
	p, err := newProgram(Interpreter, "", m, interruptible)
	if err != nil {
		line, _, _ := strings.Cut(err.Error(), "\n")
		got := printable([]byte(line), detailMax)
		return nil, refuse(StageCompile, got, "a valid module", "check it with wasm-validate")
	}
	return p, nil
}

// inspect makes the checks that need no compiler, and returns the code to be compiled.
func inspect(module []byte) (*wasm.Module, []byte, error) {
	m, err := wasm.Parse(module)
	if err != nil {
		return nil, nil, err
	}
	if refusal := checkImports(m); refusal != nil {
		return nil, nil, refusal
	}
	if refusal := checkExports(m); refusal != nil {
		return nil, nil, refusal
	}
	interruptible, err := m.Interruptible()
	return m, interruptible, err
}

func checkImports(m *wasm.Module) *Refusal {
	for _, i := range m.Imports {
		got := quote(i.Module) + " " + quote(i.Name)
		// The later checks would refuse such an import too, but with a less helpful message.
		if i.Kind != wasm.Function {
			return refuse(
				StageImports, fmt.Sprintf("the %s %s", i.Kind, got), "functions only",
				fmt.Sprintf("define the %s in the module: no --import-%[1]s", i.Kind),
			)
		}
		want, provided := importable(i.Module, i.Name)
		if !provided {
			return refuse(StageImports, "the function "+got, importableFrom(i.Module), importHint(i))
		}
		if want != i.Type {
			hint := "declare the import with the type " + want.String()
			return refuse(StageImports, got+" "+i.Type.String(), want.String(), hint)
		}
	}
	return nil
}

// importable returns the type of a function that modules may import.
func importable(module, name string) (wasm.FuncType, bool) {
	if module == wasiModule {
		funcType, provided := wasiFunctions()[name]
		return funcType, provided
	}
	byModule := map[string][]hostFunction{hostModule: hostFunctions, envModule: envFunctions}
	for _, f := range byModule[module] {
		if f.name == name {
			return f.funcType, true
		}
	}
	return wasm.FuncType{}, false
}

// importableFrom describes what may be imported from module, for Refusal.Want.
func importableFrom(module string) string {
	switch module {
	case hostModule:
		var names []string
		for _, f := range hostFunctions {
			names = append(names, f.name)
		}
		return "one of " + strings.Join(names, ", ")
	case wasiModule:
		return "a function of WASI preview 1"
	}
	return fmt.Sprintf("functions of %s, %s, or %s.abort", hostModule, wasiModule, envModule)
}

// importHint returns what usually causes an import that does not exist.
func importHint(i wasm.Import) string {
	switch {
	case i.Module == "gojs" || i.Module == "go":
		return "build with GOOS=wasip1, not GOOS=js"
	case strings.HasPrefix(i.Module, "__wbindgen_"), i.Module == "wbg":
		return wasm.HintBindgen
	case i.Module == envModule && i.Name == "seed":
		return "seed comes from Math.random, which policies do not have"
	case i.Module == envModule:
		return "the linker did not find a function: is a source file or a library missing?"
	case strings.HasPrefix(i.Module, "wasi:"), i.Module == "wasi_unstable":
		return "build for WASI preview 1"
	case strings.HasPrefix(i.Module, "permitd_v"):
		return fmt.Sprintf("this server supports version %d of the ABI", abiVersion)
	}
	return ""
}

// exportsWanted are the functions that the host looks for. In a signature, i stands for i32 and I for i64.
var exportsWanted = []struct {
	name     string
	funcType wasm.FuncType
	required bool
	hint     string
}{
	{
		name: exportABIMarker, funcType: signature("", ""), required: true,
		hint: "export an empty function " + exportABIMarker + ", which declares the module's ABI version",
	},
	{
		name: exportEvaluate, funcType: signature("IIII", "I"), required: true,
		hint: "export evaluate, which takes requested, limit, available and waiting, and returns the weight",
	},
	{name: exportConfigure, funcType: signature("", "i"), hint: "let configure return 0 for a valid configuration"},
	{name: exportInitialize, funcType: signature("", "")},
}

func checkExports(m *wasm.Module) *Refusal {
	if !m.ExportsMemory(exportMemory) {
		return refuse(StageExports, "no memory", "one memory, exported as "+quote(exportMemory),
			"export the memory, as linkers do unless told otherwise")
	}
	if _, command := m.ExportedFunc("_start"); command {
		return refuse(
			StageExports, "a command, with _start", "a reactor, with "+exportInitialize+" or none",
			"build it as a library. Go: -buildmode=c-shared; clang: -nostdlib -Wl,--no-entry; Rust: --crate-type cdylib",
		)
	}
	for _, w := range exportsWanted {
		funcType, exported := m.ExportedFunc(w.name)
		if !exported && w.required {
			return refuse(StageExports, "no function "+w.name, w.name+" "+w.funcType.String(), w.hint)
		}
		if exported && funcType != w.funcType {
			return refuse(StageExports, w.name+" "+funcType.String(), w.name+" "+w.funcType.String(), w.hint)
		}
	}
	return nil
}

// quote quotes the first 128 bytes of a name from a module, without control characters.
func quote(s string) string { return strconv.Quote(printable([]byte(s), 128)) }

// trial tries a module with a dozen requests before it is accepted.
type trial struct {
	program *program
	report  *Report
	// answers has the first answer to each request.
	answers map[int]string
	// took is how long each call took, in nanoseconds.
	took             []int64
	nondeterministic bool
	faults           int
	lastFault        *Fault
}

// runTrial tries the module in two instances, and completes the report.
func (p *program) runTrial(report *Report) error {
	t := &trial{program: p, report: report, answers: map[int]string{}}
	for range 2 {
		if err := t.askInstance(); err != nil {
			return err
		}
	}
	if len(t.took) == 0 { // No call was made, because the module does not start without a configuration.
		report.Warnings = append(report.Warnings, WarningConfiguration)
		return nil
	}
	if t.faults == len(t.took) {
		return trialRefusal(StageEvaluate, t.lastFault, "an answer to some of the trial's requests")
	}
	if t.faults > 0 {
		report.Warnings = append(report.Warnings, WarningFaults+": "+t.lastFault.Error())
	}
	if t.nondeterministic {
		report.Warnings = append(report.Warnings, WarningNondeterministic)
	}
	slices.Sort(t.took)
	report.EvaluateNS = t.took[len(t.took)/2]
	return nil
}

// askInstance makes all requests twice in a new instance, the second time in reverse order, which shows whether the
// answers depend on the number of calls. In the same order, a module that denies each third call would seem stable.
func (t *trial) askInstance() error {
	i, err := t.start()
	defer func() {
		if i != nil {
			i.close()
		}
	}()
	requests := trialRequests()
	for n := 0; n < 2*len(requests) && i != nil; n++ {
		at := min(n, 2*len(requests)-1-n) // With three requests, that is 0, 1, 2, 2, 1, 0.
		fault := t.trySample(i, at, &requests[at])
		if fault == nil {
			t.report.Memory = int(i.module.Memory().Size())
			continue
		}
		i.close()
		if fault.Kind == FaultTimeout {
			i = nil
			return trialRefusal(StageEvaluate, fault, "an answer in "+startAndTrialTimeout.String())
		}
		i, err = t.start()
	}
	return err
}

// start makes an instance without a configuration. If the module needs one, start returns neither an instance nor an
// error.
func (t *trial) start() (*instance, error) {
	began := time.Now()
	i, _, err := t.program.instantiateWithRetry("")
	t.report.InstantiateUS = time.Since(began).Microseconds()
	fault, _ := errors.AsType[*Fault](err)
	if fault == nil || fault.Kind == FaultBadResult { // With FaultBadResult, configure has refused, and i is nil.
		return i, nil
	}
	return nil, trialRefusal(StageInstantiate, fault, "an instance in "+startAndTrialTimeout.String())
}

// trySample evaluates the sample request with the index at, and notes how long it took and whether its answer has
// changed.
func (t *trial) trySample(i *instance, at int, r *request) *Fault {
	a, _ := i.answer(r, startAndTrialTimeout)
	t.took = append(t.took, a.EvaluateNS)
	a.EvaluateNS = 0
	a.Logs = nil
	answer := a.String()
	if first, ok := t.answers[at]; !ok {
		t.answers[at] = answer
	} else if first != answer {
		t.nondeterministic = true
	}
	if a.Fault != nil {
		t.faults++
		t.lastFault = a.Fault
	}
	return a.Fault
}

func trialRefusal(stage string, f *Fault, want string) *Refusal {
	r := refuse(stage, f.Error(), want, "find the fault with `permitd policy eval FILE`, and upload it again")
	r.Fault = f
	return r
}

// trialRequests are ordinary requests and some extreme ones.
func trialRequests() []request {
	now := time.Date(2026, 1, 5, 12, 0, 0, 0, time.UTC)
	gold := map[string]string{"tier": "gold"}
	silver := map[string]string{"tier": "silver", "tenant": "a"}
	requests := []request{
		{requested: 1, limit: 10, available: 10},
		{requested: 1, limit: 10, available: 10, attributes: gold},
		{requested: 1, limit: 10, available: 10, attributes: silver},
		{requested: 1, limit: 10, available: 0, waiting: 25},
		{requested: 1, limit: 10, available: 2, attributes: gold},
		{requested: 2, limit: 10, available: 2, waiting: 1, attributes: silver},
		{requested: 10, limit: 10, available: 10},
		{requested: 1, limit: 1, available: 1},
		{requested: 1, limit: 1, available: 0, waiting: 1, attributes: gold},
		{requested: 10_000, limit: 1_000_000, available: 500_000, waiting: 100_000},
		{requested: 1, limit: 1_000_000, available: 1_000_000, attributes: silver},
		{requested: 5, limit: 100, available: 20, waiting: 3, attributes: map[string]string{"tier": "", "tenant": "b"}},
	}
	for i := range requests {
		r := &requests[i]
		r.semaphore = "trial"
		r.client = "trial"
		r.holder = "trial"
		r.id = "trial"
		r.now = now
		r.ttlMax = time.Hour
	}
	return requests
}
