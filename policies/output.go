package policies

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"

	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"
	"github.com/tetratelabs/wazero/sys"
)

// This file turns what a module prints into log lines, and finds out why a module crashed.

// Levels of the log lines that are made of a module's output.
const (
	levelDebug int32 = iota
	levelInfo
	levelWarn
	levelError
)

const stackOverflow = "stack overflow"

// TooDeep is the Fault.Detail of a module that exceeds the call depth of wazero's interpreter. Compiled code may go
// much deeper.
const TooDeep = stackOverflow + ": more than 2000 nested calls, which is the limit of the interpreter"

// crashLine matches the line with which the runtime of Go or Rust reports a crash. Go prints "panic:" and the message
// in separate writes, and the deadline may pass between them, so the message is optional.
var crashLine = regexp.MustCompile(`^(?:thread .*? )?((?:panic:|fatal error:|panicked at |memory allocation of ).*)`)

// log adds a line to the call's log if there is room. A line that reports a crash also goes into effects.crash, even
// without room, because a crash comes last, when the log may be full.
func (c *call) log(level int32, text []byte) {
	hasRoom := c.makeRoomForLine(level)
	if !hasRoom && level < levelError {
		return
	}
	line := printable(text, logLineMax)
	if hasRoom {
		c.effects.logs = append(c.effects.logs, LogLine{level, line})
	}
	if level < levelError {
		return
	}
	if match := crashLine.FindStringSubmatch(line); match != nil {
		c.effects.crash = match[1]
	} else if strings.HasPrefix(c.effects.crash, "panicked at ") && strings.HasSuffix(c.effects.crash, ":") {
		c.effects.crash += " " + line // Rust prints the message below the location
	} else if strings.HasPrefix(line, "runtime.stackalloc(") && c.effects.outOfMemory {
		// Go grows a stack until it runs out of memory. Only this line of its stack trace shows that recursion was the
		// cause.
		c.effects.crash = stackOverflow
	}
}

// makeRoomForLine reports whether a line of some level can be logged. If the log is full, a warning or an error
// displaces the last line of the lowest level, provided that level is below its own.
func (c *call) makeRoomForLine(level int32) bool {
	logs := c.effects.logs
	if len(logs) < logLinesMax {
		return true
	}
	lowest := 0
	for i, line := range logs {
		if line.Level <= logs[lowest].Level {
			lowest = i
		}
	}
	if level < levelWarn || logs[lowest].Level >= min(level, levelError) {
		return false
	}
	c.effects.logs = slices.Delete(logs, lowest, lowest+1)
	return true
}

// stream is the standard output or the standard error of an instance.
type stream struct {
	call  *call
	level int32
	// line holds up to logLineMax bytes of a line that has not ended yet.
	line []byte
}

// Write logs each complete line. It gives up at the deadline, since one call of fd_write can pass gigabytes.
func (s *stream) Write(text []byte) (int, error) {
	for rest := text; len(rest) > 0 && !s.call.expired.Load(); {
		part, after, complete := bytes.Cut(rest, []byte("\n"))
		s.line = append(s.line, part[:min(len(part), logLineMax-len(s.line))]...)
		if complete {
			s.flush()
		}
		rest = after
	}
	return len(text), nil
}

func (s *stream) flush() {
	if line := bytes.TrimSpace(s.line); len(line) > 0 {
		s.call.log(s.level, line)
	}
	s.line = s.line[:0]
}

// flush logs the lines that have not ended. It must follow each call of the module, so that no output reaches the next
// request's log.
func (c *call) flush() {
	c.stdout.flush()
	c.stderr.flush()
}

// envFunctions are what AssemblyScript imports for failed assertions and for its console.
var envFunctions = []hostFunction{
	{"abort", signature("iiii", ""), abort, starting},
	console("debug", levelDebug),
	console("log", levelInfo),
	console("info", levelInfo),
	console("warn", levelWarn),
	console("error", levelError),
}

func console(method string, level int32) hostFunction {
	write := func(c *call, memory api.Memory, stack []uint64) { c.log(level, []byte(stringAt(memory, stack[0]))) }
	return hostFunction{name: "console." + method, funcType: signature("i", ""), call: write, firstPhase: starting}
}

// abort reports a failed assertion or a thrown error.
func abort(c *call, memory api.Memory, stack []uint64) {
	text := "abort: " + stringAt(memory, stack[0])
	file := stringAt(memory, stack[1])
	line := uint32(stack[2])
	column := uint32(stack[3])
	if strings.HasSuffix(file, ".ts") {
		text += fmt.Sprintf(" at %s:%d:%d", file, line, column)
	} else if line == 1 && column == 1 { // AssemblyScript's stack check aborts at 1:1, with unreadable strings.
		text = stackOverflow
	}
	c.abortCall(FaultTrap, text)
}

// stringAt reads the beginning of an AssemblyScript string, which is UTF-16 and has its length in bytes before it.
func stringAt(memory api.Memory, address uint64) string {
	pointer := uint32(address)
	if pointer < 4 || memory == nil {
		return ""
	}
	length, _ := memory.ReadUint32Le(pointer - 4)
	evenLength := min(length, 2*logLineMax) &^ 1 // A unit of UTF-16 has two bytes.
	text, _ := memory.Read(pointer, evenLength)
	units := make([]uint16, len(text)/2)
	for i := range units {
		units[i] = binary.LittleEndian.Uint16(text[2*i:])
	}
	return string(utf16.Decode(units))
}

// linearMemory is the memory of an instance. It enforces memoryMax in place of wazero, which would not tell the host
// when it refuses to grow the memory. Rust and AssemblyScript then trap without a message, so only effects.outOfMemory
// shows the cause.
type linearMemory struct {
	call  *call
	bytes []byte
}

// Allocate implements experimental.MemoryAllocator.
func (m *linearMemory) Allocate(_, _ uint64) experimental.LinearMemory { return m }

// Reallocate grows the memory to size bytes, or returns nil if that is too much.
func (m *linearMemory) Reallocate(size uint64) []byte {
	if size > memoryMax {
		m.call.effects.outOfMemory = true
		return nil
	}
	if room := cap(m.bytes); int(size) > room {
		// append would write to every new page. With make, the pages that the module never uses cost no time.
		grown := make([]byte, size, max(int(size), room+room/4))
		copy(grown, m.bytes)
		m.bytes = grown
	}
	m.bytes = m.bytes[:size]
	return m.bytes
}

// Free leaves the memory to the garbage collector.
func (*linearMemory) Free() {}

// faultOf turns an error of wazero into a fault, with the module's crash message if it printed one.
func (i *instance) faultOf(err error) *Fault {
	c := &i.call
	c.flush()
	exit, exited := errors.AsType[*sys.ExitError](err)
	if exited && c.fault == nil && c.Err() != nil && isDeadlineExit(exit) {
		c.fault = &Fault{FaultTimeout, "stopped in " + phaseNames[c.phase]}
	}
	// A module that times out while it prints a panic has really crashed, and only timeouts open the circuit breaker.
	timedOutInCrash := c.fault != nil && c.fault.Kind == FaultTimeout && c.effects.crash != ""
	if c.fault != nil && !timedOutInCrash {
		return c.fault
	}
	kind := FaultTrap
	detail, _, _ := strings.Cut(err.Error(), "\n") // the rest is a stack trace without names
	detail = strings.TrimSuffix(strings.TrimPrefix(detail, "wasm error: "), " (recovered by wazero)")
	if exited && c.fault == nil {
		kind = FaultExit
		detail = fmt.Sprintf("exit code %d", exit.ExitCode())
	}
	switch {
	case detail == stackOverflow && i.interpreted:
		detail = TooDeep
	case detail == "out of bounds memory access" && i.stackExhausted():
		detail = stackOverflow
	case c.effects.crash != "":
		detail = c.effects.crash
	}
	if c.effects.outOfMemory {
		detail = fmt.Sprintf("out of memory (a policy has %d MiB): %s", memoryMax>>20, detail)
	}
	return &Fault{kind, printable([]byte(detail), detailMax)}
}

// stackExhausted reports whether a module made by LLVM has used up the stack that it keeps in its memory. That stack
// grows down to address 0, and its pointer is the first global.
func (i *instance) stackExhausted() bool {
	// A leaf function does not update the global, so after an overflow the pointer may still be one frame above 0.
	const leafFrame = 1 << 10
	return i.stackTop >= leafFrame && i.stackPointer() < leafFrame
}

// stackPointer returns the first global, or 0 if that cannot be a stack pointer.
func (i *instance) stackPointer() int32 {
	module, ok := i.module.(experimental.InternalModule)
	// The last global does not count, because wasm.Interruptible has added it.
	if !ok || module.NumGlobal() < 2 || module.Global(0).Type() != api.ValueTypeI32 {
		return 0
	}
	return int32(module.Global(0).Get())
}
