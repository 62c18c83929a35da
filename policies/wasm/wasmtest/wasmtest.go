// Package wasmtest builds WebAssembly modules byte by byte, for tests that need odd ones and no toolchain.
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

// Builder is a module in the making. The parts that are exported are encoded entries of their sections.
type Builder struct {
	Tables, Memories, Globals [][]byte
	// Start is the index of the start function.
	Start []byte

	types, imports, functions, exports, bodies, data [][]byte

	// imported is the number of imported functions.
	imported int
}

// Import adds an imported function and returns its index. Imports come before functions.
func (m *Builder) Import(module, name, params, results string) int {
	m.imports = append(m.imports, Cat(Text(module), Text(name), []byte{0}, Uint(m.typeIndex(params, results))))
	m.imported++
	return m.imported - 1
}

// ImportOther adds an import that is no function: its kind and type as they are encoded.
func (m *Builder) ImportOther(module, name string, encoded ...byte) {
	m.imports = append(m.imports, Cat(Text(module), Text(name), encoded))
}

// Next is the index that the next function will have, for one that calls itself.
func (m *Builder) Next() int { return m.imported + len(m.functions) }

// Func adds a function without locals, and returns its index. The end is added to its code.
func (m *Builder) Func(params, results string, code ...[]byte) int {
	index := m.Next()
	m.functions = append(m.functions, Uint(m.typeIndex(params, results)))
	body := Cat([]byte{0}, Cat(code...), []byte{0x0b})
	m.bodies = append(m.bodies, Cat(Uint(len(body)), body))
	return index
}

// Export adds an export of a kind: 0 a function, 2 a memory, 3 a global.
func (m *Builder) Export(name string, kind byte, index int) {
	m.exports = append(m.exports, Cat(Text(name), []byte{kind}, Uint(index)))
}

// Data puts a text into memory.
func (m *Builder) Data(offset int, text string) {
	m.data = append(m.data, Cat([]byte{0}, Const32(int64(offset)), []byte{0x0b}, Text(text)))
}

func (m *Builder) typeIndex(params, results string) int {
	encoded := Cat([]byte{0x60}, Text(params), Text(results))
	if at := slices.IndexFunc(m.types, func(b []byte) bool { return bytes.Equal(b, encoded) }); at >= 0 {
		return at
	}
	m.types = append(m.types, encoded)
	return len(m.types) - 1
}

// Bytes is the module as a file.
func (m *Builder) Bytes() []byte {
	out := []byte(Header)
	add := func(id byte, entries [][]byte) {
		if len(entries) > 0 {
			out = append(out, Section(id, Uint(len(entries)), Cat(entries...))...)
		}
	}
	add(1, m.types)
	add(2, m.imports)
	add(3, m.functions)
	add(4, m.Tables)
	add(5, m.Memories)
	add(6, m.Globals)
	add(7, m.exports)
	if m.Start != nil {
		out = append(out, Section(8, m.Start)...)
	}
	add(10, m.bodies)
	add(11, m.data)
	return out
}

// Section is a section with an id.
func Section(id byte, content ...[]byte) []byte {
	all := Cat(content...)
	return Cat([]byte{id}, Uint(len(all)), all)
}

// Cat puts parts behind each other.
func Cat(parts ...[]byte) []byte { return bytes.Join(parts, nil) }

// Uint is an unsigned number.
func Uint(n int) []byte { return binary.AppendUvarint(nil, uint64(n)) }

// Text is a text behind its length.
func Text(text string) []byte { return append(Uint(len(text)), text...) }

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

// Instructions.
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

// Local reads a parameter.
func Local(index int) []byte { return Cat([]byte{0x20}, Uint(index)) }

// SetLocal sets a parameter.
func SetLocal(index int) []byte { return Cat([]byte{0x21}, Uint(index)) }
