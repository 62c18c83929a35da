package policies

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// These tests check the bounds within which the host keeps a policy. The modules come from modules_test.go:
// onTriggerTrap runs its code if triggerTrap permits are requested. semaphoreWith takes the names of a policy and a
// shadow, and policyWithEffects takes a weight, a priority and a TTL in milliseconds.

// A negative cost would fill a budget, and endless names would fill the server's memory.
func TestACostOutOfBoundsFailsTheRequest(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	var tooMany []string
	for i := range semaphore.BudgetsMax + 1 {
		tooMany = append(tooMany, fmt.Sprint("budget", i))
	}
	for name, c := range map[string]struct {
		cost    int64
		budgets []string
		want    error
	}{
		"the most budgets": {0, tooMany[1:], nil},
		"too many budgets": {1, tooMany, ErrFailed},
		"a negative cost":  {-1, []string{"tokens"}, ErrFailed},
		"an empty name":    {1, []string{""}, ErrFailed},
		"a long name":      {1, []string{strings.Repeat("x", semaphore.BudgetNameMax+1)}, ErrFailed},
	} {
		mustPut(t, h, "p", onTriggerTrap(func(m *Builder) []byte { return setCosts(m, c.cost, c.budgets...) }))

		if _, err := weigh(t, h, semaphoreWith("p", ""), engine.Acquire{}, triggerTrap); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %#v", name, err, c.want)
		}
	}
}

// The first semaphore of a request allows a TTL of 10 s. The second must not lift that bound.
func TestALaterSemaphoreDoesNotProlongTheTTL(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "short", policyWithEffects(1, 0, 10_000))
	mustPut(t, h, "long", policyWithEffects(1, 0, 20_000))
	capped := semaphoreWith("", "")
	capped.Definition.TTLMax = 10 * time.Second
	acquire := engine.Acquire{Wants: []engine.Want{{Permits: 1}, {Permits: 1}}}

	for name, semaphores := range map[string][]engine.Semaphore{
		"two policies":           {semaphoreWith("short", ""), semaphoreWith("long", "")},
		"a policy and none":      {semaphoreWith("short", ""), semaphoreWith("", "")},
		"a ttl_max and a policy": {capped, semaphoreWith("long", "")},
	} {
		if got, err := h.Weigh(acquire, semaphores); err != nil || got.TTL != 10*time.Second {
			t.Errorf("%s: got the TTL %v and the error %v, want 10s", name, got.TTL, err)
		}
	}
}

// A policy offers 8 bytes for a longer list. It must not get the beginning, which looks like a list too.
func TestTheListOfAttributesIsCopiedOnlyIfItFits(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte { // It returns the first byte of the buffer.
		m.Data(0, "\x63")
		return [][]byte{Const32(0), Const32(8), callAndDrop(m, "attrs_all"), Const32(0), Load8, Extend}
	}))

	if a := askWith(h, &request{}); a.Weight != 0x63 {
		t.Errorf("got %v, want the unchanged byte %d", a, 0x63)
	}
}

// Code without loops can make thousands of slow calls in a row, so each import must look at the deadline.
func TestAnImportEndsACallWhoseTimeIsUp(t *testing.T) {
	t.Parallel()
	for module, name := range map[string]string{hostModule: "now_ms", wasiModule: "sched_yield"} {
		r := newTestRunner(t, onTriggerTrap(func(m *Builder) []byte {
			return Cat(Call(addImport(m, module, name)), Drop)
		}))
		i := mustTakeInstance(t, r, "")
		i.call.expired.Store(true)

		a, _ := i.answer(&request{requested: triggerTrap}, generousTimeout)
		r.returnInstance(i, false)

		if faultKind(a) != FaultTimeout {
			t.Errorf("%s: got %v, want a timeout", name, a)
		}
	}
}

// A policy that loops keeps a core busy for its whole timeout.
func TestABindingCannotExceedTheLongestTimeout(t *testing.T) {
	t.Parallel()
	for timeout, want := range map[time.Duration]error{TimeoutMax: nil, TimeoutMax + 1: semaphore.ErrInvalid} {
		if err := checkModuleBinding(constantPolicy(1), engine.Binding{Timeout: timeout}); !errors.Is(err, want) {
			t.Errorf("%v: got %v, want %#v", timeout, err, want)
		}
	}
}

// The host relies on the ABI when it calls a module. Each of these modules misses the ABI in one point.
func TestAModuleThatNearlyFitsTheABIIsRefusedBeforeItRuns(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	with := func(add func(*Builder)) []byte {
		return policyOf(func(m *Builder) [][]byte {
			add(m)
			return [][]byte{Const64(1)}
		})
	}
	misspelt := func(export string) []byte {
		return []byte(strings.Replace(string(constantPolicy(1)), export, strings.ToUpper(export), 1))
	}
	for name, c := range map[string]struct {
		module []byte
		stage  string
	}{
		"no memory":        {misspelt(exportMemory), StageExports},
		"no marker":        {misspelt(exportABIMarker), StageExports},
		"an export's type": {with(func(m *Builder) { m.Export(exportConfigure, 0, m.Func("", "")) }), StageExports},
		"an import's type": {with(func(m *Builder) { m.Import(hostModule, "now_ms", "", Int32) }), StageImports},
	} {
		_, err := h.Check(t.Context(), c.module)

		if refusal, ok := errors.AsType[*Refusal](err); !ok || refusal.Stage != c.stage {
			t.Errorf("%s: got %v, want a refusal at the stage %s", name, err, c.stage)
		}
	}
}
