package policies

import (
	"strings"
	"testing"

	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A C compiler puts global constructors into __wasm_call_ctors, which the host does not call. This module answers with
// the first byte of its memory. That byte is 1, and the constructor sets it to 7.
func TestAModuleWhoseConstructorsNeverRunGetsAWarning(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	setWeight := Cat(Const32(0), Const32(7), []byte{0x3a, 0, 0}) // i32.store8
	for name, c := range map[string]struct {
		constructors []byte
		caller       string // This export calls the constructors.
		weight       int64
		warns        bool
	}{
		"left to the host":     {constructors: setWeight, weight: 1, warns: true},
		"without constructors": {weight: 1},
		"a reactor":            {constructors: setWeight, caller: exportInitialize, weight: 7},
		"called by evaluate":   {constructors: setWeight, caller: exportEvaluate, weight: 7},
	} {
		p := mustPut(t, h, name, policyOf(func(m *Builder) (code [][]byte) {
			m.Data(0, "\x01")
			constructors := m.Func("", "", c.constructors)
			m.Export("__wasm_call_ctors", 0, constructors)
			switch c.caller {
			case exportInitialize:
				m.Export(exportInitialize, 0, m.Func("", "", Call(constructors)))
			case exportEvaluate:
				code = append(code, Call(constructors))
			}
			return append(code, Const32(0), Load8, Extend)
		}))

		if got := strings.Join(p.Versions[0].Warnings, "\n"); strings.Contains(got, "-mexec-model=reactor") != c.warns {
			t.Errorf("%s: got the warnings %q, want one: %t", name, got, c.warns)
		}
		if got, err := h.Evaluate(t.Context(), name, Question{}); err != nil || got.Weight != c.weight {
			t.Errorf("%s: got %v and %v, want the weight %d", name, got, err, c.weight)
		}
	}
}

func TestEveryRefusalBeginsWithACauseAndARemedy(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	for want, module := range map[string][]byte{
		"the file is not a module that permitd can run: upload the .wasm file itself": []byte("package main"),
		"the module cannot be read: the file is damaged":                              constantPolicy(1)[:20],
		"the module does not have the exports of a policy: export the memory":         new(Builder).Bytes(),
		"the module has an import that permitd does not provide: see /docs/": policyOf(func(m *Builder) [][]byte {
			m.Import("elsewhere", "f", "", "")
			return [][]byte{Const64(1)}
		}),
		"the module does not compile: check it with wasm-validate (compile: got ": policyOf(
			func(*Builder) [][]byte { return [][]byte{Const32(1)} }),
		"the module fails on the sample requests: find the fault with ": policyOf(
			func(*Builder) [][]byte { return [][]byte{Unreachable} }),
	} {
		if _, err := h.Check(t.Context(), module); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want an error that begins with %q", err, want)
		}
	}
}

// mustPut uploads as the user test. Neither a rollback nor a repeated upload by another user changes that record.
func TestAVersionKeepsWhenAndByWhomItWasUploaded(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	first := mustPut(t, h, "p", constantPolicy(1)).Versions[0]
	second := mustPut(t, h, "p", constantPolicy(2)).Versions[0]
	if _, err := h.Revert(t.Context(), "p", first.SHA256, Change{By: "oncall"}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := h.Put(t.Context(), "p", constantPolicy(2), Change{By: "import"}); err != nil {
		t.Fatal(err)
	}
	p, err := h.Get(t.Context(), "p")
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []Version{second, first} {
		if got := p.Versions[i]; got.By != "test" || !got.At.Equal(want.At) {
			t.Errorf("version %d: got %v by %s, want %v by test", i, got.At, got.By, want.At)
		}
	}
}
