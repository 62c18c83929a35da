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

// These tests cover a policy's life in the host: uploads, versions, bindings, deletion and a change of leader.
// constantPolicy(n) answers with the weight n, and faultInjectingPolicy with 3, so the weight that ask returns shows
// which module runs. s is the store in memory, and s.bind declares a semaphore with a policy and a shadow.

// tryPut uploads a module, and returns the policy, whether it was created, and the error.
func tryPut(t *testing.T, h *Host, name string, module []byte, c Change) (Policy, bool, error) {
	t.Helper()
	return h.Put(t.Context(), name, module, c)
}

// Seven versions with the weights 1 to 7 are uploaded. Then the policy is rolled back to the fourth.
func TestAPolicyKeepsFiveVersionsAndGoesBack(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	var sums []string
	for n := range int64(7) {
		p := mustPut(t, h, "p", constantPolicy(n+1))
		sums = append(sums, p.Versions[0].SHA256)
		if p.Rev != n+1 || p.State != "ready" {
			t.Errorf("got the rev %d and the state %s, want %d and ready", p.Rev, p.State, n+1)
		}
		active := p.Versions[0]
		if active.By != "test" {
			t.Errorf("got a version by %q, want test", active.By)
		}
		if active.Memory != 1<<16 || active.ABI != 1 {
			t.Errorf("got %d bytes of memory and the ABI %d, want 65536 and 1", active.Memory, active.ABI)
		}
	}

	// The last five uploads are kept, the newest first.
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
	slices.Sort(want)
	if !slices.Equal(s.modules(), want) {
		t.Errorf("the store has %v, want %v", s.modules(), want)
	}

	// A rollback needs a kept version, named by at least its first eight digits.
	for name, version := range map[string]string{
		"a deleted version":    sums[0],
		"too few digits":       sums[3][:7],
		"not the first digits": sums[3][1:],
		"one digit too many":   sums[3] + "0",
	} {
		if _, err := h.Revert(t.Context(), "p", version, Change{}); !errors.Is(err, ErrUnknownVersion) {
			t.Errorf("%s: got %v, want %v", name, err, ErrUnknownVersion)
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
	if module, err := h.Module(t.Context(), "p", ""); err != nil || !bytes.Equal(module, constantPolicy(4)) {
		t.Errorf("got the module %x, %v; want %x", module, err, constantPolicy(4))
	}
	if _, err := h.Revert(t.Context(), "q", sums[3], Change{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
}

func TestABindingMayNameAVersion(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	first := mustPut(t, h, "p", constantPolicy(1)).Versions[0].SHA256
	b := engine.Binding{Name: "p", Version: first}
	if err := h.CheckBinding(t.Context(), b); err != nil {
		t.Error(err)
	}
	s.bind("db", b, engine.Binding{})
	for n := range int64(VersionsKept + 1) {
		mustPut(t, h, "p", constantPolicy(n+2))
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
	assertMismatch := func(what string, err error) {
		t.Helper()
		if !errors.Is(err, semaphore.ErrRevMismatch) {
			t.Errorf("%s: got %v, want %v", what, err, semaphore.ErrRevMismatch)
		}
	}

	_, _, err := tryPut(t, h, "p", constantPolicy(1), Change{IfRev: 3})
	assertMismatch("IfRev for a policy that does not exist", err)

	p, created, err := tryPut(t, h, "p", constantPolicy(1), Change{IfAbsent: true})
	if err != nil || !created {
		t.Errorf("the first upload: got %+v, %v, created %v; want it created", p, err, created)
	}

	again, created, err := tryPut(t, h, "p", constantPolicy(1), Change{IfAbsent: true})
	if err != nil {
		t.Fatalf("the repeated upload: %v", err)
	}
	if created || again.Rev != p.Rev {
		t.Errorf("the repeated upload: got the revision %d, created %v; want %d, false", again.Rev, created, p.Rev)
	}

	_, _, err = tryPut(t, h, "p", constantPolicy(2), Change{IfAbsent: true})
	assertMismatch("IfAbsent with another module", err)
	_, _, err = tryPut(t, h, "p", constantPolicy(1), Change{IfRev: p.Rev + 1})
	assertMismatch("a future revision with the same module", err)
	_, _, err = tryPut(t, h, "p", constantPolicy(2), Change{IfRev: p.Rev + 1})
	assertMismatch("a future revision with another module", err)
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
		t.Errorf("after the refused uploads: got %v, want the weight 1", a)
	}

	err = h.Delete(t.Context(), "p", Change{IfRev: p.Rev + 1})
	assertMismatch("a deletion with a future revision", err)
	if err := h.Delete(t.Context(), "p", Change{IfRev: p.Rev}); err != nil {
		t.Error(err)
	}
	if err := h.Delete(t.Context(), "p", Change{}); !errors.Is(err, ErrUnknown) {
		t.Errorf("a second deletion: got %v, want %v", err, ErrUnknown)
	}

	recreated := mustPut(t, h, "p", constantPolicy(1))
	if recreated.Rev != 3 {
		t.Errorf("got the revision %d after a deletion, want 3", recreated.Rev)
	}
}

func TestNamesAndSizesAreBounded(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	for _, name := range []string{"", strings.Repeat("x", 201), "a\nb", "\xff", "a\u202eb"} {
		if _, _, err := tryPut(t, h, name, constantPolicy(1), Change{}); !errors.Is(err, semaphore.ErrInvalid) {
			t.Errorf("%q: got %v, want %v", name, err, semaphore.ErrInvalid)
		}
	}

	_, _, err := h.Put(t.Context(), "p", make([]byte, 9<<20), Change{})
	if mustBeError[*Refusal](t, err).Stage != "limits" {
		t.Errorf("9 MiB: got %v, want a refusal at the stage limits", err)
	}

	mustPut(t, h, "p", constantPolicy(1))
	for _, c := range []struct {
		name         string
		otherBytes   int // the size of another policy's module
		wantVersions int
		wantErr      error
	}{
		{name: "an empty store", otherBytes: 0, wantVersions: 2},
		{name: "a half full store", otherBytes: ModulesMax / 2, wantVersions: 2},
		{name: "a full store", otherBytes: ModulesMax, wantErr: ErrTooMany},
	} {
		mustPut(t, h, "q", constantPolicy(1))
		s.values[policyPrefix+"large"] = fmt.Sprintf(`{"versions":[{"sha256":"x","size":%d}]}`, c.otherBytes)

		p, _, err := tryPut(t, h, "q", constantPolicy(2), Change{})

		if !errors.Is(err, c.wantErr) || len(p.Versions) != c.wantVersions {
			t.Errorf("%s: got %d versions, %v; want %d, %v", c.name, len(p.Versions), err, c.wantVersions, c.wantErr)
		}
		delete(s.values, policyPrefix+"large")
	}

	// With p and q, these copies of p make PoliciesMax policies.
	for n := range PoliciesMax - 2 {
		s.values[fmt.Sprint(policyPrefix, n)] = s.values[policyPrefix+"p"]
	}
	if _, _, err := tryPut(t, h, "one more", constantPolicy(1), Change{}); !errors.Is(err, ErrTooMany) {
		t.Errorf("got %v, want %v", err, ErrTooMany)
	}
}

func TestABoundPolicyIsNotDeleted(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	mustPut(t, h, "p", constantPolicy(1))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	s.bind("gpu", engine.Binding{}, engine.Binding{Name: "p"})
	wantUses := []Use{{Semaphore: "db"}, {Semaphore: "gpu", Shadow: true}}
	if p, err := h.Get(t.Context(), "p"); err != nil || !slices.Equal(p.UsedBy, wantUses) {
		t.Errorf("got the uses %+v, %v; want %+v", p.UsedBy, err, wantUses)
	}

	err := h.Delete(t.Context(), "p", Change{})
	if !errors.Is(err, ErrInUse) || !strings.Contains(err.Error(), `"db"`) {
		t.Errorf("deleting a bound policy: got %v, want ErrInUse that names db", err)
	}

	s.bind("db", engine.Binding{}, engine.Binding{})
	s.bind("gpu", engine.Binding{}, engine.Binding{})
	err = h.Delete(t.Context(), "p", Change{})
	if err != nil || len(s.modules()) != 0 {
		t.Errorf("deleting an unbound policy: got %v and the stored modules %v, want no error and no modules",
			err, s.modules())
	}
	if a := ask(h, engine.Binding{Name: "p"}, 1); faultKind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
}

func TestAnUploadIsDatedAfterAllStoredVersions(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	// The first upload seems to come from a leader whose clock was far ahead.
	uploadedAt := mustPut(t, h, "p", countingPolicy()).Versions[0].At.Format(time.RFC3339Nano)
	s.values[policyPrefix+"p"] = strings.Replace(s.values[policyPrefix+"p"], uploadedAt, "2999-01-01T00:00:00Z", 1)

	mustPut(t, h, "p", faultInjectingPolicy())
	p, err := h.AddVersion(t.Context(), "p", constantPolicy(7), Change{})
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, v := range p.Versions {
		got = append(got, v.At.Format(time.RFC3339Nano))
	}
	want := []string{
		"2999-01-01T00:00:00.001Z", // the second upload, which is active
		"2999-01-01T00:00:00Z",     // the first
		"2999-01-01T00:00:00.002Z", // the third
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the dates %v, want %v", got, want)
	}
}

func TestADamagedModuleIsReplacedByTheNextUpload(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	sum := mustPut(t, h, "p", constantPolicy(1)).Versions[0].SHA256
	mustPut(t, h, "p", constantPolicy(2))
	s.values[modulePrefix+sum+"/000"] = "damaged"

	_, err := h.Revert(t.Context(), "p", sum, Change{})
	if err == nil || !strings.Contains(err.Error(), "upload it again") {
		t.Errorf(`back to a damaged module: got %v, want an error with "upload it again"`, err)
	}

	mustPut(t, h, "p", constantPolicy(1))
	if module, err := h.Module(t.Context(), "p", sum); err != nil || !bytes.Equal(module, constantPolicy(1)) {
		t.Errorf("after the next upload: got the module %x, %v; want %x", module, err, constantPolicy(1))
	}
}

func TestALargeModuleIsStoredInPieces(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	module := Cat(constantPolicy(1), Section(0, Text("notes"), bytes.Repeat([]byte("x"), 3*pieceMax)))
	mustPut(t, h, "p", module)
	if s.changes < 5 {
		t.Errorf("the module was stored in %d changes, want at least 5", s.changes)
	}
	if stored, err := h.Module(t.Context(), "p", ""); err != nil || !bytes.Equal(stored, module) {
		t.Errorf("got a module of %d bytes, %v; want the same %d bytes as uploaded", len(stored), err, len(module))
	}

	// The next change removes pieces that belong to no policy.
	s.values[modulePrefix+strings.Repeat("0", 64)+"/000"] = "of an upload that did not come to its end"
	mustPut(t, h, "q", constantPolicy(1))
	if len(s.modules()) != 2 {
		t.Errorf("the store has the modules %v, want 2", s.modules())
	}
}

func TestANewLeaderRunsWhatIsBoundAndWhatWasUploadedMeanwhile(t *testing.T) {
	t.Parallel()
	first, s := newHost(t, Config{})
	mustPut(t, first, "p", constantPolicy(1))
	mustPut(t, first, "q", constantPolicy(2))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})

	second := newFollowerHost(t, Config{})
	asked := make(chan Answer)
	// A request can arrive before Lead is called, and must wait for it.
	go func() { asked <- ask(second, engine.Binding{Name: "p"}, 1) }()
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
	if err != nil || len(list) != 2 {
		t.Fatalf("got %+v, %v; want two policies", list, err)
	}
	if list[0].State != "ready" || list[1].State != "idle" {
		t.Errorf("the bound policy is %s and the other %s, want ready and idle", list[0].State, list[1].State)
	}
	if a := ask(second, engine.Binding{Name: "q"}, 1); a.Weight != 2 {
		t.Errorf("got %v, want the weight 2", a)
	}

	// The first host leads again, after the second has replaced p and deleted q.
	mustPut(t, second, "p", constantPolicy(3))
	if err := second.Delete(t.Context(), "q", Change{}); err != nil {
		t.Error(err)
	}
	if err := first.Lead(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if a := ask(first, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
	if a := ask(first, engine.Binding{Name: "q"}, 1); faultKind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
}

// deposedStore is the store of a server that has just ceased to lead.
type deposedStore struct{ *memoryStore }

func (d deposedStore) Read(ctx context.Context, prefix string) (map[string]string, error) {
	if strings.HasPrefix(prefix, modulePrefix) {
		return nil, engine.ErrNotLeader
	}
	return d.memoryStore.Read(ctx, prefix)
}

func TestAPolicyThatWasLoadedWhenTheLeaderChangedIsLoadedAgain(t *testing.T) {
	t.Parallel()
	first, s := newHost(t, Config{})
	mustPut(t, first, "p", constantPolicy(1))
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	second := newFollowerHost(t, Config{})
	for _, store := range []Store{deposedStore{s}, s} {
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
	mustPut(t, first, "p", faultInjectingPolicy())
	s.bind("db", engine.Binding{Name: "p"}, engine.Binding{})
	second := newFollowerHost(t, Config{Engine: Compiler})
	second.compiler.childSlot <- struct{}{} // Another upload occupies the compiler.
	if err := second.Lead(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	if a := ask(second, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
		t.Errorf("got %v, want the weight 3", a)
	}
	interpreted := second.acquireLoadedRunner("p", "")
	interpreted.release()

	<-second.compiler.childSlot
	testenv.Await(t, "the compiled module runs", func() ([]any, bool) {
		if a := ask(second, engine.Binding{Name: "p"}, 1); a.Weight != 3 {
			t.Errorf("got %v, want the weight 3", a)
		}
		now := second.acquireLoadedRunner("p", "")
		now.release()
		list, err := second.List(t.Context())
		return []any{list, err}, now != interpreted
	})
	testenv.AwaitEqual(t, "the interpreted one has no references", 0, interpreted.refs.Load)
}

func TestAModuleThatRefusesABoundConfigurationIsNotPutToWork(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	mustPut(t, h, "p", constantPolicy(1))
	s.bind("db", engine.Binding{Name: "p", Config: "x"}, engine.Binding{})
	refusesAnyConfig := policyWithConfigure(2, func(m *Builder) []byte {
		return Cat(Const32(0), Const32(0), Call(addImport(m, hostModule, "config_get")))
	})

	_, _, err := tryPut(t, h, "p", refusesAnyConfig, Change{})

	refusal := mustBeError[*Refusal](t, err)
	if refusal.Stage != StageInstantiate || !strings.Contains(refusal.Want, `"db"`) {
		t.Errorf("got %v, want a refusal at the stage instantiate that names db", err)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "x"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
}

func TestADryRunLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	module := faultInjectingPolicy()

	report, err := h.Check(t.Context(), module)
	if err != nil || report.Size != len(module) {
		t.Errorf("Check: got %+v, %v; want the size %d", report, err, len(module))
	}
	if len(s.values) != 0 {
		t.Errorf("after Check, the store has %v, want nothing", s.values)
	}

	mustPut(t, h, "p", faultInjectingPolicy())
	for range breakerTimeouts + 1 {
		a, err := h.Evaluate(t.Context(), "p", Question{Requested: triggerTrap})
		if err != nil || faultKind(a) != FaultTrap {
			t.Errorf("got %v, %v; want a trap", a, err)
		}
		if a.EvaluateNS == 0 {
			t.Error("the trap has no duration")
		}
	}
	a, err := h.Evaluate(t.Context(), "p", Question{})
	if err != nil || a.Weight != 3 {
		t.Errorf("after the traps: got %v, %v; want the weight 3", a, err)
	}
	if calls := h.Metrics()["p"].Calls; len(calls) != 0 {
		t.Errorf("the metrics count the calls %v, want none", calls)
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
	invalidModule := policyOf(func(*Builder) [][]byte { return [][]byte{Add64} }) // The addition has no operands.
	for _, e := range []Engine{Compiler, Interpreter} {
		t.Run(string(e), func(t *testing.T) {
			h := newFollowerHost(t, Config{Engine: e})

			a, err := h.EvaluateModule(t.Context(), faultInjectingPolicy(), Question{})
			if err != nil || a.Weight != 3 {
				t.Errorf("got %v, %v; want the weight 3", a, err)
			}

			_, err = h.Check(t.Context(), invalidModule)
			refusal := mustBeError[*Refusal](t, err)
			if refusal.Stage != StageCompile || strings.Contains(refusal.Got, "\n") {
				t.Errorf("got %v, want a refusal in one line at the stage compile", err)
			}
		})
	}
}

func TestABindingIsChecked(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "p", constantPolicy(1))
	for field, b := range map[string]engine.Binding{
		"config":    {Name: "p", Config: strings.Repeat("x", semaphore.ConfigMax+1)},
		"timeout":   {Name: "p", Timeout: time.Millisecond},
		"on_fault":  {Name: "p", OnFault: "shrug"},
		"isolation": {Name: "p", Isolation: "solitary"},
	} {
		err := h.CheckBinding(t.Context(), b)
		if mustBeError[*engine.Error](t, err).Field != field {
			t.Errorf("got %v, want an error in the field %s", err, field)
		}
	}
	if err := h.CheckBinding(t.Context(), engine.Binding{Name: "q"}); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want %v", err, ErrUnknown)
	}
	valid := engine.Binding{
		Name: "p", Config: "{}", OnFault: OnFaultUnavailable, Timeout: TimeoutMin, Isolation: IsolationFresh,
	}
	if err := h.CheckBinding(t.Context(), valid); err != nil {
		t.Error(err)
	}
}

func TestAfterAnUploadEveryNewRequestSeesTheNewModule(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	h, _ := newHost(t, Config{})
	mustPut(t, h, "p", constantPolicy(1))
	first := h.acquireLoadedRunner("p", "")
	first.release()
	var newest atomic.Int64 // This is the weight that the last uploaded module returns.
	var all sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	for range 4 {
		all.Go(func() {
			for ctx.Err() == nil {
				least := newest.Load()
				if a := ask(h, engine.Binding{Name: "p"}, 1); faultKind(a) != FaultOverloaded && a.Weight < least {
					t.Errorf("got %v, want a weight of at least %d, as the last upload gives", a, least)
				}
				runtime.Gosched() // Otherwise each step of an upload waits for a time slice.
			}
		})
	}
	for n := range int64(30) {
		mustPut(t, h, "p", constantPolicy(n+2))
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
				if _, _, err := tryPut(t, h, name, faultInjectingPolicy(), Change{}); err != nil {
					t.Errorf("put: %v", err)
				}
				if a := ask(h, engine.Binding{Name: name}, 1); faultKind(a) != FaultNotLoaded && a.Weight != 3 {
					t.Errorf("got %v, want the weight 3 or the fault not_loaded", a)
				}
				if err := h.Delete(t.Context(), name, Change{}); err != nil && !errors.Is(err, ErrUnknown) {
					t.Errorf("delete: %v", err)
				}
			}
		})
	}
	all.Wait()
	if list, err := h.List(t.Context()); err != nil || len(list) != 0 {
		t.Errorf("got the list %v, %v; want it empty", list, err)
	}
	if modules := s.modules(); len(modules) != 0 {
		t.Errorf("the store has the modules %v, want none", modules)
	}
	if len(h.policies) != len(builtins) {
		t.Errorf("the host has the policies %v, want only the built-in ones", h.policies)
	}
}

func TestAClosedHostRefuses(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	mustPut(t, h, "p", constantPolicy(1))
	r := h.acquireLoadedRunner("p", "")
	r.release()

	err := h.Close()

	if err != nil || r.refs.Load() != 0 {
		t.Errorf("Close: got %v and %d references to the runner, want no error and 0", err, r.refs.Load())
	}
	if a := ask(h, engine.Binding{Name: "p"}, 1); faultKind(a) != FaultNotLoaded {
		t.Errorf("got %v, want the fault %s", a, FaultNotLoaded)
	}
	if _, _, err := tryPut(t, h, "q", constantPolicy(1), Change{}); !errors.Is(err, engine.ErrClosed) {
		t.Errorf("got %v, want %v", err, engine.ErrClosed)
	}
	if len(s.modules()) != 1 {
		t.Errorf("the store has the modules %v, want 1", s.modules())
	}
}
