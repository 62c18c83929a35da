// Package wasmtest builds WebAssembly modules byte by byte, so that tests can make unusual or invalid modules without a
// compiler. The numbers are those of https://webassembly.github.io/spec/core/binary/.
package wasmtest

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// Header is what every module begins with.
const Header = "\x00asm\x01\x00\x00\x00"

// Types of parameters and results.
const (
	Int32 = "\x7f"
	Int64 = "\x7e"
)

// Builder collects the parts of a module. A test sets the exported fields itself, to entries that are already encoded.
type Builder struct {
	Tables, Memories, Globals [][]byte
	// Start is the index of the start function.
	Start []byte

	types, imports, functions, exports, bodies, data [][]byte

	// imported is the number of imported functions.
	imported int
}

// Import adds an imported function and returns its index. It must be called before the first call of Func.
func (m *Builder) Import(module, name, params, results string) int {
	kindFunction := []byte{0}
	m.imports = append(m.imports, Cat(Text(module), Text(name), kindFunction, Uint(m.typeIndex(params, results))))
	m.imported++
	return m.imported - 1
}

// ImportOther adds an import of a table, a memory or a global. encoded has its kind and its type.
func (m *Builder) ImportOther(module, name string, encoded ...byte) {
	m.imports = append(m.imports, Cat(Text(module), Text(name), encoded))
}

// Next returns the index that the next function will have. A recursive function needs it to call itself.
func (m *Builder) Next() int { return m.imported + len(m.functions) }

// Func adds a function without locals, and returns its index. It appends the final End to code.
func (m *Builder) Func(params, results string, code ...[]byte) int {
	index := m.Next()
	m.functions = append(m.functions, Uint(m.typeIndex(params, results)))
	noLocals := []byte{0}
	body := Cat(noLocals, Cat(code...), End)
	m.bodies = append(m.bodies, Cat(Uint(len(body)), body))
	return index
}

// Export adds an export. kind is 0 for a function, 2 for a memory, and 3 for a global.
func (m *Builder) Export(name string, kind byte, index int) {
	m.exports = append(m.exports, Cat(Text(name), []byte{kind}, Uint(index)))
}

// Data adds a data segment, which copies text to offset in the memory when the module starts.
func (m *Builder) Data(offset int, text string) {
	activeSegment := []byte{0}
	m.data = append(m.data, Cat(activeSegment, Const32(int64(offset)), End, Text(text)))
}

func (m *Builder) typeIndex(params, results string) int {
	const funcTypeTag = 0x60
	encoded := Cat([]byte{funcTypeTag}, Text(params), Text(results))
	if at := slices.IndexFunc(m.types, func(b []byte) bool { return bytes.Equal(b, encoded) }); at >= 0 {
		return at
	}
	m.types = append(m.types, encoded)
	return len(m.types) - 1
}

// Bytes returns the module as the content of a .wasm file.
func (m *Builder) Bytes() []byte {
	out := []byte(Header)
	addSection := func(id byte, entries [][]byte) {
		if len(entries) > 0 {
			out = append(out, Section(id, Uint(len(entries)), Cat(entries...))...)
		}
	}
	addSection(1, m.types)
	addSection(2, m.imports)
	addSection(3, m.functions)
	addSection(4, m.Tables)
	addSection(5, m.Memories)
	addSection(6, m.Globals)
	addSection(7, m.exports)
	if m.Start != nil {
		out = append(out, Section(8, m.Start)...)
	}
	addSection(10, m.bodies)
	addSection(11, m.data)
	return out
}

// Section encodes a section: its id, the length of its content, and the content.
func Section(id byte, content ...[]byte) []byte {
	all := Cat(content...)
	return Cat([]byte{id}, Uint(len(all)), all)
}

// Cat concatenates parts.
func Cat(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

// Uint encodes n in unsigned LEB128.
func Uint(n int) []byte { return binary.AppendUvarint(nil, uint64(n)) }

// Text encodes a string: its length, and then its bytes.
func Text(text string) []byte { return append(Uint(len(text)), text...) }

// signed encodes n in signed LEB128. Each byte has 7 bits of n, and the bit 0x40 of the last byte is the sign.
func signed(n int64) (out []byte) {
	for {
		b := byte(n & 0x7f)
		n >>= 7
		if (n == 0 && b&0x40 == 0) || (n == -1 && b&0x40 != 0) {
			return append(out, b)
		}
		out = append(out, b|0x80)
	}
}

// These are encoded instructions, for the code of Builder.Func.
var (
	Unreachable = []byte{0x00}
	Return      = []byte{0x0f}
	Drop        = []byte{0x1a}
	Forever     = []byte{0x03, 0x40, 0x0c, 0x00, 0x0b} // loop, br 0, end
	Load8       = []byte{0x2d, 0, 0}                   // i32.load8_u
	Grow        = []byte{0x40, 0}                      // memory.grow
	Extend      = []byte{0xac}                         // i64.extend_i32_s
	Add64       = []byte{0x7c}
	Sub64       = []byte{0x7d}
	Mul64       = []byte{0x7e}
	IfZero64    = []byte{0x50, 0x04, 0x40} // i64.eqz, if
	End         = []byte{0x0b}
)

// Const64 is i64.const.
func Const64(n int64) []byte { return Cat([]byte{0x42}, signed(n)) }

// Const32 is i32.const.
func Const32(n int64) []byte { return Cat([]byte{0x41}, signed(int64(int32(n)))) }

// Call is a call of a function.
func Call(index int) []byte { return Cat([]byte{0x10}, Uint(index)) }

// Local is local.get, which reads a parameter.
func Local(index int) []byte { return Cat([]byte{0x20}, Uint(index)) }

// SetLocal is local.set, which overwrites a parameter.
func SetLocal(index int) []byte { return Cat([]byte{0x21}, Uint(index)) }
