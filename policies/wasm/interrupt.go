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
// So this file rewrites the code. Say f(n) calls f(n-1) twice, so that f(60) runs for years without any loop. Then f
// gets a tick at its head and after both calls. A tick increments a counter, and every 64th tick enters an empty loop,
// where wazero checks the deadline. To find the calls, the second half of this file decodes instructions. It must do so
// exactly as wazero does, or a hostile module could hide a call in a number (FuzzInterruptible).
//
// This file can go once wazero adds such checks itself, which the test TestCodeWithoutLoopsStops… will show.

// deadlineCheck is the code of an empty loop, which makes wazero check the deadline. It takes 22 ns.
var deadlineCheck = []byte{opLoop, emptyBlockType, opEnd}

// tickCode returns the code of a tick, which counts in the global with the index counter. A tick takes 2 ns. The code
// between two ticks has no calls, and runs for 50 µs at most.
func tickCode(counter uint32) []byte {
	g := binary.AppendUvarint(nil, uint64(counter))
	return bytes.Join([][]byte{
		{opGlobalGet}, g, {opI32Const, 1, opI32Add, opGlobalSet}, g, // counter += 1
		{opGlobalGet}, g, {opI32Const, 63, opI32And, opI32Eqz}, // counter&63 == 0
		{opIf, emptyBlockType}, deadlineCheck, {opEnd},
	}, nil)
}

// Interruptible returns the module as it should be compiled. It adds a tick at the head of each function that calls
// others, and after each call, since a recursion can do its work while it returns. It adds a deadline check before each
// instruction that copies or fills memory, which can take a millisecond. Custom sections are left out, and remainders
// are computed by division, which avoids a bug of wazero (see remainder.go). The error is a *Refusal.
func (m *Module) Interruptible() ([]byte, error) {
	out := make([]byte, 0, len(m.binary)+len(m.binary)/4+1024)
	out = append(out, m.binary[:headerSize]...)
	counterAdded := false
	for _, s := range m.sections {
		if !counterAdded && sectionRank(s.id) >= sectionRank(sectionGlobal) {
			out = appendSection(out, sectionGlobal, m.globalsWithCounter(s))
			counterAdded = true
		}
		switch s.id {
		case sectionGlobal: // It was written above, with the counter.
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

// globalsWithCounter returns the content of the global section, with the counter of ticks as an additional, last
// global. If s is not the global section, the module has none, and the counter is its only global.
func (m *Module) globalsWithCounter(s section) []byte {
	content := binary.AppendUvarint(nil, uint64(m.globals)+1)
	if s.id == sectionGlobal {
		r := &reader{bytes: m.binary[:s.end], at: s.start}
		r.u32() // Skip the old number of globals.
		content = append(content, r.take(r.left())...)
	}
	const mutable = 0x01
	return append(content, I32, mutable, opI32Const, 0, opEnd)
}

// interruptibleCode returns the content of the code section, with each function rewritten.
func (m *Module) interruptibleCode() ([]byte, *Refusal) {
	out := binary.AppendUvarint(nil, uint64(len(m.bodies)))
	tick := tickCode(m.globals)
	var code []byte
	for i, b := range m.bodies {
		r := &reader{bytes: m.binary[:b.end], at: b.code}
		locals := m.binary[b.start:b.code]
		code = append(code[:0], locals...)
		code = m.appendInterruptible(code, r, tick)
		if r.ok() {
			funcType := m.types[m.functions[m.imported+i]]
			code = withoutRemainders(code, funcType)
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
	// This search can mistake a byte of an operand for a call, but a needless tick does no harm.
	if bytes.IndexByte(code, opCall) >= 0 || bytes.IndexByte(code, opCallIndirect) >= 0 {
		out = append(out, tick...)
	}
	for r.ok() && r.left() > 0 {
		at := r.at
		op, index := r.instruction()
		switch {
		case op == opGlobalGet || op == opGlobalSet:
			m.checkGlobal(r, index)
		case op == prefixBulk && index >= bulkMemoryInit && index != bulkDataDrop && index != bulkElemDrop:
			// The instruction copies or fills a range of the memory or the table.
			out = append(out, deadlineCheck...)
		}
		out = append(out, r.bytes[at:r.at]...)
		// A call of an imported function needs no tick, because the host's functions check the deadline themselves.
		if op == opCallIndirect || (op == opCall && int(index) >= m.imported) {
			out = append(out, tick...)
		}
	}
	return out
}

// These are the opcodes that this package looks for or writes. After a prefix, a sub-opcode names the instruction.
const (
	opLoop         = 0x03
	opIf           = 0x04
	opEnd          = 0x0b
	opCall         = 0x10
	opCallIndirect = 0x11
	opSelect       = 0x1b
	opLocalGet     = 0x20
	opLocalSet     = 0x21
	opLocalTee     = 0x22
	opGlobalGet    = 0x23
	opGlobalSet    = 0x24
	opI32Const     = 0x41
	opI64Const     = 0x42
	opI32Eqz       = 0x45
	opI32Add       = 0x6a
	opI32And       = 0x71
	prefixBulk     = 0xfc
	prefixVector   = 0xfd

	bulkMemoryInit = 0x08
	bulkDataDrop   = 0x09
	bulkElemDrop   = 0x0d

	// emptyBlockType follows opLoop or opIf if the block has no result.
	emptyBlockType = 0x40
)

// instruction reads one instruction. index is the index of the function, local or global that it names, or the
// sub-opcode after prefixBulk. For other instructions, index is 0.
func (r *reader) instruction() (op byte, index uint32) {
	op = r.byte()
	switch op {
	case opCall, opLocalGet, opLocalSet, opLocalTee, opGlobalGet, opGlobalSet:
		index = r.u32()
	case prefixBulk:
		index = r.u32()
		r.skipOperands(operandsOf(bulkInstructions, index), op, index)
	case prefixVector:
		r.refuseNewerVectors()
		r.skipOperands(operandsOf(vectorInstructions, uint32(r.byte())), op, 0)
	default:
		r.skipOperands(operandsOf(instructions, uint32(op)), op, 0)
	}
	return op, index
}

// operands is the layout of the bytes that follow an opcode. A u32 is an unsigned LEB128 number.
type operands uint8

const (
	// unknown operands are refused, because the compiler might read them in another way than we do.
	unknown operands = iota
	none
	oneU32
	twoU32
	// labels are a count, that many branch targets, and the default target.
	labels
	signed32
	signed64
	// oneMemory is a byte with the index of a memory, which must be 0.
	oneMemory
	u32AndMemory
	twoMemories
	byte1
	bytes4
	bytes8
	bytes16
	// lane is the alignment and the offset of a memory access, and a byte with the index of a vector's lane.
	lane
)

// opcodeRange is a range of opcodes with the same operands. It begins after the previous range of its table, and ends
// with last.
type opcodeRange struct {
	last   byte
	layout operands
}

// These tables cover WebAssembly 2.0 without reference types.
var (
	instructions = []opcodeRange{
		{0x01, none},     // unreachable, nop
		{0x04, signed32}, // block, loop, if
		{0x05, none},     // else
		{0x0a, unknown},
		{0x0b, none},   // end
		{0x0d, oneU32}, // br, br_if
		{0x0e, labels}, // br_table
		{0x0f, none},   // return
		{0x10, oneU32}, // call
		{0x11, twoU32}, // call_indirect
		{0x19, unknown},
		{0x1b, none}, // drop, select
		{0x1f, unknown},
		{0x24, oneU32}, // locals and globals
		{0x27, unknown},
		{0x3e, twoU32},    // loads and stores
		{0x40, oneMemory}, // memory.size, memory.grow
		{0x41, signed32},  // i32.const
		{0x42, signed64},  // i64.const
		{0x43, bytes4},    // f32.const
		{0x44, bytes8},    // f64.const
		{0xc4, none},      // arithmetic
		{0xff, unknown},
	}
	bulkInstructions = []opcodeRange{
		{0x07, none},         // conversions
		{0x08, u32AndMemory}, // memory.init
		{0x09, oneU32},       // data.drop
		{0x0a, twoMemories},  // memory.copy
		{0x0b, oneMemory},    // memory.fill
		{0x0c, twoU32},       // table.init
		{0x0d, oneU32},       // elem.drop
		{0x0e, twoU32},       // table.copy
		{0xff, unknown},
	}
	// A sub-opcode from 0x80 to 0xff is encoded in two bytes, of which the second is 0x01. wazero takes only the first
	// byte as the sub-opcode, and reads the second as an instruction, nop. We must do the same, or a module could hide
	// a call in what we take for the rest of a sub-opcode.
	vectorInstructions = []opcodeRange{
		{0x0b, twoU32},  // loads and the store
		{0x0d, bytes16}, // v128.const, i8x16.shuffle
		{0x14, none},    // swizzle, splat
		{0x22, byte1},   // extract_lane, replace_lane
		{0x53, none},    // comparisons and bitwise operations
		{0x5b, lane},    // loads and stores of one lane
		{0x5d, twoU32},  // load32_zero, load64_zero
		{0xff, none},    // arithmetic and conversions
	}
)

func operandsOf(table []opcodeRange, op uint32) operands {
	for _, opcodes := range table {
		if op <= uint32(opcodes.last) {
			return opcodes.layout
		}
	}
	return unknown
}

// refuseNewerVectors peeks at the sub-opcode after prefixVector, and refuses the instructions of later extensions.
// wazero would mistake their second byte for the start of a block, and report a misleading error.
func (r *reader) refuseNewerVectors() {
	ahead := *r
	subOpcode := ahead.u32()
	if f := instructionFeature(prefixVector, subOpcode); f != "" {
		r.unexpected(fmt.Sprintf("instruction %#x %d", prefixVector, subOpcode), "one that permitd supports", f)
	}
}

// skipOperands reads past operands of the given layout. op and subOpcode only serve the error for an unknown layout.
func (r *reader) skipOperands(layout operands, op byte, subOpcode uint32) {
	switch layout {
	case none:
	case oneU32:
		r.u32()
	case twoU32:
		r.u32()
		r.u32()
	case labels:
		for range r.count("labels", bodyMax) {
			r.u32()
		}
		r.u32()
	case signed32:
		r.leb(leb32BytesMax)
	case signed64:
		r.leb(leb64BytesMax)
	case oneMemory:
		r.memoryIndex()
	case u32AndMemory:
		r.u32()
		r.memoryIndex()
	case twoMemories:
		r.memoryIndex()
		r.memoryIndex()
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
		r.unexpected(fmt.Sprintf("instruction %#x", op), "one that permitd supports", instructionFeature(op, subOpcode))
	}
}

// memoryIndex reads the index of the only memory, which must be written in one byte.
func (r *reader) memoryIndex() {
	if b := r.byte(); b != 0 {
		r.unexpected(fmt.Sprintf("memory %d", b), "memory 0", multipleMemories)
	}
}
