package wasm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// Parse refuses malformed and oversized modules, and Interruptible adds checks of the deadline to their code. The
// inputs are written in WebAssembly's binary format, https://webassembly.github.io/spec/core/binary/. Most sections
// begin with the count of their entries, and a function's body begins with its locals.

// file is a module of given sections.
func file(sections ...[]byte) []byte { return Cat([]byte(Header), Cat(sections...)) }

// huge is a count that no file has entries for.
var huge = []byte{0xff, 0xff, 0xff, 0xff, 0x0f}

// calls is a module with a memory and a function that calls another.
func calls(globals ...[]byte) []byte {
	m := &Builder{Memories: [][]byte{{0, 1}}, Globals: globals}
	callee := m.Func("", "")
	m.Export("f", 0, m.Func("", Int64, Call(callee), Const64(7)))
	m.Export("memory", 2, 0)
	return m.Bytes()
}

// refusalOf returns why Parse or Interruptible refuses a module, or nil.
func refusalOf(binary []byte) *Refusal {
	m, err := Parse(binary)
	if err == nil {
		_, err = m.Interruptible()
	}
	refusal, _ := errors.AsType[*Refusal](err)
	return refusal
}

// Each module has one defect. Those "by count" announce more entries than the file has. The refusal must name the stage
// that found the defect, what it found, and what it expected.
func TestWhatIsRefusedIsRefusedAtItsStage(t *testing.T) {
	t.Parallel()
	oneType := Section(sectionType, []byte{1, 0x60, 0, 0}) // () -> ()
	oneFunction := Section(sectionFunction, []byte{1, 0})
	body := func(code ...[]byte) []byte {
		all := Cat(code...)
		return file(oneType, oneFunction, Section(sectionCode, []byte{1}, Uint(len(all)), all))
	}
	function := func(code ...[]byte) []byte {
		m := &Builder{Memories: [][]byte{{0, 1}}}
		m.Func("", "", code...)
		return m.Bytes()
	}
	for _, c := range []struct {
		name   string
		binary []byte
		stage  string
		got    string // Refusal.Got must contain this text.
	}{
		{"nothing", nil, StageHeader, "nothing"},
		{"text", []byte("(module)"), StageHeader, "another kind of file"},
		{"a later format", []byte("\x00asm\x02\x00\x00\x00"), StageHeader, "0061736d02"},
		{"a component", []byte("\x00asm\x0d\x00\x01\x00"), StageHeader, "a component"},
		{"too large", make([]byte, SizeMax+1), StageLimits, "8388609 bytes"},
		{"a section that goes on after the end", file([]byte{1, 100}), StageSections, "100 bytes"},
		{"sections out of order", file(oneFunction, oneType), StageSections, "type 0"},
		{"a section twice", file(oneType, oneType), StageSections, "section 1"},
		{"an unknown section", file(Section(13)), StageSections, "section 13"},
		{"bytes after a section's content", file(Section(sectionType, []byte{0, 0})), StageSections, "1 bytes after"},
		{
			"a number too long", file(Section(sectionType, []byte{0x80, 0x80, 0x80, 0x80, 0x80, 0})),
			StageSections, "longer number",
		},
		{
			"a number too large", file(Section(sectionType, []byte{0xff, 0xff, 0xff, 0xff, 0x7f})),
			StageSections, "larger number",
		},
		{"types by count", file(Section(sectionType, huge)), StageLimits, "4294967295 types"},
		{
			"parameters by count", file(Section(sectionType, []byte{1, 0x60}, huge)),
			StageLimits, "4294967295 parameters",
		},
		{"imports by count", file(Section(sectionImport, huge)), StageLimits, "4294967295 imports"},
		{"a name by count", file(Section(sectionImport, []byte{1}, Uint(1000))), StageSections, "1000 bytes of a name"},
		{"functions by count", file(oneType, Section(sectionFunction, huge)), StageLimits, "4294967295 functions"},
		{"tables by count", file(Section(sectionTable, huge)), StageLimits, "4294967295 tables"},
		{"memories by count", file(Section(sectionMemory, huge)), StageLimits, "4294967295 memories"},
		{"globals by count", file(Section(sectionGlobal, huge)), StageLimits, "4294967295 globals"},
		{"exports by count", file(Section(sectionExport, huge)), StageLimits, "4294967295 exports"},
		{
			"60,000 exports", file(Section(sectionExport, Uint(60_000), bytes.Repeat([]byte{1, 'a', 0, 0}, 60_000))),
			StageLimits, "60000 exports",
		},
		{"element segments by count", file(Section(sectionElement, huge)), StageLimits, "4294967295 element segments"},
		{
			"elements by count", file(Section(sectionElement, []byte{1, 0, 0x41, 0, 0x0b}, huge)),
			StageLimits, "4294967295 elements",
		},
		{
			"bodies by count", file(oneType, oneFunction, Section(sectionCode, huge)),
			StageLimits, "4294967295 function bodies",
		},
		{"data by count", file(Section(sectionData, huge)), StageLimits, "4294967295 data segments"},
		{
			"bytes of data by count", file(Section(sectionData, []byte{1, 0, 0x41, 0, 0x0b}, huge)),
			StageLimits, "4294967295 bytes of data",
		},
		{"groups of locals by count", body(huge), StageLimits, "4294967295 groups"},
		{"locals by count", body([]byte{1}, huge, []byte{I32, opEnd}), StageLimits, "4294967295 locals"},
		{"2,001 locals", body([]byte{1}, Uint(2001), []byte{I32, opEnd}), StageLimits, "2001 locals"},
		{"a body of 65 KiB", body([]byte{0}, make([]byte, 65<<10), End), StageLimits, "66562 bytes"},
		{"a body without an end", body([]byte{0, 1}), StageSections, "without an end"},
		{"a function without a body", file(oneType, oneFunction), StageSections, "0 bodies"},
		{
			"100,000 nested blocks", function(bytes.Repeat([]byte{0x02, 0x40}, 100_000), bytes.Repeat(End, 100_000)),
			StageLimits, "bytes in function 0",
		},
		{
			"a table of 2^27", file(Section(sectionTable, []byte{1, 0x70, 0}, Uint(1<<27))),
			StageMemory, "134217728 elements",
		},
		{"two tables", file(Section(sectionTable, []byte{2, 0x70, 0, 1, 0x70, 0, 1})), StageLimits, "2 tables"},
		{"a table of references", file(Section(sectionTable, []byte{1, 0x6f, 0, 1})), StageSections, "0x6f"},
		{"a memory of 17 MiB", file(Section(sectionMemory, []byte{1, 0}, Uint(257))), StageMemory, "257 pages"},
		{"a shared memory", file(Section(sectionMemory, []byte{1, 3, 1, 1})), StageSections, "flags 0x3"},
		{"code that grows too much", func() []byte {
			m := &Builder{}
			for range 30 {
				m.Func("", "", bytes.Repeat(Call(0), 32_000))
			}
			return m.Bytes()
		}(), StageLimits, "more than 16777216 bytes of code"},
		{"a global after the last", function(Const32(1), []byte{opGlobalSet, 0}), StageSections, "global 0"},
		{
			"an export of it", file(Section(sectionExport, []byte{1}, Text("g"), []byte{3, 0})),
			StageSections, "global 0",
		},
		{"an instruction about references", function([]byte{0xd2, 0}, Drop), StageSections, "0xd2"},
		{"an operation on tables of references", function([]byte{0xfc, 0x10, 0}, Drop), StageSections, "0xfc"},
		{"an instruction that goes on after its body", function([]byte{0x44}), StageSections, "1 bytes"},
		{"an index of memory in two bytes", function([]byte{0xfc, 0x0b, 0x80, 0}), StageSections, "memory 128"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := refusalOf(c.binary)
			if r == nil {
				t.Fatal("the module is accepted")
			}
			if r.Stage != c.stage || !strings.Contains(r.Got, c.got) {
				t.Errorf("got %v, want a refusal at the stage %s that names %q", r, c.stage, c.got)
			}
			if r.Want == "" {
				t.Errorf("the refusal %v does not name what it expected", r)
			}
		})
	}
}

// Each module has an instruction, a type or a flag of a WebAssembly proposal. Those of the last group belong to none.
func TestAFeatureThatIsNotSupportedIsNamedAndNotCalledDamage(t *testing.T) {
	t.Parallel()
	function := func(code string) []byte {
		m := &Builder{Memories: [][]byte{{0, 1}}, Tables: [][]byte{{0x70, 0, 1}}}
		m.Func("", "", []byte(code))
		return m.Bytes()
	}
	section := func(id byte, content string) []byte {
		if id == sectionType {
			return file(Section(id, []byte(content)))
		}
		return file(Section(sectionType, []byte{1, 0x60, 0, 0}), Section(id, []byte(content)))
	}
	for want, binaries := range map[string][][]byte{
		"uses tail calls,": {function("\x12\x00"), function("\x41\x00\x13\x00\x00")},
		"uses exception handling,": {
			function("\x06\x40\x19\x0b"), function("\x1f\x40\x00\x0b"), section(13, "\x01\x00\x00"),
			section(sectionImport, "\x01\x01a\x01b\x04\x00\x00"), section(sectionType, "\x01\x60\x01\x69\x00"),
		},
		"uses reference types,": {
			function("\xd0\x70\x1a"), function("\xfc\x10\x00\x1a"), function("\x00\x1c\x01\x7f\x1a"),
			section(sectionType, "\x01\x60\x01\x6f\x00"), section(sectionTable, "\x01\x6f\x00\x01"),
			section(sectionTable, "\x02\x70\x00\x01\x70\x00\x01"), section(sectionElement, "\x01\x05\x70\x00"),
		},
		"uses typed function references,": {
			function("\x00\x14\x00"), section(sectionGlobal, "\x01\x63\x00\x00\xd0\x00\x0b"),
		},
		"uses garbage collection,":            {function("\x41\x00\xfb\x1c\x1a"), section(sectionType, "\x01\x5f\x00")},
		"uses threads and atomics,":           {function("\xfe\x03\x00"), section(sectionMemory, "\x01\x03\x01\x01")},
		"uses 64-bit memory,":                 {section(sectionMemory, "\x01\x04\x01")},
		"uses custom page sizes,":             {section(sectionMemory, "\x01\x08\x01\x00")},
		"uses multiple memories,":             {section(sectionMemory, "\x02\x00\x01\x00\x01")},
		"uses relaxed SIMD,":                  {function("\x00\xfd\x80\x02\x1a"), function("\x00\xfd\x93\x02\x1a")},
		"uses half-precision floats,":         {function("\x00\xfd\xa0\x02\x1a"), function("\x00\xfc\x30\x01\x00\x1a")},
		"uses wide arithmetic,":               {function("\x00\xfc\x13\x1a\x1a")},
		"uses stack switching,":               {section(sectionType, "\x02\x60\x00\x00\x5d\x00")},
		"uses extended constant expressions,": {section(sectionGlobal, "\x01\x7f\x00\x41\x01\x41\x02\x6a\x0b")},
		"the file is damaged": {
			function("\x27"), function("\xfc\x7f"), section(14, ""), section(sectionType, "\x01\x01"),
			section(sectionMemory, "\x01\x40\x01"), section(sectionElement, "\x01\x08"),
		},
	} {
		for _, binary := range binaries {
			if r := refusalOf(binary); r == nil || !strings.Contains(r.Hint, want) {
				t.Errorf("%x: got %v, want a hint with %q", binary, r, want)
			}
		}
	}
}

func TestHugeCountsCostNoMemory(t *testing.T) {
	// Not parallel: it measures what it allocates.
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for id := byte(1); id <= 12; id++ {
		if r := refusalOf(file(Section(id, huge))); r == nil && id != sectionStart && id != sectionDataCount {
			t.Errorf("section %d was taken", id)
		}
	}
	runtime.ReadMemStats(&after)
	if got := after.TotalAlloc - before.TotalAlloc; got > 1<<20 {
		t.Errorf("%d bytes were allocated, want at most 1 MiB", got)
	}
}

func TestAHundredThousandDataSegmentsAreFine(t *testing.T) {
	t.Parallel()
	segments := bytes.Repeat([]byte{0, 0x41, 0, opEnd, 1, 'x'}, 100_000)
	r := refusalOf(file(Section(sectionMemory, []byte{1, 0, 1}), Section(sectionData, Uint(100_000), segments)))
	if r != nil {
		t.Errorf("got %v, want no refusal", r)
	}
}

func TestAModuleTellsItsImportsAndExports(t *testing.T) {
	t.Parallel()
	b := &Builder{Memories: [][]byte{{0, 1}}}
	b.Import("env", "log", Int32+Int64, "")
	b.ImportOther("env", "g", 3, I32, 0)
	b.Export("f", 0, b.Func(Int64, Int32, Const32(0)))
	b.Export("memory", 2, 0)
	m, err := Parse(b.Bytes())
	if err != nil {
		t.Fatal(err)
	}
	const want = "[{env log function (i32, i64) -> ()} {env g global () -> ()}]"
	if got := fmt.Sprint(m.Imports); got != want {
		t.Errorf("got the imports %s, want %s", got, want)
	}
	if of, ok := m.ExportedFunc("f"); !ok || of.String() != "(i64) -> i32" || !m.ExportsMemory("memory") {
		t.Errorf("got f as %v (found: %v) among the exports %v, want (i64) -> i32 and a memory", of, ok, m.Exports)
	}
	if _, ok := m.ExportedFunc("memory"); ok || m.ExportsMemory("f") {
		t.Error("a memory is no function")
	}
}

func TestCustomSectionsAreLeftOut(t *testing.T) {
	t.Parallel()
	m, err := Parse(Cat(calls(), Section(sectionCustom, Text("name"), []byte{1, 6}, huge)))
	if err != nil {
		t.Fatal(err)
	}
	if out, err := m.Interruptible(); err != nil || bytes.Contains(out, []byte("name")) {
		t.Errorf("got %q, %v; want a module without its name section", out, err)
	}
}

// Calls and longer functions get ticks, which count towards the next check of the deadline. A bulk operation gets a
// check of its own. The opcodes are 0x01 nop, 0x10 call, 0x11 call_indirect, 0x1a drop, 0x41 to 0x44 constants, 0xfc
// bulk and 0xfd vector.
func TestCodeIsCheckedWhereItMayRunForLong(t *testing.T) {
	t.Parallel()
	m := &Module{imported: 2, globals: 3}
	const tick = "TICK"
	check := string(deadlineCheck)
	fill, longCall := "\xfc\x0b\x00", "\x10\x82\x80\x00"
	for _, c := range []struct{ name, code, want string }{
		{"a constant", "\x41\x01\x1a", "\x41\x01\x1a"},
		{"a call", "\x10\x02\x01", tick + "\x10\x02" + tick + "\x01"},
		{"a call with a long number", longCall, tick + longCall + tick},
		{"a call of the host", "\x10\x01\x01", tick + "\x10\x01\x01"},
		{"an indirect call", "\x11\x00\x00", tick + "\x11\x00\x00" + tick},
		{"a fill", "\x01" + fill + fill, "\x01" + check + fill + check + fill},
		{
			"a copy, an init and those of tables",
			"\xfc\x0a\x00\x00\xfc\x08\x07\x00\xfc\x0c\x00\x00\xfc\x8e\x00\x00\x00",
			check + "\xfc\x0a\x00\x00" + check + "\xfc\x08\x07\x00" + check + "\xfc\x0c\x00\x00" +
				check + "\xfc\x8e\x00\x00\x00",
		},
		{"a dropped segment", "\xfc\x09\x00\xfc\x0d\x00", "\xfc\x09\x00\xfc\x0d\x00"},
		{
			"constants that look like calls", "\x42\x10\x41\x11\x44\xfc\x0b\x00\xfc\x0b\x00\xfc\x0b",
			tick + "\x42\x10\x41\x11\x44\xfc\x0b\x00\xfc\x0b\x00\xfc\x0b",
		},
		{
			"a vector that looks like calls", "\xfd\x0c" + strings.Repeat("\x10", 16),
			tick + "\xfd\x0c" + strings.Repeat("\x10", 16),
		},
		{"a call after a vector", "\xfd\x80\x01\x10\x02", tick + "\xfd\x80\x01\x10\x02" + tick},
		{"a call that a long number would hide", "\xfd\x80\x10\x02", tick + "\xfd\x80\x10\x02" + tick},
	} {
		r := &reader{bytes: []byte(c.code)}
		if got := string(m.appendInterruptible(nil, r, []byte(tick))); got != c.want || !r.ok() {
			t.Errorf("%s: got %x, want %x; %v", c.name, got, c.want, r.refusal)
		}
	}
}

func TestTicksCountInAGlobalBehindThoseOfTheModule(t *testing.T) {
	t.Parallel()
	own := Cat([]byte(Int64), []byte{1}, Const64(5), End)
	ctx := t.Context()
	r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfigInterpreter())
	defer func() { _ = r.Close(ctx) }()
	for _, globals := range [][][]byte{nil, {own}, slices.Repeat([][]byte{own}, 200)} {
		m, err := Parse(calls(globals...))
		if err != nil {
			t.Fatal(err)
		}
		out, err := m.Interruptible()
		if err != nil {
			t.Fatal(err)
		}
		again, err := Parse(out)
		if err != nil {
			t.Fatal(err)
		}
		ticks := bytes.Count(out, tickCode(uint32(len(globals))))
		if int(again.globals) != len(globals)+1 || ticks != 2 {
			t.Errorf("%d globals became %d, with %d ticks; want one more global and 2 ticks",
				len(globals), again.globals, ticks)
		}
		i, err := r.InstantiateWithConfig(ctx, out, wazero.NewModuleConfig().WithName(""))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := i.ExportedFunction("f").Call(ctx); err != nil || got[0] != 7 {
			t.Errorf("f returned %v, %v; want 7", got, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(calls())
	f.Add(file(Section(sectionType, huge)))
	for id := byte(1); id <= 12; id++ {
		f.Add(file(Section(id, []byte{1, 0, 0x41, 0, 0x0b, 1, 1})))
	}
	f.Fuzz(func(t *testing.T, binary []byte) {
		m, err := Parse(binary)
		if err != nil {
			if r, ok := errors.AsType[*Refusal](err); !ok || r.Stage == "" || r.Want == "" {
				t.Errorf("got %v, want a refusal with a stage and what it expected", err)
			}
			return
		}
		out, err := m.Interruptible()
		if err != nil {
			return
		}
		most := 15*len(binary) + len(m.bodies)*(len(tickCode(m.globals))+5) + 100
		for op, ops := range remainders {
			most += bytes.Count(binary, []byte{op}) * len(ops.remainder(arityMax+localsMax))
		}
		if len(out) > most {
			t.Errorf("%d bytes became %d, want at most %d", len(binary), len(out), most)
		}
		again, err := Parse(out)
		// A body that was at its limit has grown beyond it.
		if refusal, _ := errors.AsType[*Refusal](err); err != nil && refusal.Stage != StageLimits {
			t.Fatalf("the interruptible module is refused: %v", err)
		}
		interfaceOf := func(m *Module) string { return fmt.Sprint(m.types, m.Imports, m.Exports) }
		if err == nil && interfaceOf(again) != interfaceOf(m) {
			t.Errorf("got the types, imports and exports %s, want %s", interfaceOf(again), interfaceOf(m))
		}
	})
}

// FuzzInterruptible looks whether the compiler and we read instructions alike: it must take what we make exactly if it
// takes the original.
func FuzzInterruptible(f *testing.F) {
	for _, code := range []string{
		"\x00",                     // unreachable
		"\x10\x00\x41\x80\x10\x1a", // call, i32.const
		"\x41\x00\x41\x00\x41\x00\xfc\x0b\x00\x10\x01", // memory.fill
		"\x41\x00\x11\x00\x00",                         // call_indirect
		"\x41\x00\xfd\x0f\xfd\x80\x01\x1a\x10\x01",     // i8x16.splat, i16x8.abs
		"\x02\x40\x41\x00\x0e\x01\x00\x00\x0b\x10\x01", // br_table
		"\x41\x00\xfd\x00\x04\x80\x08\x1a\x10\x01",     // v128.load
		"\x00\xfd\x54\x00\x00\x01\x10\x01",             // v128.load8_lane
		"\x44\x10\x10\x10\x10\x10\x10\x10\x10\x1a",     // f64.const
		"\x41\x07\x41\x02\x6f\x1a",                     // i32.rem_s
		"\x00\x82\x1a",                                 // i64.rem_u
		"\x42\x07\x41\x02\x81\x1a",                     // i64.rem_s
		"\x41\x07\x20\x00\x70\x1a",                     // i32.rem_u
	} {
		f.Add([]byte(code))
	}
	ctx := context.Background()
	features := api.CoreFeaturesV2 &^ api.CoreFeatureReferenceTypes
	compiler := wazero.NewRuntimeWithConfig(ctx,
		wazero.NewRuntimeConfigCompiler().WithCloseOnContextDone(true).WithCoreFeatures(features))
	f.Cleanup(func() { _ = compiler.Close(ctx) })
	takes := func(binary []byte) error {
		compiled, err := compiler.CompileModule(ctx, binary)
		if err == nil {
			err = compiled.Close(ctx)
		}
		return err
	}
	f.Fuzz(func(t *testing.T, code []byte) {
		b := &Builder{Memories: [][]byte{{0, 1}}, Tables: [][]byte{{0x70, 0, 1}}}
		b.Import("env", "log", Int32+Int32+Int32, "")
		b.Func("", "", code)
		b.Func("", "")
		before := takes(b.Bytes())
		m, err := Parse(b.Bytes())
		var out []byte
		if err == nil {
			out, err = m.Interruptible()
		}
		refusal, _ := errors.AsType[*Refusal](err)
		switch {
		case refusal != nil && refusal.Stage == StageLimits:
		case refusal != nil && strings.HasPrefix(refusal.Got, "instruction 0xfd "):
			// The compiler misreads newer vectors.
		case refusal != nil && before == nil:
			t.Errorf("the compiler takes %x, we do not: %v", code, refusal)
		case refusal == nil:
			if after := takes(out); (before == nil) != (after == nil) {
				t.Errorf("compiling %x: got %v, and %v once it is interruptible; want both to fail or neither",
					code, before, after)
			}
		}
	})
}
