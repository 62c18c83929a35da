package wasm

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// wazero's compiler can get a remainder wrong on arm64 when registers are short. Interruptible therefore replaces each
// remainder instruction by other arithmetic.

// These are the opcodes of the signed and unsigned remainders.
const (
	i32RemS, i32RemU = 0x6f, 0x70
	i64RemS, i64RemU = 0x81, 0x82
)

// rewritten returns a module as the host gives it to the compiler.
func rewritten(t *testing.T, binary []byte) []byte {
	t.Helper()
	m, err := Parse(binary)
	if err != nil {
		t.Fatal(err)
	}
	out, err := m.Interruptible()
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// crowded is a module whose function f computes a remainder of its parameters while so many other values are live.
func crowded(op byte, live int) []byte {
	valueType, constant, add, mul := Int32, Const32, []byte{0x6a}, []byte{0x6c} // i32.add, i32.mul
	if op == i64RemS || op == i64RemU {
		valueType, constant, add, mul = Int64, Const64, Add64, Mul64
	}
	var zeros, before, after []byte
	for i := range live {
		zeros = Cat(zeros, constant(0))
		before = Cat(before, Local(0), constant(int64(i+2)), mul, Local(1), add, SetLocal(2+i))
		after = Cat(after, Local(2+i), add)
	}
	m := &Builder{}
	// Further parameters serve as locals. The remainder is needed last, so it is the first value to lose its register.
	compute := m.Func(strings.Repeat(valueType, 2+live), valueType,
		before, Local(0), Local(1), []byte{op}, Local(1), after, add)
	m.Export("f", 0, m.Func(valueType+valueType, valueType, Local(0), Local(1), zeros, Call(compute)))
	return m.Bytes()
}

// The interpreter runs the original, and the compiler what we make of it. Only on arm64 does the compiler get the
// original wrong.
func TestRemaindersKeepTheirResultsAndTraps(t *testing.T) {
	t.Parallel()
	load := func(config wazero.RuntimeConfig, binary []byte) api.Function {
		r := wazero.NewRuntimeWithConfig(t.Context(), config)
		t.Cleanup(func() { _ = r.Close(t.Context()) })
		instance, err := r.Instantiate(t.Context(), binary)
		if err != nil {
			t.Fatal(err)
		}
		return instance.ExportedFunction("f")
	}
	operands := []int64{0, 1, -1, 7, -7, 100, -100, math.MinInt32, math.MaxInt32, math.MinInt64, math.MaxInt64}
	for _, op := range []byte{i32RemS, i32RemU, i64RemS, i64RemU} {
		mask := uint64(math.MaxUint32)
		if op == i64RemS || op == i64RemU {
			mask = math.MaxUint64
		}
		call := func(f api.Function, a, b int64) string {
			results, err := f.Call(t.Context(), uint64(a)&mask, uint64(b)&mask)
			if err != nil {
				trap, _, _ := strings.Cut(err.Error(), "\n")
				return trap
			}
			return fmt.Sprint(results[0] & mask)
		}
		for _, live := range []int{0, 20, 24, 32} {
			original := load(wazero.NewRuntimeConfigInterpreter(), crowded(op, live))
			ours := load(wazero.NewRuntimeConfigCompiler(), rewritten(t, crowded(op, live)))
			for _, a := range operands {
				for _, b := range operands {
					if got, want := call(ours, a, b), call(original, a, b); got != want {
						t.Fatalf("instruction %#x of %d and %d, with %d live values: %s, want %s",
							op, a, b, live, got, want)
					}
				}
			}
		}
	}
}

func TestNoRemainderReachesTheCompiler(t *testing.T) {
	t.Parallel()
	for _, remainder := range []byte{i32RemS, i32RemU, i64RemS, i64RemU} {
		m, err := Parse(rewritten(t, crowded(remainder, 3)))
		if err != nil {
			t.Fatal(err)
		}
		body := m.bodies[0]
		r := &reader{bytes: m.binary[:body.end], at: body.code}
		for r.left() > 0 {
			if op, _ := r.instruction(); op == remainder {
				t.Errorf("instruction %#x is still there", op)
			}
		}
	}
}

// The replacement adds locals to a function. They must not overlap its last local, 200, or make the local 203 valid.
func TestARemainderLeavesTheLocalsOfItsFunctionAlone(t *testing.T) {
	t.Parallel()
	r := wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter())
	defer func() { _ = r.Close(t.Context()) }()
	module := func(local int) []byte { // f(x) { local = 1000; return x % 7 + local }, with 200 locals besides x
		locals := []byte{2, 100, I32, 100, I64} // There are two groups of 100.
		body := Cat(locals,
			Const64(1000), SetLocal(local),
			Local(0), Const64(7), []byte{i64RemU}, Local(local), Add64, End)
		return rewritten(t, file(
			Section(sectionType, []byte{1, 0x60, 1, I64, 1, I64}), // The only type is (i64) -> i64.
			Section(sectionFunction, []byte{1, 0}),
			Section(sectionExport, []byte{1}, Text("f"), []byte{0, 0}),
			Section(sectionCode, []byte{1}, Uint(len(body)), body),
		))
	}
	instance, err := r.Instantiate(t.Context(), module(200))
	if err != nil {
		t.Fatal(err)
	}
	if got, err := instance.ExportedFunction("f").Call(t.Context(), 100); err != nil || got[0] != 1002 {
		t.Errorf("f(100): got %v, %v; want 1002", got, err)
	}
	if _, err := r.CompileModule(t.Context(), module(203)); err == nil {
		t.Error("a function may use a local that it has not declared")
	}
}
