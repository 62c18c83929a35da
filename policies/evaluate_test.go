package policies

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// An evaluation asks a policy about an invented request, called a Question. constantPolicy(n) answers with the weight
// n. triggerTrap is the number of permits at which the other test modules misbehave.

// A policy relies on the bounds of a real request, so an invented one must keep them too.
func TestAQuestionOutOfBoundsIsRefused(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	for name, q := range map[string]Question{
		"a long configuration": {Config: strings.Repeat("x", semaphore.ConfigMax+1)},
		"a negative cost":      {Cost: map[string]int64{"tokens": -1}},
		"a short ttl_max":      {TTLMaxMS: semaphore.TTLMin.Milliseconds() - 1},
		"a long ttl_max":       {TTLMaxMS: semaphore.TTLMaxMax.Milliseconds() + 1},
		"negative permits":     {Requested: -1},
		"a reserved attribute": {Attributes: map[string]string{"permitd.client": "admin"}},
		"a negative limit":     {Limit: -1, Available: new(0)},
	} {
		if _, err := h.EvaluateModule(t.Context(), constantPolicy(1), q); !errors.Is(err, semaphore.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}

	_, err := h.Replay(t.Context(), constantPolicy(1), []Decision{{TimeoutMS: 60_000}})
	if !errors.Is(err, semaphore.ErrInvalid) {
		t.Errorf("a replay with a long timeout: got %v, want ErrInvalid", err)
	}
}

// An operator tries a policy before binding it, and must learn of each answer that the server would refuse.
func TestAnEvaluationNamesWhatTheServerWouldRefuse(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	negativeCost := onTriggerTrap(func(m *Builder) []byte { return setCosts(m, -1, "tokens") })
	for name, c := range map[string]struct {
		module   []byte
		question Question
		want     string
	}{
		"the whole limit":     {constantPolicy(3), Question{Requested: 3, Limit: 3}, ""},
		"too many permits":    {constantPolicy(1), Question{Requested: 4, Limit: 3}, semaphore.ErrWeight.Kind},
		"too much weight":     {constantPolicy(4), Question{Limit: 3}, semaphore.ErrWeight.Kind},
		"an observed limit":   {constantPolicy(4), Question{Requested: 4, Limit: 3, ObserveOnly: true}, ""},
		"an excessive weight": {constantPolicy(semaphore.WeightMax + 1), Question{}, ErrFailed.Kind},
		"a negative cost":     {negativeCost, Question{Requested: triggerTrap, Limit: triggerTrap}, ErrFailed.Kind},
	} {
		a, err := h.EvaluateModule(t.Context(), c.module, c.question)

		if got, _, _ := strings.Cut(a.Refused, ":"); err != nil || got != c.want {
			t.Errorf("%s: got the refusal %q and the error %v, want the kind %q", name, a.Refused, err, c.want)
		}
	}
}

// A follower has read no policies. It must send the caller to the leader, and not wait for them.
func TestAFollowerEvaluatesNoStoredPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFollowerHost(t, Config{Engine: Interpreter})

		if _, err := h.Evaluate(t.Context(), "p", Question{}); !errors.Is(err, engine.ErrNotLeader) {
			t.Errorf("got %v, want ErrNotLeader", err)
		}
	})
}

// Two idle instances have leaked nearly all their memory. A call that fails in one must not be retried in the other.
func TestTheRetryAfterALeakGetsAnUnusedInstance(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, leakingPolicy(onePageMemory, Unreachable))
	for _, i := range []*instance{mustTakeInstance(t, r, ""), mustTakeInstance(t, r, "")} {
		i.answer(&request{requested: 1}, generousTimeout)
		i.module.Memory().Grow(memoryMax/wasmPageBytes - 2)
		r.returnInstance(i, true)
	}

	if a := askRunner(r, triggerTrap, generousTimeout); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
}

// An upload had the name builtin:size before that policy was built in. Its configuration has a syntax of its own, and
// must not be read and rewritten as that of the built-in policy.
func TestAnUploadWithTheNameOfABuiltinPolicyKeepsItsOwnSyntax(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(7))
	store.values[policyPrefix+"builtin:size"] = store.values[policyPrefix+"p"]
	testenv.NoError(t, h.Lead(t.Context(), store))

	a, err := h.Evaluate(t.Context(), "builtin:size", Question{Config: "bytes: 1000"})

	if err != nil || a.Weight != 7 || len(a.Warnings) > 0 {
		t.Errorf("got %v, the warnings %q and the error %v, want only the weight 7", a, a.Warnings, err)
	}
}

// Each of these configurations resembles one that is rewritten. A rewrite would change its meaning, make an invalid
// line valid, or make the text too long for the module.
func TestANearMissOfALenientSpellingIsNotRewritten(t *testing.T) {
	t.Parallel()
	const night = "open 1 22:00-06:00\n"
	for name, c := range map[string]struct{ policy, config string }{
		"an attribute with a hash": {"builtin:weights", "attribute #1"},
		"a factor in percent":      {"builtin:weights", "gold 50%"},
		"an attribute in percent":  {"builtin:shares", "attribute load%"},
		"an unknown first day":     {"builtin:hours", "open Mun-Fri 08:00-09:00"},
		"an invalid closing time":  {"builtin:hours", "open Mon 08:00-noon"},
		"a time that is no offset": {"builtin:hours", "outside 02:00"},
		"the longest text":         {"builtin:hours", night + strings.Repeat("#", semaphore.ConfigMax-len(night))},
	} {
		if got := ReadBuiltinConfig(c.policy, c.config, nil).Plain; got != c.config {
			t.Errorf("%s: got %.40q, want %.40q", name, got, c.config)
		}
	}
}
