package policies

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

func tryPut(t *testing.T, h *Host, name string, module []byte, c Change) (Policy, bool, error) {
	t.Helper()
	return h.Put(t.Context(), name, module, c)
}

func TestAPolicyKeepsFiveVersionsAndGoesBack(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	var sums []string
	for n := range int64(7) {
		p := put(t, h, "p", answers(n+1))
		sums = append(sums, p.Versions[0].SHA256)
		if p.Rev != n+1 || p.State != "ready" {
			t.Errorf("got the rev %d and the state %s, want %d and ready", p.Rev, p.State, n+1)
		}
		if p.Versions[0].By != "test" || p.Versions[0].Memory != 1<<16 || p.Versions[0].ABI != 1 {
			t.Errorf("got %+v, want a version by test with 65536 bytes of memory and ABI 1", p.Versions[0])
		}
	}
	kept := func(p Policy) (sums []string) {
		for _, v := range p.Versions {
			sums = append(sums, v.SHA256)
		}
		return sums
	}
	p, err := h.Get(t.Context(), "p")
	want := slices.Clone(sums[2:])
	slices.Reverse(want)
	if err != nil || !slices.Equal(kept(p), want) {
		t.Errorf("kept %v, want %v; %v", kept(p), want, err)
	}
	if slices.Sort(want); !slices.Equal(s.modules(), want) {
		t.Errorf("the store has %v, want %v", s.modules(), want)
	}
	for _, version := range []string{sums[0], sums[3][:7], sums[3][1:], sums[3] + "0"} {
		if _, err := h.Revert(t.Context(), "p", version, Change{}); !errors.Is(err, ErrUnknownVersion) {
			t.Errorf("back to %q: got %v, want %v", version, err, ErrUnknownVersion)
		}
	}
	p, err = h.Revert(t.Context(), "p", sums[3][:8], Change{By: "anna", IfRev: 7})
	if err != nil {
		t.Fatal(err)
	}
	if p.Versions[0].SHA256 != sums[3] || p.Versions[0].By != "test" {
		t.Errorf("got the version %s by %s, want %s by test", p.Versions[0].SHA256, p.Versions[0].By, sums[3])
	}
	if p.Rev != 8 || len(p.Versions) != 5 {
		t.Errorf("got the rev %d and %d versions, want 8 and 5", p.Rev, len(p.Versions))
	}
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 4 {
		t.Errorf("got %v, want the weight 4", a)
	}
	if module, err := h.Module(t.Context(), "p", ""); err != nil || !bytes.Equal(module, answers(4)) {
		t.Errorf("got the module %x, %v; want %x", module, err, answers(4))
	}
	if _, err := h.Revert(t.Context(), "q", sums[3], Change{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
}

func TestABindingMayNameAVersion(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	first := put(t, h, "p", answers(1)).Versions[0].SHA256
	b := engine.Binding{Name: "p", Version: first}
	if err := h.CheckBinding(t.Context(), b); err != nil {
		t.Error(err)
	}
	s.bind("db", b, engine.Binding{})
	for n := range int64(VersionsKept + 1) {
		put(t, h, "p", answers(n+2))
		if a := ask(h, b, 1); a.Weight != 1 {
			t.Errorf("got %v, want the weight 1", a)
		}
		if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != n+2 {
			t.Errorf("the newest: got %v, want the weight %d", a, n+2)
		}
	}
	b.Version = first[1:]
	if err := h.CheckBinding(t.Context(), b); !errors.Is(err, ErrUnknownVersion) {
		t.Errorf("got %v, want %v", err, ErrUnknownVersion)
	}
}

func TestConditionsOfAChangeAreKept(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mismatch := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, semaphore.ErrRevMismatch) {
			t.Errorf("%s: got %v, want %v", what, err, semaphore.ErrRevMismatch)
		}
	}
	_, _, err := tryPut(t, h, "p", answers(1), Change{IfRev: 3})
	mismatch("a revision of what is not there", err)
	p, created, err := tryPut(t, h, "p", answers(1), Change{IfAbsent: true})
	if err != nil || !created {
		t.Errorf("the first upload: got %+v, %v, created %v; want it created", p, err, created)
	}
	if again, created, err := tryPut(t, h, "p", answers(1), Change{IfAbsent: true}); err != nil || created || again.Rev != p.Rev {
		t.Errorf("the repeated upload: got %+v, %v, created %v; want the existing revision %d",
			again, err, created, p.Rev)
	}
	_, _, err = tryPut(t, h, "p", answers(2), Change{IfAbsent: true})
	mismatch("there is one", err)
	_, _, err = tryPut(t, h, "p", answers(1), Change{IfRev: p.Rev + 1})
	mismatch("a revision that there has not been", err)
	_, _, err = tryPut(t, h, "p", answers(2), Change{IfRev: p.Rev + 1})
	mismatch("the same for another module", err)
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
	mismatch("a deletion", h.Delete(t.Context(), "p", Change{IfRev: p.Rev + 1}))
	if err := h.Delete(t.Context(), "p", Change{IfRev: p.Rev}); err != nil {
		t.Error(err)
	}
	if err := h.Delete(t.Context(), "p", Change{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
	if p := put(t, h, "p", answers(1)); p.Rev != 3 {
		t.Errorf("got the revision %d after a deletion, want 3", p.Rev)
	}
}

func TestNamesAndSizesAreBounded(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	for _, name := range []string{"", strings.Repeat("x", 201), "a\nb", "\xff", "a\u202eb"} {
		if _, _, err := tryPut(t, h, name, answers(1), Change{}); !errors.Is(err, semaphore.ErrInvalid) {
			t.Errorf("%q: got %v, want %v", name, err, semaphore.ErrInvalid)
		}
	}
	_, _, err := h.Put(t.Context(), "p", make([]byte, 9<<20), Change{})
	if refusal, _ := errors.AsType[*Refusal](err); refusal == nil || refusal.Stage != "limits" {
		t.Errorf("9 MiB: got %v, want a refusal at the stage limits", err)
	}
	put(t, h, "p", answers(1))
	for size, kept := range map[int]int{0: 2, ModulesMax / 2: 2, ModulesMax: 0} {
		put(t, h, "q", answers(1))
		s.values[policyPrefix+"large"] = fmt.Sprintf(`{"versions":[{"sha256":"x","size":%d}]}`, size)
		if p, _, err := tryPut(t, h, "q", answers(2), Change{}); len(p.Versions) != kept || kept == 0 && !errors.Is(err, ErrTooMany) {
			t.Errorf("beside %d bytes: got %d versions, %v; want %d (ErrTooMany if 0)",
				size, len(p.Versions), err, kept)
		}
		delete(s.values, policyPrefix+"large")
	}
	for n := range PoliciesMax - 2 {
		s.values[fmt.Sprint(policyPrefix, n)] = s.values[policyPrefix+"p"]
	}
	if _, _, err := tryPut(t, h, "one more", answers(1), Change{}); !errors.Is(err, ErrTooMany) {
		t.Errorf("got %v, want %v", err, ErrTooMany)
	}
}

func TestABoundPolicyIsNotDeleted(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	put(t, h, "p", answers(1))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	s.bind("gpu", engine.Binding{}, engine.Binding{Name: "p"})
	if p, err := h.Get(t.Context(), "p"); err != nil || fmt.Sprint(p.UsedBy) != "[{db  false false} {gpu  true false}]" {
		t.Errorf("got the uses %+v, %v; want db, and gpu as a shadow", p.UsedBy, err)
	}
	if err := h.Delete(t.Context(), "p", Change{}); !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), `"db"`) {
		t.Errorf("deleting a bound policy: got %v, want ErrInUse that names db", err)
	}
	s.bind("db", engine.Binding{}, engine.Binding{})
	s.bind("gpu", engine.Binding{}, engine.Binding{})
	if err := h.Delete(t.Context(), "p", Change{}); err != nil || len(s.modules()) != 0 {
		t.Errorf("deleting an unbound policy: got %v and the stored modules %v, want no error and no modules",
			err, s.modules())
	}
	if a := ask(h, engine.Binding{Name: "p"}, 1); kind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
}

func TestAnUploadIsDatedAfterAllStoredVersions(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	first := put(t, h, "p", counting()).Versions[0].At
	s.values[policyPrefix+"p"] = strings.Replace(s.values[policyPrefix+"p"], first.Format(time.RFC3339Nano), "2999-01-01T00:00:00Z", 1)
	put(t, h, "p", moody())
	p, err := h.AddVersion(t.Context(), "p", policyOf(func(*Builder) [][]byte { return [][]byte{Const64(7)} }), Change{})
	var got []string
	for _, v := range p.Versions {
		got = append(got, v.At.Format("2006 05.000"))
	}
	if want := "[2999 00.001 2999 00.000 2999 00.002]"; fmt.Sprint(got) != want {
		t.Errorf("the second, first and third upload: got the dates %v (error: %v), want %s", got, err, want)
	}
}

func TestADamagedModuleIsReplacedByTheNextUpload(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	sum := put(t, h, "p", answers(1)).Versions[0].SHA256
	put(t, h, "p", answers(2))
	s.values[modulePrefix+sum+"/000"] = "damaged"
	if _, err := h.Revert(t.Context(), "p", sum, Change{}); err == nil || !strings.Contains(err.Error(), "upload it again") {
		t.Errorf(`back to a damaged module: got %v, want an error with "upload it again"`, err)
	}
	put(t, h, "p", answers(1))
	if module, err := h.Module(t.Context(), "p", sum); err != nil || !bytes.Equal(module, answers(1)) {
		t.Errorf("after the next upload: got the module %x, %v; want %x", module, err, answers(1))
	}
}

func TestALargeModuleIsStoredInPieces(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	module := Cat(answers(1), Section(0, Text("notes"), bytes.Repeat([]byte("x"), 3*pieceMax)))
	put(t, h, "p", module)
	if s.changes < 5 {
		t.Errorf("the module was stored in %d changes, want at least 5", s.changes)
	}
	if stored, err := h.Module(t.Context(), "p", ""); err != nil || !bytes.Equal(stored, module) {
		t.Errorf("got a module of %d bytes, %v; want the same %d bytes as uploaded", len(stored), err, len(module))
	}
	s.values[modulePrefix+strings.Repeat("0", 64)+"/000"] = "of an upload that did not come to its end"
	put(t, h, "q", answers(1))
	if len(s.modules()) != 2 {
		t.Errorf("the store has the modules %v, want 2", s.modules())
	}
}

func TestANewLeaderRunsWhatIsBoundAndWhatWasUploadedMeanwhile(t *testing.T) {
	t.Parallel()
	first, s := newHost(t, Config{})
	put(t, first, "p", answers(1))
	put(t, first, "q", answers(2))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})

	second := idleHost(t, Config{})
	asked := make(chan Answer)
	go func() { asked <- ask(second, engine.Binding{Name: "p"}, 1) }() // the engine may be quicker than whoever calls Lead
	if _, err := second.List(t.Context()); !errors.Is(err, engine.ErrNotLeader) {
		t.Errorf("got %v, want %v", err, engine.ErrNotLeader)
	}
	if err := second.Lead(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if a := testenv.Receive(t, "the policy answers", asked); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
	list, err := second.List(t.Context())
	if err != nil || len(list) != 2 || list[0].State != "ready" || list[1].State != "idle" {
		t.Errorf("got %+v, %v; want two policies, ready and idle", list, err)
	}
	if a := ask(second, engine.Binding{Name: "q"}, 1); a.Weight != 2 {
		t.Errorf("got %v, want the weight 2", a)
	}
	put(t, second, "p", answers(3))
	if err := second.Delete(t.Context(), "q", Change{}); err != nil {
		t.Error(err)
	}
	if err := first.Lead(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if a := ask(first, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
	if a := ask(first, engine.Binding{Name: "q"}, 1); kind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
}

// deposed is the store of a replica that has just ceased to lead.
type deposed struct{ *memory }

func (d deposed) Read(ctx context.Context, prefix string) (map[string]string, error) {
	if strings.HasPrefix(prefix, modulePrefix) {
		return nil, engine.ErrNotLeader
	}
	return d.memory.Read(ctx, prefix)
}

func TestAPolicyThatWasLoadedWhenTheLeaderChangedIsLoadedAgain(t *testing.T) {
	t.Parallel()
	first, s := newHost(t, Config{})
	put(t, first, "p", answers(1))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	second := idleHost(t, Config{})
	for _, store := range []Store{deposed{s}, s} {
		if err := second.Lead(t.Context(), store); err != nil {
			t.Fatal(err)
		}
	}
	if a := ask(second, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
}

func TestAPolicyIsInterpretedUntilItIsCompiled(t *testing.T) {
	t.Parallel()
	first, s := newHost(t, Config{})
	put(t, first, "p", moody())
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	second := idleHost(t, Config{Engine: Compiler})
	second.compiler.childSlot <- struct{}{} // somebody else's upload
	if err := second.Lead(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if a := ask(second, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
	interpreted := second.running("p", "")
	interpreted.release()
	<-second.compiler.childSlot
	testenv.Await(t, "the compiled module runs", func() ([]any, bool) {
		if a := ask(second, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
			t.Errorf("got %v, want the weight 3", a)
		}
		now := second.running("p", "")
		now.release()
		list, err := second.List(t.Context())
		return []any{list, err}, now != interpreted
	})
	testenv.AwaitEqual(t, "the interpreted one has no references", 0, interpreted.refs.Load)
}

func TestAModuleThatRefusesABoundConfigurationIsNotPutToWork(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	put(t, h, "p", answers(1))
	s.bind("db", engine.Binding{Name: "p", Config: "x"}, engine.Binding{})
	wantsNone := configured(2, func(m *Builder) []byte {
		return Cat(Const32(0), Const32(0), Call(imported(m, hostModule, "config_get")))
	})
	_, _, err := tryPut(t, h, "p", wantsNone, Change{})
	if refusal, _ := errors.AsType[*Refusal](err); refusal == nil || refusal.Stage != StageInstantiate || !strings.Contains(refusal.Want, `"db"`) {
		t.Errorf("got %v, want a refusal at the stage instantiate that names db", err)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "x"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
}

func TestADryRunLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	if report, err := h.Check(t.Context(), moody()); err != nil || report.Size != len(moody()) || len(s.values) != 0 {
		t.Errorf("got %+v, %v and the store %v; want the size %d and an empty store",
			report, err, s.values, len(moody()))
	}
	put(t, h, "p", moody())
	for range breakerTimeouts + 1 {
		if a, err := h.Evaluate(t.Context(), "p", Question{Requested: askTrap}); err != nil || kind(a) != FaultTrap || a.EvaluateNS == 0 {
			t.Errorf("got %v, %v after %d ns; want a trap and its duration", a, err, a.EvaluateNS)
		}
	}
	if a, err := h.Evaluate(t.Context(), "p", Question{}); err != nil || a.Weight != 3 || len(h.Metrics()["p"].Calls) != 0 {
		t.Errorf("got %v, %v and the metrics %+v; want the weight 3 and no calls counted", a, err, h.Metrics())
	}
	if _, err := h.Evaluate(t.Context(), "q", Question{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
	if _, err := h.Evaluate(t.Context(), "p", Question{Limit: -1}); !errors.Is(err, semaphore.ErrInvalid) {
		t.Errorf("got %v, want %v", err, semaphore.ErrInvalid)
	}
}

func TestAModuleCanBeTriedWithoutAServer(t *testing.T) {
	t.Parallel()
	for _, e := range []Engine{Compiler, Interpreter} {
		h := idleHost(t, Config{Engine: e})
		if a, err := h.EvaluateModule(t.Context(), moody(), Question{}); err != nil || a.Weight != 3 {
			t.Errorf("%s: got %v, %v; want the weight 3", e, a, err)
		}
		_, err := h.Check(t.Context(), policyOf(func(*Builder) [][]byte { return [][]byte{Add64} }))
		if refusal, _ := errors.AsType[*Refusal](err); refusal == nil || refusal.Stage != StageCompile || strings.Contains(refusal.Got, "\n") {
			t.Errorf("%s: got %v, want a refusal in one line at the stage compile", e, err)
		}
	}
}

func TestABindingIsChecked(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	put(t, h, "p", answers(1))
	for field, b := range map[string]engine.Binding{
		"config": {Name: "p", Config: strings.Repeat("x", semaphore.ConfigMax+1)}, "timeout": {Name: "p", Timeout: time.Millisecond},
		"on_fault": {Name: "p", OnFault: "shrug"}, "isolation": {Name: "p", Isolation: "solitary"},
	} {
		if err, _ := errors.AsType[*engine.Error](h.CheckBinding(t.Context(), b)); err == nil || err.Field != field {
			t.Errorf("got %v, want an error in the field %s", err, field)
		}
	}
	if err := h.CheckBinding(t.Context(), engine.Binding{Name: "q"}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
	right := engine.Binding{Name: "p", Config: "{}", OnFault: OnFaultUnavailable, Timeout: TimeoutMin, Isolation: IsolationFresh}
	if err := h.CheckBinding(t.Context(), right); err != nil {
		t.Error(err)
	}
}

func TestAfterAnUploadEveryNewRequestSeesTheNewModule(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	h, _ := newHost(t, Config{})
	put(t, h, "p", answers(1))
	first := h.running("p", "")
	first.release()
	var newest atomic.Int64 // modules answer 1, 2, 3 …
	var all sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	for range 4 {
		all.Go(func() {
			for ctx.Err() == nil {
				least := newest.Load()
				if a := ask(h, engine.Binding{Name: "p"}, 1); kind(a) != FaultOverloaded && a.Weight < least {
					t.Errorf("got %v, want a weight of at least %d, as the last upload gives", a, least)
				}
				runtime.Gosched() // or each step of an upload waits for a time slice
			}
		})
	}
	for n := range int64(30) {
		put(t, h, "p", answers(n+2))
		newest.Store(n + 2)
	}
	stop()
	all.Wait()
	if first.refs.Load() != 0 || len(h.policies["p"].versions) != 1 {
		t.Errorf("the first version has %d references and %d versions run, want 0 and 1",
			first.refs.Load(), len(h.policies["p"].versions))
	}
}

func TestUploadsDeletionsAndCallsOfTheSameModuleAtOnce(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	var all sync.WaitGroup
	for n := range 8 {
		all.Go(func() {
			name := string(rune('a' + n%3))
			for range 5 {
				if _, _, err := tryPut(t, h, name, moody(), Change{}); err != nil {
					t.Errorf("put: %v", err)
				}
				if a := ask(h, engine.Binding{Name: name}, 1); kind(a) != FaultNotLoaded && a.Weight != 3 {
					t.Errorf("got %v, want the weight 3 or the fault not_loaded", a)
				}
				if err := h.Delete(t.Context(), name, Change{}); err != nil && !errors.Is(err, ErrUnknown) {
					t.Errorf("delete: %v", err)
				}
			}
		})
	}
	all.Wait()
	if list, err := h.List(t.Context()); err != nil || len(list) != 0 || len(s.modules()) != 0 || len(h.policies) != len(builtins) {
		t.Errorf("got the list %v, the stored modules %v, the policies in memory %v, %v; want only built-in policies",
			list, s.modules(), h.policies, err)
	}
}

func TestAClosedHostRefuses(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	put(t, h, "p", answers(1))
	r := h.running("p", "")
	r.release()
	if err := h.Close(); err != nil || r.refs.Load() != 0 {
		t.Errorf("Close: got %v and %d references to the runner, want no error and 0", err, r.refs.Load())
	}
	if a := ask(h, engine.Binding{Name: "p"}, 1); kind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
	if _, _, err := tryPut(t, h, "q", answers(1), Change{}); !errors.Is(err, engine.ErrClosed) {
		t.Errorf("got %v, want %v", err, engine.ErrClosed)
	}
	if len(s.modules()) != 1 {
		t.Errorf("the store has the modules %v, want 1", s.modules())
	}
}
