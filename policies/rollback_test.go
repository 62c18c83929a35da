package policies

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// The versions a, b and c are uploaded in this order. A step "b" activates b, and "+b" only uploads it. "b>a" moves a
// binding from b to a, where "-" stands for following the active version. "a,b>a,a" does that to the second step of a
// list that has the policy twice.
func TestARollbackAvoidsTheVersionsThatABindingWasRolledBackFrom(t *testing.T) {
	t.Parallel()
	for steps, want := range map[string]string{
		"a b c":            "b",
		"a b ->a c":        "",
		"a b ->a +c c":     "",
		"a b ->a a>- c":    "",
		"a b c b>a":        "",
		"a b a>- c":        "b",
		"a b a>a c":        "b",
		"a b ->a a b c":    "b",
		"a +b ->b b>- b c": "b",
		"a b c b>a ->a":    "",
		"a b c ->a b>a":    "",

		"a b c a,b>a,a": "",
		"a b c b,a>a,a": "",
		"a b c b,a>b,a": "b",
		"a b c -,b>a,a": "",
	} {
		h, _ := newHost(t, Config{Engine: Interpreter})
		sums := map[string]string{}
		for step := range strings.FieldsSeq(steps) {
			version := step[len(step)-1:]
			module := constantPolicy(int64(version[0]))
			if from, to, moves := strings.Cut(step, ">"); moves {
				pinned := func(versions string) engine.Binding {
					var steps []engine.Binding
					for version := range strings.SplitSeq(versions, ",") {
						steps = append(steps, engine.Binding{Name: "p", Version: sums[version]})
					}
					list, err := Chain(steps...)
					testenv.NoError(t, err)
					return list
				}
				h.NoteRollbacks(t.Context(), pinned(from), pinned(to))
			} else if step[0] == '+' {
				p, err := h.AddVersion(t.Context(), "p", module, Change{})
				testenv.NoError(t, err)
				sums[version] = p.Versions[len(p.Versions)-1].SHA256
			} else {
				sums[version] = mustPut(t, h, "p", module).Versions[0].SHA256
			}
		}

		p, err := h.Get(t.Context(), "p")

		if err != nil || p.RollbackSHA256 != sums[want] {
			t.Errorf("after %s: got %.8s and the error %v, want %q of %v", steps, p.RollbackSHA256, err, want, sums)
		}
	}
}

// Each letter activates a version, and the versions are uploaded in the order of the alphabet.
func TestAVersionCountsAsRolledBackUntilItIsActivatedAgain(t *testing.T) {
	t.Parallel()
	for steps, want := range map[string]string{"abc": "", "abac": "b", "abcba": "cb", "abab": "", "ababa": "b"} {
		h, _ := newHost(t, Config{Engine: Interpreter})
		var p Policy
		letters := map[string]string{}
		for _, version := range steps {
			p = mustPut(t, h, "p", constantPolicy(int64(version)))
			letters[p.Versions[0].SHA256] = string(version)
		}

		got := ""
		for _, sum := range p.RolledBack {
			got += letters[sum]
		}
		if got != want {
			t.Errorf("after %s: got the versions %q, want %q", steps, got, want)
		}
	}
}

func TestANameWithASpaceAtAnEndIsRefusedUnlessItIsStored(t *testing.T) {
	t.Parallel()
	h, store := newHost(t, Config{Engine: Interpreter})
	for _, name := range []string{" ", "p ", " p", "p\u00a0"} {
		if _, _, err := h.Put(t.Context(), name, constantPolicy(2), Change{}); !errors.Is(err, semaphore.ErrInvalid) {
			t.Errorf("creating the policy %q: got %v, want %v", name, err, semaphore.ErrInvalid)
		}
	}
	mustPut(t, h, "two words", constantPolicy(2))
	stored, err := json.Marshal(record{Rev: 1, Versions: mustPut(t, h, "p", constantPolicy(2)).Versions})
	testenv.NoError(t, err)
	testenv.NoError(t, store.Change(t.Context(), func(func(string) string) ([]engine.Entry, error) {
		return []engine.Entry{{Key: policyPrefix + " ", Value: string(stored)}}, nil
	}))
	testenv.NoError(t, h.Lead(t.Context(), store))

	if a := ask(h, engine.Binding{Name: " ", Timeout: generousTimeout}, 1); a.Weight != 2 {
		t.Errorf("asking the stored policy: got %v, want the weight 2", a)
	}
	mustPut(t, h, " ", constantPolicy(3))
	testenv.NoError(t, h.Delete(t.Context(), " ", Change{}))
}
