package wasm

import (
	"bytes"
	"encoding/binary"
)

// On arm64, wazero 1.12.0 compiles a remainder wrongly if many other values are live. Its division is right, so we
// compute a % b as a - a / b * b. This file can go once go.mod has a release with wazero's pull request 2508.

// arithmetic has the opcodes that replace one remainder instruction.
type arithmetic struct {
	// scratch is the index of the first of the two scratchLocals that the replacement uses.
	scratch                     uint32
	signed                      bool
	constant, eq, div, mul, sub byte
}

var remainders = map[byte]arithmetic{
	0x6f: {0, true, 0x41, 0x46, 0x6d, 0x6c, 0x6b},  // i32.rem_s
	0x70: {0, false, 0x41, 0x46, 0x6e, 0x6c, 0x6b}, // i32.rem_u
	0x81: {2, true, 0x42, 0x51, 0x7f, 0x7e, 0x7d},  // i64.rem_s
	0x82: {2, false, 0x42, 0x51, 0x80, 0x7e, 0x7d}, // i64.rem_u
}

// scratchLocals declares two groups of two locals, for the operands.
var scratchLocals = []byte{2, I32, 2, I64}

// withoutRemainders returns the body of a function, which must be well-formed, with each remainder replaced.
func withoutRemainders(body []byte, of FuncType) []byte {
	r := &reader{bytes: body}
	groups := r.u32()
	locals := uint32(len(of.Params))
	declared := r.at
	for range groups {
		locals += r.u32()
		r.byte() // their type
	}
	out := binary.AppendUvarint(nil, uint64(groups)+2)
	out = append(append(out, body[declared:r.at]...), scratchLocals...)
	copied := r.at
	replaced := false
	for r.left() > 0 {
		op, which := r.instruction()
		if op >= opLocalGet && op <= opLocalTee && which >= locals {
			return body // the compiler refuses it; with more locals it might not
		}
		if ops, ok := remainders[op]; ok {
			out = append(append(out, body[copied:r.at-1]...), ops.remainder(locals+ops.scratch)...)
			copied = r.at
			replaced = true
		}
	}
	if !replaced {
		return body
	}
	return append(out, body[copied:]...)
}

// remainder returns code that has the results and the trap of the instruction. It overwrites a local and the next one.
func (ops arithmetic) remainder(local uint32) []byte {
	access := func(op byte, index uint32) []byte { return binary.AppendUvarint([]byte{op}, uint64(index)) }
	a, b := access(opLocalGet, local), access(opLocalGet, local+1)
	setA, setB := access(opLocalSet, local), access(opLocalSet, local+1)
	code := [][]byte{setB, setA}
	// Dividing the smallest integer by -1 traps, but its remainder does not. Dividing by 1 leaves the same remainder.
	if ops.signed {
		// This computes b = b == -1 ? 1 : b.
		code = append(code, []byte{ops.constant, 1}, b, b, []byte{ops.constant, 0x7f, ops.eq, opSelect}, setB)
	}
	return bytes.Join(append(code, a, a, b, []byte{ops.div}, b, []byte{ops.mul, ops.sub}), nil)
}
