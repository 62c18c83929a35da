package wasm

import (
	"cmp"
	"fmt"
	"strconv"
)

// Refusal says why a module was refused: at which stage, what the module has, what was wanted, and what its author can
// do about it.
type Refusal struct {
	// With `invalid_module`, the check that the module failed, such as `imports` or `compile`.
	Stage string `json:"stage"`
	// With `invalid_module`, what the check found.
	Got string `json:"got"`
	// With `invalid_module`, what the check expected.
	Want string `json:"want"`
	// With `invalid_module`, what the module's author can do about it.
	Hint string `json:"hint,omitempty"`
	// Fault is the *policies.Fault of a module that has failed in its trial, and otherwise nil.
	Fault error `json:"-"`
	// Summary begins the message. Default: a clause about the Stage.
	Summary string `json:"-"`
}

// Stages at which this package refuses modules.
const (
	StageHeader = "header"
	// StageSections means that the module is malformed.
	StageSections = "sections"
	StageLimits   = "limits"
	StageMemory   = "memory"
)

// stages has what a refusal at each stage means, and the remedy of a Refusal without a Hint. The stages without a
// constant are those of package policies.
var stages = map[string]struct{ cause, remedy string }{
	StageHeader:   {cause: "the file is not a module that permitd can run"},
	StageSections: {cause: "the module cannot be read"},
	StageLimits:   {"the module exceeds a limit", "build it with less code and fewer dependencies"},
	StageMemory:   {"the module needs too much memory", "build it with less code and fewer dependencies"},
	"imports":     {"the module has an import that permitd does not provide", "see /docs/policy-writing#imports"},
	"exports":     {"the module does not have the exports of a policy", "see /docs/policy-writing#exports"},
	"compile":     {cause: "the module does not compile"},
	"instantiate": {cause: "the module does not start"},
	"evaluate":    {cause: "the module fails on the sample requests"},
}

// Error begins with the cause and the remedy. The finding comes last, in parentheses, because it may quote the runtime.
// The console cuts the message there.
func (r *Refusal) Error() string {
	stage := stages[r.Stage]
	return fmt.Sprintf("%s: %s (%s: got %s, want %s)",
		cmp.Or(r.Summary, stage.cause), cmp.Or(r.Hint, stage.remedy), r.Stage, r.Got, r.Want)
}

// reader reads WebAssembly's binary format from bytes, starting at the offset at. It keeps its first error in refusal,
// and from then on returns only zeros. So a caller can read several values, and check ok once.
type reader struct {
	bytes   []byte
	at      int
	refusal *Refusal
}

func (r *reader) ok() bool  { return r.refusal == nil }
func (r *reader) left() int { return len(r.bytes) - r.at }

func (r *reader) refuse(stage, got, want, hint string) {
	if r.refusal == nil {
		r.refusal = &Refusal{Stage: stage, Got: got, Want: want, Hint: hint}
		r.at = len(r.bytes)
	}
}

func (r *reader) malformed(got, want string) { r.unexpected(got, want, "") }

// unexpected refuses the module for using the unsupported extension f, or as malformed if f is empty.
func (r *reader) unexpected(got, want string, f feature) {
	r.refuse(StageSections, fmt.Sprintf("%s at byte %d", got, r.at), want, f.hint())
}

// atMostOne reads how many tables or memories follow, and refuses more than one. If the count is plausible for the
// bytes that are left, the refusal names the extension f, which allows several.
func (r *reader) atMostOne(what string, f feature) int {
	ahead := *r
	if n := ahead.u32(); n > 1 && int64(n) <= int64(ahead.left()) {
		r.refuse(StageLimits, fmt.Sprintf("%d %s", n, what), "at most 1", f.hint())
	}
	return r.count(what, 1)
}

func (r *reader) byte() byte {
	if r.left() < 1 {
		r.malformed("the end", "one more byte")
		return 0
	}
	r.at++
	return r.bytes[r.at-1]
}

func (r *reader) take(n int) []byte {
	if n < 0 || n > r.left() {
		r.malformed(strconv.Itoa(r.left())+" bytes", strconv.Itoa(n))
		return nil
	}
	r.at += n
	return r.bytes[r.at-n : r.at]
}

// LEB128 encodes 7 bits in each byte. These are its longest encodings of 32 and of 64 bits.
const leb32BytesMax, leb64BytesMax = 5, 10

// u32 reads an unsigned LEB128 number.
func (r *reader) u32() uint32 {
	v := r.leb(leb32BytesMax)
	if v > 1<<32-1 {
		r.malformed("a larger number", "at most 32 bits")
		return 0
	}
	return uint32(v)
}

// leb reads a LEB128 number of at most bytesMax bytes. It ignores the sign, because callers only skip signed numbers.
func (r *reader) leb(bytesMax int) uint64 {
	var v uint64
	for i := range bytesMax {
		b := r.byte()
		v |= uint64(b&0x7f) << (7 * i)
		if b < 0x80 {
			return v
		}
	}
	r.malformed("a longer number", fmt.Sprintf("at most %d bytes", bytesMax))
	return 0
}

// count reads how many entries follow, and refuses more than limit. what names the entries in the refusal. wazero
// allocates as many entries as are declared, so count also refuses more entries than there are bytes left.
func (r *reader) count(what string, limit int) int {
	n := r.u32()
	switch {
	case !r.ok():
		return 0
	case uint64(n) > uint64(limit):
		r.refuse(StageLimits, fmt.Sprintf("%d %s", n, what), fmt.Sprintf("at most %d", limit), "")
		return 0
	case int(n) > r.left():
		r.malformed(fmt.Sprintf("%d %s in %d bytes", n, what, r.left()), "at least a byte for each")
		return 0
	}
	return int(n)
}

func (r *reader) name() string { return string(r.take(r.count("bytes of a name", SizeMax))) }
