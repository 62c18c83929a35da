package policies

import (
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// These functions assemble the policies of the tests from WebAssembly instructions. A policy exports
// evaluate(requested, limit, available, waiting), which returns a weight, 0 for no opinion, or -1 to deny.

// wasmPageBytes is the unit in which WebAssembly declares and grows memory.
const wasmPageBytes = 64 << 10

// onePageMemory declares a memory that has no maximum and begins with one page.
var onePageMemory = []byte{0, 1}

// policyOf returns a module whose evaluate has the code that build returns. build can also add imports and data.
func policyOf(build func(m *Builder) [][]byte) []byte {
	m := &Builder{Memories: [][]byte{onePageMemory}}
	code := build(m)
	return finishPolicy(m, m.Func(Int64+Int64+Int64+Int64, Int64, code...))
}

// finishPolicy exports what every policy exports.
func finishPolicy(m *Builder, evaluate int) []byte {
	const kindFunction, kindMemory = 0, 2
	m.Export(exportMemory, kindMemory, 0)
	m.Export(exportABIMarker, kindFunction, m.Func("", ""))
	m.Export(exportEvaluate, kindFunction, evaluate)
	return m.Bytes()
}

// constantPolicy is a policy that always answers n.
func constantPolicy(n int64) []byte {
	return policyOf(func(*Builder) [][]byte { return [][]byte{Const64(n)} })
}

// addImport imports a function of the host, and returns the function's index.
func addImport(m *Builder, module, name string) int {
	of, ok := importable(module, name)
	if !ok {
		panic(name)
	}
	return m.Import(module, name, of.Params, of.Results)
}

// ifRequested runs code if n permits are requested.
func ifRequested(n int64, code ...[]byte) []byte {
	return Cat(Local(0), Const64(n), []byte{0x51, 0x04, 0x40}, Cat(code...), End) // i64.eq, if
}

// Numbers of permits that make modules misbehave. The trial of an upload asks for fewer.
const (
	triggerLoop = 2_000_001 + iota
	triggerTrap
	triggerBadResult
)

// faultInjectingPolicy answers 3, unless it is asked for one of the numbers above.
func faultInjectingPolicy() []byte {
	return policyOf(func(*Builder) [][]byte {
		return [][]byte{
			ifRequested(triggerLoop, Forever),
			ifRequested(triggerTrap, Unreachable),
			ifRequested(triggerBadResult, Const64(-2), Return),
			Const64(3),
		}
	})
}

// onTriggerTrap is a policy that runs code if triggerTrap permits are requested, and answers 1.
func onTriggerTrap(code func(m *Builder) []byte) []byte {
	return policyOf(func(m *Builder) [][]byte { return [][]byte{ifRequested(triggerTrap, code(m)), Const64(1)} })
}

// onTriggerLoop is like onTriggerTrap for triggerLoop, which ask sends with the default timeout.
func onTriggerLoop(code func(m *Builder) []byte) []byte {
	return policyOf(func(m *Builder) [][]byte { return [][]byte{ifRequested(triggerLoop, code(m)), Const64(1)} })
}

// countingPolicy denies each third request that an instance gets.
func countingPolicy() []byte {
	return policyOf(func(m *Builder) [][]byte {
		mutable := []byte{1}
		m.Globals = [][]byte{Cat([]byte(Int64), mutable, Const64(0), End)}
		getCount, setCount := []byte{0x23, 0}, []byte{0x24, 0} // global.get, global.set
		remainder := []byte{0x82}                              // i64.rem_u
		return [][]byte{
			getCount, Const64(1), Add64, setCount,
			getCount, Const64(3), remainder, IfZero64, Const64(-1), Return, End,
			Const64(1),
		}
	})
}

// policyWithConfigure is a policy whose configure has this code, and whose evaluate returns a constant.
func policyWithConfigure(evaluate int64, code func(m *Builder) []byte) []byte {
	m := &Builder{Memories: [][]byte{onePageMemory}}
	configure := code(m)
	m.Export(exportConfigure, 0, m.Func("", Int32, configure))
	return finishPolicy(m, m.Func(Int64+Int64+Int64+Int64, Int64, Const64(evaluate)))
}

// setEffects returns code that sets the reason "because", a priority and a TTL.
func setEffects(m *Builder, priority, ttlMS int64) []byte {
	const reason = "because"
	m.Data(0, reason)
	return Cat(
		Const32(0), Const32(int64(len(reason))), Call(addImport(m, hostModule, "set_reason")),
		Const32(priority), Call(addImport(m, hostModule, "set_priority")),
		Const64(ttlMS), Call(addImport(m, hostModule, "set_ttl_ms")),
	)
}
