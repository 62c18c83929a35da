package policies

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

func TestBuiltinPoliciesRunTheirExamplesAndCannotBeChanged(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{})
	for name, b := range builtins {
		a, err := h.Evaluate(t.Context(), name, Question{Config: b.Config, Attributes: b.Attributes})
		if err != nil || a.Weight < 1 {
			t.Errorf("the example of %s: got %v, %v; want a weight of 1 or more", name, a, err)
		}

		invalid := strings.Repeat("# comment\r\n", 11) + "what is this\r\n"
		err = h.CheckBinding(t.Context(), engine.Binding{Name: name, Config: invalid})
		if err == nil || !strings.Contains(err.Error(), "line 12: what is this; expected") {
			t.Errorf(`%s: got %v, want an error with "line 12: what is this; expected"`, name, err)
		}

		pinned := engine.Binding{Name: name, Config: b.Config, Version: b.record.Versions[0].SHA256}
		_, _, putErr := h.Put(t.Context(), name, constantPolicy(1), Change{})
		for change, err := range map[string]error{
			"replacing": putErr,
			"pinning":   h.CheckBinding(t.Context(), pinned),
			"deleting":  h.Delete(t.Context(), name, Change{}),
		} {
			if !errors.Is(err, semaphore.ErrInvalid) {
				t.Errorf("%s %s: got %v, want the kind invalid", change, name, err)
			}
		}
	}
	if s.changes > 0 {
		t.Error("the store was written")
	}
}

// The store has an upload named builtin:size, from before that policy was built in. It decides until it is deleted.
func TestAnUploadWithTheNameOfABuiltinPolicyKeepsIt(t *testing.T) {
	t.Parallel()
	h, s := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", constantPolicy(7))
	b := engine.Binding{Name: "builtin:size", Config: "bytes 1"}
	s.values[policyPrefix+b.Name] = s.values[policyPrefix+"p"]
	if err := h.Lead(t.Context(), s); err != nil || ask(h, b, 1).Weight != 7 {
		t.Error("the upload does not run:", err)
	}
	if err := h.Delete(t.Context(), b.Name, Change{}); err != nil || ask(h, b, 1).Decision != NoOpinion {
		t.Error("the built-in policy does not run:", err)
	}
}

// The configuration names an attribute, a divisor and perhaps a budget. An answer is a decision and a weight, where
// "none" means that the policy has no opinion on the weight.
func TestSizeDividesAndRoundsUp(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, c := range []struct{ config, bytes, want string }{
		{"bytes 1000", "0", "allow 1"},
		{"bytes 1000", "1000", "allow 1"},
		{"bytes 1000", "1001", "allow 2"},
		{"bytes 1073741824", "5000000000", "allow 5"},
		{"other 1000", "5000", "none 1"},
		{"bytes 4 tokens", "010", "none 1 cost tokens=3"},
		{"bytes 4 tokens", "0", "none 1 cost tokens=0"},
		{"bytes 1", "10001", "deny 0"},
		{"bytes 1", "-1", "deny 0"},
		{"bytes 1", "2.5", "deny 0"},
		{"bytes 1 tokens", strings.Repeat("9", 30), "deny 0"},
		{"", "1", FaultBadResult},
		{"bytes 0", "1", FaultBadResult},
		{"bytes 1,000", "1", FaultBadResult},
		{"bytes 1 a b", "1", FaultBadResult},
		{"bytes 1\nbytes 2", "1", FaultBadResult},
	} {
		q := Question{Config: c.config, Attributes: map[string]string{"bytes": c.bytes}}
		a, err := h.Evaluate(t.Context(), "builtin:size", q)
		if got, _, _ := strings.Cut(a.String(), ":"); err != nil || got != c.want {
			t.Errorf("%q with bytes=%s: got %v, %v; want %s", c.config, c.bytes, a, err, c.want)
		}
	}
}

// A request needs two semaphores. The policy of a doubles its cost in tokens, and the policy of b sets that cost to the
// attribute bytes. The higher cost counts.
func TestPoliciesReadAndSetCostsInAllLanguages(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	type costs = map[string]int64
	for _, language := range languages {
		t.Run(language, func(t *testing.T) {
			h, s := newHost(t, Config{Engine: Interpreter})
			mustPut(t, h, "double", guest(t, language, "estimate"))
			double := engine.Binding{Name: "double", Timeout: generousTimeout}
			bySize := engine.Binding{Name: "builtin:size", Config: "bytes 1 tokens", Timeout: generousTimeout}
			semaphores := []engine.Semaphore{
				s.bind("a", double, engine.Binding{}),
				s.bind("b", bySize, engine.Binding{}),
			}
			for _, c := range []struct {
				bytes      string
				cost, want costs
			}{
				{"0", nil, costs{"tokens": 2}},
				{"9", costs{"tokens": 1 << 40, "calls": 3}, costs{"tokens": 1 << 41, "calls": 3}},
				{"9", costs{"tokens": 4}, costs{"tokens": 9}},
				{"9", costs{"tokens": 1 << 53}, nil}, // The doubled cost is too large, so the request fails.
			} {
				a := engine.Acquire{
					Wants: []engine.Want{{Permits: 1}, {Permits: 1}}, Cost: maps.Clone(c.cost),
					Attributes: map[string]string{"bytes": c.bytes},
				}
				got, err := h.Weigh(a, semaphores)
				if errors.Is(err, ErrFailed) != (c.want == nil) || c.want != nil && !maps.Equal(got.Cost, c.want) {
					t.Errorf("%s, bytes=%s, cost %v: got %v, %v; want the cost %v (policy_failed if empty)",
						language, c.bytes, c.cost, got.Cost, err, c.want)
				}
				if !maps.Equal(a.Cost, c.cost) {
					t.Errorf("%s: the caller's cost became %v, want it to stay %v", language, a.Cost, c.cost)
				}
			}
		})
	}
}

func TestABuiltinPolicyWithoutItsPrefixIsSuggested(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})

	err := h.CheckBinding(t.Context(), engine.Binding{Name: "hours"})

	if want := "did you mean builtin:hours?"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}
