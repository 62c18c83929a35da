package wasm

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// Code compiled by wazero only checks at the head of each loop whether it was interrupted. Recursion and long sequences
// of instructions therefore run on after their deadline, and hold up the garbage collector, and with it the whole
// process.
//
// check is an empty loop: it puts such a check anywhere. It takes 22 ns.
var check = []byte{0x03, 0x40, opEnd}

// tick counts calls in a global that Interruptible adds, and makes a check at every 64th. It takes 2 ns. Code between
// two ticks has no calls, and runs for 50 µs at most.
func tick(global uint32) []byte {
	g := binary.AppendUvarint(nil, uint64(global))
	return bytes.Join([][]byte{
		{opGlobalGet}, g, {0x41, 0x01, 0x6a, opGlobalSet}, g, // global += 1
		{opGlobalGet}, g, {0x41, 63, 0x71, 0x45, 0x04, 0x40}, check, {opEnd}, // if global & 63 == 0 { check }
	}, nil)
}

// Interruptible returns the module as it should be compiled. It adds a tick at the head of each function that calls
// others, and after each call, since recursion can take as long on its way back. It adds a check before each
// instruction that copies or fills memory, which can take a millisecond. Custom sections are left out, and remainders
// are computed by division, which gives the same results on every processor. The error is a *Refusal.
func (m *Module) Interruptible() ([]byte, error) {
	out := make([]byte, 0, len(m.binary)+len(m.binary)/4+1024)
	out = append(out, m.binary[:8]...)
	added := false
	for _, s := range m.sections {
		if !added && place(s.id) >= place(sectionGlobal) {
			out = appendSection(out, sectionGlobal, m.withCounter(s))
			added = true
		}
		switch s.id {
		case sectionGlobal:
		case sectionCode:
			code, refusal := m.interruptibleCode()
			if refusal != nil {
				return nil, refusal
			}
			out = appendSection(out, s.id, code)
		default:
			out = appendSection(out, s.id, m.binary[s.start:s.end])
		}
	}
	return out, nil
}

func appendSection(out []byte, id byte, content []byte) []byte {
	out = binary.AppendUvarint(append(out, id), uint64(len(content)))
	return append(out, content...)
}

// withCounter returns the section of globals with one more, the counter of ticks. s is that section or, if there is
// none, the next one.
func (m *Module) withCounter(s section) []byte {
	content := binary.AppendUvarint(nil, uint64(m.globals)+1)
	if s.id == sectionGlobal {
		r := &reader{bytes: m.binary[:s.end], at: s.start}
		r.u32() // their number
		content = append(content, r.take(r.left())...)
	}
	return append(content, I32, 0x01, 0x41, 0x00, opEnd) // mutable, i32.const 0
}

func (m *Module) interruptibleCode() ([]byte, *Refusal) {
	out := binary.AppendUvarint(nil, uint64(len(m.bodies)))
	tick := tick(m.globals)
	var code []byte
	for i, b := range m.bodies {
		r := &reader{bytes: m.binary[:b.end], at: b.code}
		code = m.appendInterruptible(append(code[:0], m.binary[b.start:b.code]...), r, tick)
		if r.ok() {
			code = withoutRemainders(code, m.types[m.functions[m.imported+i]])
		}
		if len(out)+len(code) > interruptibleMax {
			const tooLong = "more than %d bytes of code after the checks for its deadline were added"
			r.refuse(StageLimits, fmt.Sprintf(tooLong, interruptibleMax), "less", "inline functions of a few bytes")
		}
		if !r.ok() {
			return nil, r.refusal
		}
		out = append(binary.AppendUvarint(out, uint64(len(code))), code...)
	}
	return out, nil
}

// appendInterruptible appends the code that r reads, with ticks and checks.
func (m *Module) appendInterruptible(out []byte, r *reader, tick []byte) []byte {
	code := r.bytes[r.at:]
	// The byte may only be part of a constant, but a needless tick does no harm.
	if bytes.IndexByte(code, opCall) >= 0 || bytes.IndexByte(code, opCallIndirect) >= 0 {
		out = append(out, tick...)
	}
	for r.ok() && r.left() > 0 {
		at := r.at
		op, which := r.instruction()
		switch {
		case op == opGlobalGet || op == opGlobalSet:
			m.checkGlobal(r, which)
		case op == prefixBulk && which >= 8 && which != 9 && which != 13: // all but conversions and dropped segments
			out = append(out, check...)
		}
		out = append(out, r.bytes[at:r.at]...)
		if op == opCallIndirect || (op == opCall && int(which) >= m.imported) { // Imported functions are the host's.
			out = append(out, tick...)
		}
	}
	return out
}

// Instructions that need attention.
const (
	opEnd          = 0x0b
	opCall         = 0x10
	opCallIndirect = 0x11
	opSelect       = 0x1b
	opLocalGet     = 0x20
	opLocalSet     = 0x21
	opLocalTee     = 0x22
	opGlobalGet    = 0x23
	opGlobalSet    = 0x24
	prefixBulk     = 0xfc
	prefixVector   = 0xfd
)

// instruction reads one instruction. which is the function of a call, the local or global, or the instruction after
// prefixBulk.
func (r *reader) instruction() (op byte, which uint32) {
	op = r.byte()
	switch op {
	case opCall, opLocalGet, opLocalSet, opLocalTee, opGlobalGet, opGlobalSet:
		which = r.u32()
	case prefixBulk:
		which = r.u32()
		r.operands(find(bulkInstructions, which), op, which)
	case prefixVector:
		r.refuseNewerVectors()
		r.operands(find(vectorInstructions, uint32(r.byte())), op, 0)
	default:
		r.operands(find(instructions, uint32(op)), op, 0)
	}
	return op, which
}

// operands are what follows the opcode of an instruction.
type operands uint8

const (
	// unknown operands are refused, because the compiler might read them in another way than we do.
	unknown operands = iota
	none
	number
	// numbers are two numbers.
	numbers
	// labels are a count, that many numbers, and one more.
	labels
	signed32
	signed64
	// zero is a byte with the index of the memory.
	zero
	// numberZero is a number and a zero.
	numberZero
	// zeros are two zeros.
	zeros
	byte1
	bytes4
	bytes8
	bytes16
	// lane is two numbers and a byte.
	lane
)

// group is a range of instructions with the same operands, up to last.
type group struct {
	last byte
	of   operands
}

// WebAssembly 2.0 without references.
var (
	instructions = []group{
		{0x01, none},     // unreachable, nop
		{0x04, signed32}, // block, loop, if
		{0x05, none},     // else
		{0x0a, unknown},
		{0x0b, none},    // end
		{0x0d, number},  // br, br_if
		{0x0e, labels},  // br_table
		{0x0f, none},    // return
		{0x10, number},  // call
		{0x11, numbers}, // call_indirect
		{0x19, unknown},
		{0x1b, none}, // drop, select
		{0x1f, unknown},
		{0x24, number}, // locals and globals
		{0x27, unknown},
		{0x3e, numbers},  // loads and stores
		{0x40, zero},     // memory.size, memory.grow
		{0x41, signed32}, // i32.const
		{0x42, signed64}, // i64.const
		{0x43, bytes4},   // f32.const
		{0x44, bytes8},   // f64.const
		{0xc4, none},     // arithmetic
		{0xff, unknown},
	}
	bulkInstructions = []group{
		{0x07, none},       // conversions
		{0x08, numberZero}, // memory.init
		{0x09, number},     // data.drop
		{0x0a, zeros},      // memory.copy
		{0x0b, zero},       // memory.fill
		{0x0c, numbers},    // table.init
		{0x0d, number},     // elem.drop
		{0x0e, numbers},    // table.copy
		{0xff, unknown},
	}
	// wazero takes the byte after the prefix as the whole number of the instruction, and the next one as a nop. We must
	// do the same, or a module could hide a call in what we take for a number.
	vectorInstructions = []group{
		{0x0b, numbers},
		{0x0d, bytes16},
		{0x14, none},
		{0x22, byte1},
		{0x53, none},
		{0x5b, lane},
		{0x5d, numbers},
		{0xff, none},
	}
)

func find(groups []group, op uint32) operands {
	for _, g := range groups {
		if op <= uint32(g.last) {
			return g.of
		}
	}
	return unknown
}

// refuseNewerVectors looks at the number after prefixVector, without reading it. The compiler would mistake the second
// byte of a newer instruction for the start of a block, and report that instead.
func (r *reader) refuseNewerVectors() {
	ahead := *r
	number := ahead.u32()
	if f := instructionFeature(prefixVector, number); f != "" {
		r.unexpected(fmt.Sprintf("instruction %#x %d", prefixVector, number), "one that permitd supports", f)
	}
}

// operands reads the operands of the instruction op. which is its number after prefixBulk.
func (r *reader) operands(of operands, op byte, which uint32) {
	switch of {
	case none:
	case number:
		r.u32()
	case numbers:
		r.u32()
		r.u32()
	case labels:
		for range r.count("labels", bodyMax) {
			r.u32()
		}
		r.u32()
	case signed32:
		r.leb(5)
	case signed64:
		r.leb(10)
	case zero:
		r.zero()
	case numberZero:
		r.u32()
		r.zero()
	case zeros:
		r.zero()
		r.zero()
	case byte1:
		r.take(1)
	case bytes4:
		r.take(4)
	case bytes8:
		r.take(8)
	case bytes16:
		r.take(16)
	case lane:
		r.u32()
		r.u32()
		r.take(1)
	default:
		r.unexpected(fmt.Sprintf("instruction %#x", op), "one that permitd supports", instructionFeature(op, which))
	}
}

// zero reads the index of the only memory, which must be written in one byte.
func (r *reader) zero() {
	if b := r.byte(); b != 0 {
		r.unexpected(fmt.Sprintf("memory %d", b), "memory 0", multipleMemories)
	}
}
