package policies

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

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

// The twin of a list is a caller who asks each policy alone, and passes on what it got. Both get random lists.
func TestAListDecidesLikeItsPoliciesOneAfterAnother(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	modules := map[string][]byte{
		"double": timesPolicy(2), "three": constantPolicy(3), "none": constantPolicy(answerNone),
		"soon": policyWithEffects(answerNone, 5, 20_000), "late": policyWithEffects(1, -7, 10_000),
		"no": constantPolicy(answerDeny), "estimate": guest(t, "c", "estimate"),
	}
	choices := []engine.Binding{
		{Name: "builtin:size", Config: "bytes 1000"},
		{Name: "builtin:size", Config: "bytes 4 tokens"},
		{Name: "builtin:size", Config: "faulty", OnFault: OnFaultAllow},
		{Name: "builtin:weights", Config: "faulty"},
	}
	for _, name := range slices.Sorted(maps.Keys(modules)) {
		mustPut(t, h, name, modules[name])
		choices = append(choices, engine.Binding{Name: name})
	}
	describe := func(a engine.Acquire) string {
		want := a.Wants[0]
		return fmt.Sprintf("weight %d, cost %v, priority %d, ttl %v, %+v",
			cmp.Or(want.Weight, want.Permits), a.Cost, a.Priority, a.TTL, want.Note)
	}
	askOneByOne := func(steps []engine.Binding, s engine.Semaphore, a engine.Acquire) (want string) {
		for _, step := range steps {
			s.Definition.Policy = step
			earlier := a.Wants[0].Note
			var err error
			if a, err = h.Weigh(a, []engine.Semaphore{s}); err != nil {
				return err.Error()
			}
			w := a.Wants[0]
			weight := cmp.Or(w.Weight, w.Permits)
			if weight > s.Definition.Limit && !s.Definition.ObserveOnly {
				return fmt.Sprintf("the policy %s made %d of the 2 that you asked for", step.Name, weight)
			}
			w.Note.Reason = cmp.Or(w.Note.Reason, earlier.Reason)
			w.Note.Fault = cmp.Or(earlier.Fault, w.Note.Fault)
			a.Wants = []engine.Want{{Semaphore: "db", Permits: weight, Note: w.Note}}
		}
		return describe(a)
	}
	random := rand.New(rand.NewPCG(1, 2))
	for range 1000 {
		steps := make([]engine.Binding, 2+random.IntN(StepsMax-1))
		for i := range steps {
			steps[i] = choices[random.IntN(len(choices))]
			steps[i].Timeout = generousTimeout
		}
		s := semaphoreWith("", "")
		s.Definition.ObserveOnly = random.IntN(3) == 0
		var err error
		s.Definition.Policy, err = Chain(steps...)
		testenv.NoError(t, err)
		request := engine.Acquire{
			Wants: []engine.Want{{Semaphore: "db", Permits: 2}}, Priority: 1, TTL: time.Minute,
			Attributes: map[string]string{"bytes": fmt.Sprint(random.IntN(12_000))},
		}

		weighed, err := h.Weigh(request, []engine.Semaphore{s})

		got := describe(weighed)
		if err != nil {
			got = err.Error()
		}
		if want := askOneByOne(steps, s, request); !strings.Contains(got, want) {
			t.Fatalf("%s\n got %s\nwant %s", s.Definition.Policy.Config, got, want)
		}
	}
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
