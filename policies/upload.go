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

	"github.com/permitd/permitd/policies/wasm"
)

// Refusal says why a module was refused. Its texts may be shown to the user who uploaded the module.
type Refusal = wasm.Refusal

func refuse(stage, got, want, hint string) *Refusal {
	return &Refusal{Stage: stage, Got: got, Want: want, Hint: hint}
}

// Stages of an upload, the cheap checks first. Those of package wasm come first.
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
	// WarningFaults means that some requests of the trial failed. The last fault follows.
	WarningFaults = "faults"
	// WarningConfiguration means that configure refuses an empty configuration, so there was no trial.
	WarningConfiguration = "needs_configuration"
	// WarningConstructors means that nothing calls the constructors of a module in C or C++. Advice follows.
	WarningConstructors = "constructors"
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

// skipsConstructors reports whether a module expects its host to run its constructors, as one that is linked with
// --export-all does. The host does not, since stored modules would change their answers.
func skipsConstructors(module []byte) bool {
	m, err := wasm.Parse(module)
	if err != nil {
		return false
	}
	_, initializes := m.ExportedFunc(exportInitialize) // An optimizer may have inlined the constructors there.
	return !initializes && m.LeavesToHost("__wasm_call_ctors")
}

// compile checks a module and makes a program of it. If the compiler fails through no fault of the module, as with a
// full disk, the program is interpreted.
func (h *Host) compile(ctx context.Context, by Engine, sum string, module []byte) (*program, error) {
	m, interruptible, err := inspect(module)
	if err != nil {
		return nil, err
	}
	if by == Compiler {
		p, err := h.compiler.compile(ctx, sum, m, interruptible)
		_, refused := errors.AsType[*Refusal](err)
		if err == nil || refused || errors.Is(err, ErrBusy) || ctx.Err() != nil {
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
		if i.Kind != wasm.Function {
			return refuse(
				StageImports, fmt.Sprintf("the %s %s", i.Kind, got), "functions only",
				fmt.Sprintf("define the %s in the module: no --import-%[1]s", i.Kind),
			)
		}
		want, served := importable(i.Module, i.Name)
		if !served {
			return refuse(StageImports, "the function "+got, importableFrom(i.Module), importHint(i))
		}
		if want != i.Type {
			return refuse(StageImports, got+" "+i.Type.String(), want.String(), "declare the import with this type")
		}
	}
	return nil
}

// importable returns the type of a function that modules may import.
func importable(module, name string) (wasm.FuncType, bool) {
	if module == wasiModule {
		of, served := wasiFunctions()[name]
		return of, served
	}
	for _, f := range map[string][]hostFunction{hostModule: hostFunctions, abortModule: envFunctions}[module] {
		if f.name == name {
			return f.funcType, true
		}
	}
	return wasm.FuncType{}, false
}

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
	return fmt.Sprintf("functions of %s, %s, or %s.abort", hostModule, wasiModule, abortModule)
}

// importHint returns what usually causes an import that does not exist.
func importHint(i wasm.Import) string {
	switch {
	case i.Module == "gojs" || i.Module == "go":
		return "build with GOOS=wasip1, not GOOS=js"
	case strings.HasPrefix(i.Module, "__wbindgen_"), i.Module == "wbg":
		return wasm.HintBindgen
	case i.Module == abortModule && i.Name == "seed":
		return "seed comes from Math.random, which policies do not have"
	case i.Module == abortModule:
		return "the linker did not find this function: is a source file or a library missing?"
	case strings.HasPrefix(i.Module, "wasi:"), i.Module == "wasi_unstable":
		return "build for WASI preview 1"
	case strings.HasPrefix(i.Module, "permitd_v"):
		return fmt.Sprintf("this server speaks version %d of the ABI", abiVersion)
	}
	return ""
}

// exportsWanted are the functions that the host calls.
var exportsWanted = []struct {
	name     string
	of       wasm.FuncType
	required bool
	hint     string
}{
	{
		exportABIMarker, signature("", ""), true,
		"export an empty function with this name: it says for which ABI the module was written",
	},
	{exportEvaluate, signature("IIII", "I"), true, "requested, limit, available and waiting in, the weight out"},
	{exportConfigure, signature("", "i"), false, "0 says that the configuration is fine"},
	{exportInitialize, signature("", ""), false, ""},
}

func checkExports(m *wasm.Module) *Refusal {
	if !m.ExportsMemory(exportMemory) {
		return refuse(StageExports, "no memory", "one memory, exported as "+quote(exportMemory),
			"linkers export it unless told otherwise")
	}
	if _, command := m.ExportedFunc("_start"); command {
		return refuse(
			StageExports, "a command, with _start", "a reactor, with "+exportInitialize+" or none",
			"Go: -buildmode=c-shared; clang: -nostdlib -Wl,--no-entry; Rust: --crate-type cdylib",
		)
	}
	for _, w := range exportsWanted {
		of, exported := m.ExportedFunc(w.name)
		if !exported && w.required {
			return refuse(StageExports, "no function "+w.name, w.name+" "+w.of.String(), w.hint)
		}
		if exported && of != w.of {
			return refuse(StageExports, w.name+" "+of.String(), w.name+" "+w.of.String(), w.hint)
		}
	}
	return nil
}

// quote makes text of a module printable.
func quote(s string) string { return strconv.Quote(printable([]byte(s), 128)) }

// trial tries a module with a dozen requests before it is accepted.
type trial struct {
	program *program
	report  *Report
	// answers has the first answer to each request.
	answers map[int]string
	// took is how long each call took, in nanoseconds.
	took   []int64
	differ bool
	faults int
	last   *Fault
}

// runTrial tries the module in two instances, and completes the report.
func (p *program) runTrial(report *Report) error {
	t := &trial{program: p, report: report, answers: map[int]string{}}
	for range 2 {
		if err := t.askInstance(); err != nil {
			return err
		}
	}
	if len(t.took) == 0 { // it needs a configuration
		report.Warnings = append(report.Warnings, WarningConfiguration)
		return nil
	}
	if t.faults == len(t.took) {
		return trialRefusal(StageEvaluate, t.last, "an answer to some of the trial's requests")
	}
	if t.faults > 0 {
		report.Warnings = append(report.Warnings, WarningFaults+": "+t.last.Error())
	}
	if t.differ {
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
		at := min(n, 2*len(requests)-1-n)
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
	if fault == nil || fault.Kind == FaultBadResult {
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
		t.differ = true
	}
	if a.Fault != nil {
		t.faults++
		t.last = a.Fault
	}
	return a.Fault
}

func trialRefusal(stage string, f *Fault, want string) *Refusal {
	return refuse(stage, f.Error(), want, "permitd policy eval runs it with requests of your own")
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
