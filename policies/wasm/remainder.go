package wasm

import (
	"bytes"
	"encoding/binary"
)

// On arm64, wazero 1.12.0 compiles a remainder wrongly if many other values are live. Its division is right, so we
// compute a % b as a - a / b * b. This file can go once go.mod has a release with wazero's pull request 2508.
// To check a new wazero, use "make platforms", which runs TestRemaindersKeepTheirResultsAndTraps on arm64.
//
// The rewrite is made on every processor, so that all servers run the same code, and all tests cover it. It adds no
// helper function, because the module would have to be kept from calling that.

// arithmetic has the opcodes that replace one remainder instruction.
type arithmetic struct {
	// scratch is where the pair of this type begins among the scratchLocals: 0 for i32, and 2 for i64.
	scratch                     uint32
	signed                      bool
	constant, eq, div, mul, sub byte
}

var remainders = map[byte]arithmetic{
	0x6f: {scratch: 0, signed: true, constant: opI32Const, eq: 0x46, div: 0x6d, mul: 0x6c, sub: 0x6b},  // i32.rem_s
	0x70: {scratch: 0, signed: false, constant: opI32Const, eq: 0x46, div: 0x6e, mul: 0x6c, sub: 0x6b}, // i32.rem_u
	0x81: {scratch: 2, signed: true, constant: opI64Const, eq: 0x51, div: 0x7f, mul: 0x7e, sub: 0x7d},  // i64.rem_s
	0x82: {scratch: 2, signed: false, constant: opI64Const, eq: 0x51, div: 0x80, mul: 0x7e, sub: 0x7d}, // i64.rem_u
}

// scratchLocals is appended to a function's locals, to hold a and b. Locals are declared in groups of a count and a
// type, so these are two groups: a pair of i32 and a pair of i64.
var scratchLocals = []byte{2, I32, 2, I64}

// withoutRemainders returns the body of a function, which must be well-formed, with each remainder replaced.
func withoutRemainders(body []byte, funcType FuncType) []byte {
	r := &reader{bytes: body}
	groups := r.u32()
	locals := uint32(len(funcType.Params))
	groupsStart := r.at
	for range groups {
		locals += r.u32()
		r.byte() // Skip the group's type.
	}
	out := binary.AppendUvarint(nil, uint64(groups)+2)
	out = append(append(out, body[groupsStart:r.at]...), scratchLocals...)
	copiedUpTo := r.at
	replaced := false
	for r.left() > 0 {
		op, index := r.instruction()
		if op >= opLocalGet && op <= opLocalTee && index >= locals {
			// The code uses a local that does not exist. wazero must refuse it, but scratchLocals could make it valid.
			return body
		}
		if ops, ok := remainders[op]; ok {
			opcodeAt := r.at - 1
			out = append(out, body[copiedUpTo:opcodeAt]...)
			out = append(out, ops.remainder(locals+ops.scratch)...)
			copiedUpTo = r.at
			replaced = true
		}
	}
	if !replaced {
		return body
	}
	return append(out, body[copiedUpTo:]...)
}

// remainder returns code that pops b and a, and pushes a - a / b * b. Like the instruction that it replaces, it traps
// if b is 0. It keeps a and b in the locals with the indexes local and local+1.
func (ops arithmetic) remainder(local uint32) []byte {
	access := func(op byte, index uint32) []byte { return binary.AppendUvarint([]byte{op}, uint64(index)) }
	a, b := access(opLocalGet, local), access(opLocalGet, local+1)
	setA, setB := access(opLocalSet, local), access(opLocalSet, local+1)
	code := [][]byte{setB, setA}
	// Dividing the smallest integer by -1 traps, but its remainder does not. Dividing by 1 leaves the same remainder.
	if ops.signed {
		const minusOne = 0x7f // This is -1 in signed LEB128.
		// This computes b = b == -1 ? 1 : b.
		code = append(code, []byte{ops.constant, 1}, b, b, []byte{ops.constant, minusOne, ops.eq, opSelect}, setB)
	}
	return bytes.Join(append(code, a, a, b, []byte{ops.div}, b, []byte{ops.mul, ops.sub}), nil)
}
