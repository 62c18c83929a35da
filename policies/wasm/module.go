// Package wasm checks untrusted WebAssembly modules before a compiler sees them, and rewrites them so that running code
// can be interrupted at any time.
//
// The compiler of wazero allocates for every count that a module declares, so a module of 25 bytes can take all memory.
// Parse compares every count with what is really there, and refuses what exceeds the limits below. It reads WebAssembly
// 2.0 without reference types, as https://webassembly.github.io/spec/core/binary/ specifies it.
package wasm

import (
	"bytes"
	"fmt"
	"strings"
)

// Limits of a module.
const (
	// SizeMax is in bytes.
	SizeMax = 8 << 20
	// PagesMax limits the memory, in pages of 64 KiB.
	PagesMax = 256

	functionsMax = 20_000
	// bodyMax limits the bytes of a function's body.
	bodyMax = 64 << 10
	// localsMax limits the locals of one function.
	localsMax = 2_000
	typesMax  = 20_000
	// arityMax limits the parameters or results of a type.
	arityMax   = 1_000
	globalsMax = 10_000
	// tableMax limits the elements that a table has at the start.
	tableMax = 65_536
	// elementsMax limits the elements in all element segments together.
	elementsMax = 65_536
	importsMax  = 64
	exportsMax  = 256
	// segmentsMax limits the data segments. An ordinary Go program has 72,000.
	segmentsMax = 100_000
	// interruptibleMax limits the bytes of code after Interruptible.
	interruptibleMax = 2 * SizeMax
)

// Module is a module that Parse has read.
type Module struct {
	Imports []Import
	Exports []Export

	binary []byte
	// sections leaves out the custom sections.
	sections []section
	types    []FuncType
	// functions has each function's index into types. The imported functions come first.
	functions []uint32
	// imported is the number of imported functions.
	imported int
	// memories is the number of memories that the module defines itself.
	memories int
	globals  uint32
	bodies   []body
}

// Import is something that a module needs from its host.
type Import struct {
	Module, Name string
	Kind         Kind
	Type         FuncType // Type is set only for a function.
}

// Export is something that a module offers to its host.
type Export struct {
	Name  string
	Kind  Kind
	index uint32
}

// Kind is what is imported or exported.
type Kind byte

// These are the kinds of imports and exports, with their values in the binary format.
const (
	Function Kind = iota
	Table
	Memory
	Global
)

func (k Kind) String() string { return [...]string{"function", "table", "memory", "global"}[k] }

// FuncType has the value types of a function's parameters and results, a byte each.
type FuncType struct{ Params, Results string }

// Value types.
const (
	I32  = 0x7f
	I64  = 0x7e
	F32  = 0x7d
	F64  = 0x7c
	V128 = 0x7b
)

// String returns the type as authors write it: (i32, i64) -> i32.
func (t FuncType) String() string {
	results := "()"
	if t.Results != "" {
		results = typeNames(t.Results)
	}
	return "(" + typeNames(t.Params) + ") -> " + results
}

// typeNames lists the names of the first eight value types.
func typeNames(types string) string {
	var names []string
	for i := range min(len(types), 8) {
		names = append(names, [...]string{"v128", "f64", "f32", "i64", "i32"}[types[i]-V128])
	}
	if len(types) > 8 {
		names = append(names, "…")
	}
	return strings.Join(names, ", ")
}

// ExportedFunc returns the type of an exported function.
func (m *Module) ExportedFunc(name string) (FuncType, bool) {
	for _, e := range m.Exports {
		if e.Name == name && e.Kind == Function && int(e.index) < len(m.functions) {
			return m.types[m.functions[e.index]], true
		}
	}
	return FuncType{}, false
}

// LeavesToHost reports whether the module expects its host to call the function name. That is so if the function is
// exported and not empty, and none of the module's functions calls it directly.
func (m *Module) LeavesToHost(name string) bool {
	for _, e := range m.Exports {
		bodyIndex := int(e.index) - m.imported
		if e.Name == name && e.Kind == Function && bodyIndex >= 0 && bodyIndex < len(m.bodies) {
			b := m.bodies[bodyIndex]
			code := bytes.TrimLeft(m.binary[b.code:b.end-1], "\x01") // An optimizer leaves a nop in an empty function.
			return len(code) > 0 && !m.calls(e.index)
		}
	}
	return false
}

func (m *Module) calls(function uint32) bool {
	for _, b := range m.bodies {
		r := &reader{bytes: m.binary[:b.end], at: b.code}
		for r.ok() && r.left() > 0 {
			if op, callee := r.instruction(); op == opCall && callee == function {
				return true
			}
		}
	}
	return false
}

// ExportsMemory reports whether the module defines a memory and exports it under a name.
func (m *Module) ExportsMemory(name string) bool {
	for _, e := range m.Exports {
		if e.Name == name && e.Kind == Memory && m.memories == 1 {
			return true
		}
	}
	return false
}

// section has the offsets of a section's content in Module.binary. The content begins after the id and the length.
type section struct {
	id         byte
	start, end int
}

// body has the offsets of a function in Module.binary. Its locals are at [start:code], its instructions at [code:end].
type body struct{ start, code, end int }

// Ids of sections.
const (
	sectionCustom = iota
	sectionType
	sectionImport
	sectionFunction
	sectionTable
	sectionMemory
	sectionGlobal
	sectionExport
	sectionStart
	sectionElement
	sectionCode
	sectionData
	sectionDataCount
)

// sectionRank returns a section's position in the required order, starting at 1. It returns 0 for any other id.
func sectionRank(id byte) int {
	order := [...]byte{
		sectionType, sectionImport, sectionFunction, sectionTable, sectionMemory, sectionGlobal,
		sectionExport, sectionStart, sectionElement, sectionDataCount, sectionCode, sectionData,
	}
	return bytes.IndexByte(order[:], id) + 1
}

// headerSize is the length of the magic number and the version, with which a module begins.
const headerSize = 8

// Parse reads a module, except its instructions. It allocates only for entries that are really there, whatever counts
// the module declares. The error is a *Refusal.
func Parse(binary []byte) (*Module, error) {
	if refusal := checkHeader(binary); refusal != nil {
		return nil, refusal
	}
	m := &Module{binary: binary}
	r := &reader{bytes: binary, at: headerSize}
	for lastRank := 0; r.ok() && r.left() > 0; {
		id := r.byte()
		content := r.take(r.count("bytes of a section", SizeMax))
		if !r.ok() || id == sectionCustom { // Custom sections have only metadata, such as debug information.
			continue
		}
		if sectionRank(id) <= lastRank {
			r.unexpected(fmt.Sprintf("section %d", id), "each section once, and in order", sectionFeatures[id])
			break
		}
		lastRank = sectionRank(id)
		s := section{id: id, start: r.at - len(content), end: r.at}
		m.sections = append(m.sections, s)
		r.refusal = m.parse(s)
	}
	if defined := len(m.functions) - m.imported; r.ok() && defined != len(m.bodies) {
		r.malformed(fmt.Sprintf("%d bodies", len(m.bodies)), fmt.Sprintf("one for each of %d functions", defined))
	}
	if !r.ok() {
		// wasm-bindgen adds hundreds of imports and exports.
		if r.refusal.Stage == StageLimits && bytes.Contains(binary, []byte("__wbindgen_")) {
			r.refusal.Hint = HintBindgen
		}
		return nil, r.refusal
	}
	return m, nil
}

// HintBindgen is the hint of a Refusal for a module that contains wasm-bindgen.
const HintBindgen = "a dependency pulls in wasm-bindgen, which needs JavaScript. " +
	"`cargo tree --target wasm32-unknown-unknown -i wasm-bindgen` " +
	"shows which: turn off its default features, or build for wasm32-wasip1"

func checkHeader(binary []byte) *Refusal {
	const core, component = "\x00asm\x01\x00\x00\x00", "\x00asm\x0d\x00\x01\x00"
	switch {
	case len(binary) > SizeMax:
		got := fmt.Sprintf("%d bytes", len(binary))
		hint := "strip symbols and debug information"
		return &Refusal{Stage: StageLimits, Got: got, Want: fmt.Sprintf("at most %d", SizeMax), Hint: hint}
	case bytes.HasPrefix(binary, []byte(core)):
		return nil
	case bytes.HasPrefix(binary, []byte(component)):
		hint := "build for wasm32-unknown-unknown or wasip1, not for wasip2"
		return &Refusal{Stage: StageHeader, Got: "a component", Want: "a core module", Hint: hint}
	case len(binary) == 0:
		return &Refusal{Stage: StageHeader, Got: "nothing", Want: "a WebAssembly module", Hint: "is the file empty?"}
	case !bytes.HasPrefix(binary, []byte("\x00asm")):
		hint := "upload the .wasm file itself, not its source, its text form or an archive"
		return &Refusal{Stage: StageHeader, Got: "another kind of file", Want: "a WebAssembly module", Hint: hint}
	}
	got := fmt.Sprintf("%x", binary[:min(len(binary), headerSize)])
	hint := "it is cut off or has an unknown version of the format, so build it again"
	return &Refusal{Stage: StageHeader, Got: got, Want: fmt.Sprintf("%x", core), Hint: hint}
}

func (m *Module) parse(s section) *Refusal {
	r := &reader{bytes: m.binary[:s.end], at: s.start}
	switch s.id {
	case sectionType:
		m.parseTypes(r)
	case sectionImport:
		m.parseImports(r)
	case sectionFunction:
		for range r.count("functions", functionsMax) {
			m.functions = append(m.functions, m.typeIndex(r))
		}
	case sectionTable:
		m.parseTable(r)
	case sectionMemory:
		m.parseMemory(r)
	case sectionGlobal:
		m.parseGlobals(r)
	case sectionExport:
		m.parseExports(r)
	case sectionElement:
		m.parseElements(r)
	case sectionCode:
		m.parseCode(r)
	case sectionData:
		m.parseData(r)
	case sectionStart, sectionDataCount:
		r.u32()
	}
	if r.ok() && r.left() > 0 {
		r.malformed(fmt.Sprintf("%d bytes after section %d", r.left(), s.id), "none")
	}
	return r.refusal
}

func (m *Module) parseTypes(r *reader) {
	for range r.count("types", typesMax) {
		if form := r.byte(); form != 0x60 {
			r.unexpected(fmt.Sprintf("type %#x", form), "a function type, 0x60", typeFeature(form))
		}
		m.types = append(m.types, FuncType{Params: valueTypes(r), Results: valueTypes(r)})
		if !r.ok() {
			return
		}
	}
}

func valueTypes(r *reader) string {
	types := r.take(r.count("parameters or results", arityMax))
	for _, t := range types {
		checkValueType(r, t)
	}
	return string(types)
}

func checkValueType(r *reader, t byte) {
	if t < V128 || t > I32 {
		r.unexpected(fmt.Sprintf("value type %#x", t), "i32, i64, f32, f64 or v128", typeFeature(t))
	}
}

func (m *Module) typeIndex(r *reader) uint32 {
	index := r.u32()
	if int(index) >= len(m.types) {
		r.malformed(fmt.Sprintf("type %d", index), fmt.Sprintf("one of %d", len(m.types)))
	}
	return index
}

func (m *Module) parseImports(r *reader) {
	for range r.count("imports", importsMax) {
		i := Import{Module: r.name(), Name: r.name(), Kind: Kind(r.byte())}
		switch i.Kind {
		case Function:
			index := m.typeIndex(r)
			if !r.ok() {
				return
			}
			i.Type = m.types[index]
			m.functions = append(m.functions, index)
			m.imported++
		case Table:
			r.byte() // Skip the type of the elements.
			readSize(r)
		case Memory:
			readSize(r)
		case Global:
			r.take(2) // Skip the type and the mutability.
		default:
			r.unexpected(fmt.Sprintf("an import of kind %d", i.Kind), "a function", importFeatures[i.Kind])
		}
		if !r.ok() {
			return
		}
		m.Imports = append(m.Imports, i)
	}
}

// readSize reads the limits of a table or memory and returns the initial size.
func readSize(r *reader) uint32 {
	flags := r.byte()
	if flags > 1 {
		r.unexpected(fmt.Sprintf("limits with flags %#x", flags), "0 or 1", limitsFeature(flags))
		return 0
	}
	size := r.u32()
	if flags == 1 {
		r.u32() // Skip the maximum size.
	}
	return size
}

func (m *Module) parseTable(r *reader) {
	for range r.atMostOne("tables", referenceTypes) {
		if t := r.byte(); t != 0x70 {
			r.unexpected(fmt.Sprintf("a table of %#x", t), "functions, 0x70", typeFeature(t))
		}
		if n := readSize(r); n > tableMax {
			r.refuse(StageMemory, fmt.Sprintf("a table of %d elements", n), fmt.Sprintf("at most %d", tableMax), "")
		}
	}
}

func (m *Module) parseMemory(r *reader) {
	m.memories = r.atMostOne("memories", multipleMemories)
	if m.memories == 0 {
		return
	}
	if pages := readSize(r); pages > PagesMax {
		r.refuse(StageMemory, fmt.Sprintf("%d pages at the start", pages),
			fmt.Sprintf("at most %d, which are %d MiB", PagesMax, PagesMax>>4),
			"link it with a smaller stack or initial memory, by -z stack-size=16384 or --initial-memory")
	}
}

func (m *Module) parseGlobals(r *reader) {
	for range r.count("globals", globalsMax) {
		checkValueType(r, r.byte())
		r.byte() // Skip the mutability.
		m.parseConstant(r)
		m.globals++
		if !r.ok() {
			return
		}
	}
}

func (m *Module) parseExports(r *reader) {
	for range r.count("exports", exportsMax) {
		e := Export{Name: r.name(), Kind: Kind(r.byte()), index: r.u32()}
		if e.Kind == Global {
			m.checkGlobal(r, e.index)
		}
		m.Exports = append(m.Exports, e)
		if !r.ok() {
			return
		}
	}
}

// checkGlobal keeps a module from using the global that Interruptible adds after its own.
func (m *Module) checkGlobal(r *reader, index uint32) {
	if index >= m.globals {
		r.malformed(fmt.Sprintf("global %d", index), fmt.Sprintf("one of %d", m.globals))
	}
}

// parseConstant reads the expression that initializes a global or places a segment.
func (m *Module) parseConstant(r *reader) {
	switch op := r.byte(); op {
	case opI32Const:
		r.leb(leb32BytesMax)
	case opI64Const:
		r.leb(leb64BytesMax)
	case 0x43: // f32.const
		r.take(4)
	case 0x44: // f64.const
		r.take(8)
	case opGlobalGet:
		m.checkGlobal(r, r.u32())
	case prefixVector:
		if sub := r.u32(); sub != 12 { // v128.const
			r.malformed(fmt.Sprintf("instruction 0xfd %d", sub), "a constant")
		}
		r.take(16)
	default:
		r.unexpected(fmt.Sprintf("instruction %#x", op), "a constant", instructionFeature(op, 0))
	}
	if end := r.byte(); end != opEnd {
		r.unexpected(fmt.Sprintf("instruction %#x", end), "the end of a constant", constantFeature(end))
	}
}

// These flags begin an element or data segment. An active segment is copied to an offset in its table or memory at the
// start, and a passive one only by an instruction.
const (
	segmentActive = iota
	segmentPassive
	segmentActiveWithIndex
	segmentDeclarative
)

// parseElements reads the element segments, which are lists of functions that fill a table.
func (m *Module) parseElements(r *reader) {
	total := 0
	for range r.count("element segments", elementsMax) {
		flags := r.u32()
		if flags > segmentDeclarative {
			got := fmt.Sprintf("an element segment with flags %d", flags)
			r.unexpected(got, "indexes of functions", elementFeatures[flags])
			return
		}
		if flags == segmentActiveWithIndex {
			r.u32() // Skip the index of the table.
		}
		if flags == segmentActive || flags == segmentActiveWithIndex {
			m.parseConstant(r)
		}
		if flags != segmentActive {
			if kind := r.byte(); kind != 0 {
				r.malformed(fmt.Sprintf("elements of kind %#x", kind), "functions, 0")
			}
		}
		n := r.count("elements", elementsMax-total)
		for range n {
			r.u32()
		}
		total += n
		if !r.ok() {
			return
		}
	}
}

func (m *Module) parseCode(r *reader) {
	for i := range r.count("function bodies", functionsMax) {
		size := r.count("bytes of a function's body", SizeMax)
		if size > bodyMax {
			got := fmt.Sprintf("%d bytes in function %d", size, i)
			r.refuse(StageLimits, got, fmt.Sprintf("at most %d", bodyMax), "inline less, or split the function")
		}
		if !r.ok() {
			return
		}
		start := r.at
		r.at += size
		bodyReader := &reader{bytes: r.bytes[:r.at], at: start}
		codeStart := parseLocals(bodyReader, i)
		m.bodies = append(m.bodies, body{start: start, code: codeStart, end: r.at})
		if !bodyReader.ok() {
			r.refusal = bodyReader.refusal
			return
		}
	}
}

// parseLocals reads the locals of function i and returns where its code begins.
func parseLocals(r *reader, i int) int {
	locals := uint64(0)
	for range r.count("groups of locals", localsMax) {
		locals += uint64(r.u32())
		checkValueType(r, r.byte())
		if locals > localsMax {
			got := fmt.Sprintf("%d locals in function %d", locals, i)
			r.refuse(StageLimits, got, fmt.Sprintf("at most %d", localsMax), "")
			return 0
		}
	}
	if r.ok() && (r.left() == 0 || r.bytes[len(r.bytes)-1] != opEnd) {
		r.malformed("a body without an end", "0x0b")
	}
	return r.at
}

// parseData reads the data segments, which are the bytes that fill the memory.
func (m *Module) parseData(r *reader) {
	for range r.count("data segments", segmentsMax) {
		switch flags := r.u32(); flags {
		case segmentActive:
			m.parseConstant(r)
		case segmentPassive: // It has no offset.
		case segmentActiveWithIndex:
			r.u32() // Skip the index of the memory.
			m.parseConstant(r)
		default:
			r.malformed(fmt.Sprintf("a data segment with flags %d", flags), "0, 1 or 2")
		}
		r.take(r.count("bytes of data", SizeMax))
		if !r.ok() {
			return
		}
	}
}
