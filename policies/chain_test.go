package policies

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// chainOf returns the binding for a list of policies that have no settings but a generous timeout.
func chainOf(t testing.TB, names ...string) engine.Binding {
	t.Helper()
	var steps []engine.Binding
	for _, name := range names {
		steps = append(steps, engine.Binding{Name: name, Timeout: generousTimeout})
	}
	chain, err := Chain(steps...)
	if err != nil {
		t.Fatal(err)
	}
	return chain
}

// timesPolicy returns a policy that multiplies the weight so far.
func timesPolicy(factor int64) []byte {
	return policyOf(func(*Builder) [][]byte { return [][]byte{Local(0), Const64(factor), Mul64} })
}

// The list makes 2 of 1 permit, and then 6. The last one ends at its first step.
func TestAShadowStandsInForTheStepOfItsNameOrRunsLast(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		steps        []string
		shadow, want string
	}{
		"the first step": {[]string{"double", "triple"}, "double", "[asked 1, enforced 2, shadow 2]"},
		"the last step":  {[]string{"double", "triple"}, "triple", "[asked 2, enforced 6, shadow 6]"},
		"another name":   {[]string{"double", "triple"}, "one", "[asked 6, enforced 6, shadow 1]"},
		"after a denial": {[]string{"no", "triple"}, "triple", "[]"},
	} {
		t.Run(name, func(t *testing.T) {
			h, store := newHost(t, Config{Engine: Interpreter})
			mustPut(t, h, "double", timesPolicy(2))
			mustPut(t, h, "triple", timesPolicy(3))
			mustPut(t, h, "one", constantPolicy(1))
			mustPut(t, h, "no", constantPolicy(answerDeny))
			s := store.bind("db", chainOf(t, c.steps...), engine.Binding{Name: c.shadow, Timeout: generousTimeout})

			_, _ = weigh(t, h, s, engine.Acquire{}, 1) // The log has what matters here.

			var compared []string
			for _, d := range decisions(t, h, c.shadow, LogFilter{}) {
				if d.Shadow {
					compared = append(compared, fmt.Sprintf("asked %d, enforced %d, shadow %d",
						d.Request.Requested, d.Enforced.Weight, d.Answer.Weight))
				}
			}
			if got := fmt.Sprint(compared); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

func TestAStepIsAUseOfItsModule(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	old := mustPut(t, h, "pinned", constantPolicy(1)).Versions[0].SHA256
	mustPut(t, h, "picky", constantPolicy(2))
	chain, err := Chain(engine.Binding{Name: "pinned", Version: old}, engine.Binding{Name: "picky", Config: "x"})
	testenv.NoError(t, err)
	store.bind("db", chain, engine.Binding{})

	if err := h.Delete(t.Context(), "picky", Change{}); !errors.Is(err, ErrInUse) {
		t.Errorf("a deletion: got %v, want policy_in_use", err)
	}
	_, _, err = h.Put(t.Context(), "picky", BuiltinModule("builtin:size"), Change{})
	if refusal := mustBeError[*Refusal](t, err); !strings.Contains(refusal.Want, `"db"`) {
		t.Errorf("an upload that refuses the step's configuration: got %v, want a refusal that names db", err)
	}
	var p Policy
	for n := range int64(VersionsKept + 1) {
		p = mustPut(t, h, "pinned", constantPolicy(n+2))
	}
	if !slices.ContainsFunc(p.Versions, func(v Version) bool { return v.SHA256 == old }) {
		t.Errorf("got the versions %v, want the pinned one among them", p.Versions)
	}
	if want := []Use{{Semaphore: "db", Version: old, Step: 1}}; !slices.Equal(p.UsedBy, want) {
		t.Errorf("got the uses %+v, want %+v", p.UsedBy, want)
	}
	next := newFollowerHost(t, Config{Engine: Interpreter})
	testenv.NoError(t, next.Lead(t.Context(), store))
	if p, err := next.Get(t.Context(), "picky"); err != nil || p.State != "ready" {
		t.Errorf("under a new leader: got the state %q and %v, want ready", p.State, err)
	}
}

// A list of a later release may be stored too, so each bad list must also refuse requests.
func TestABadListIsRefusedAndGrantsNothing(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(1))
	const p = `{"name":"p"}`
	for want, b := range map[string]engine.Binding{
		"1 to 8 policies, not 0":    {Config: `[]`},
		"1 to 8 policies, not 9":    {Config: "[" + strings.Repeat(p+",", StepsMax) + p + "]"},
		"step 2 needs the name":     {Config: `[` + p + `,{}]`},
		"step 2 is a list":          {Config: `[` + p + `,{"name":"builtin:chain","config":"[]"}]`},
		`unknown field "when"`:      {Config: `[` + p + `,{"name":"p","when":"later"}]`},
		"cannot be read":            {Config: `[` + p},
		"invalid timeout":           {Config: `[` + p + `,{"name":"p","timeout":"soon"}]`},
		"no settings of its own":    {Config: `[` + p + `,{"name":"q"}]`, OnFault: OnFaultAllow},
		"step 2, q: there is no":    {Config: `[` + p + `,{"name":"q"}]`},
		"step 1, builtin:size: con": {Config: `[{"name":"builtin:size"},` + p + `]`},
	} {
		b.Name = ChainName
		if err := h.CheckBinding(t.Context(), b); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %q", b.Config, err, want)
		}
		s := semaphoreWith("", "")
		s.Definition.Policy = b
		if _, err := weigh(t, h, s, engine.Acquire{}, 1); err == nil {
			t.Errorf("%s: a request got no error", b.Config)
		}
	}

	half := engine.Binding{Name: "p", Config: strings.Repeat("x", semaphore.ConfigMax/2)}
	if _, err := Chain(half, half); !errors.Is(err, semaphore.ErrInvalid) {
		t.Errorf("steps of more than 16 KiB: got %v, want the kind invalid", err)
	}
	if _, _, err := h.Put(t.Context(), ChainName, constantPolicy(1), Change{}); !errors.Is(err, semaphore.ErrInvalid) {
		t.Errorf("an upload as %s: got %v, want the kind invalid", ChainName, err)
	}
}
