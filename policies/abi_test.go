package policies

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// These tests cover the host functions that a policy imports. They assemble their modules from the WebAssembly
// instructions of wasmtest: Const32 pushes an argument, and Call calls a function. policyOf makes such code the body of
// evaluate. onTriggerTrap runs it only if triggerTrap permits are requested, so the module passes the upload's trial.

func TestPointersAndLengthsOutsideOfMemoryAreFaults(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	const memorySize = 64 << 10
	for _, c := range []struct {
		name            string
		pointer, length int64
	}{
		{"the highest pointer", math.MaxUint32, 1},
		{"the highest pointer and length", math.MaxUint32, math.MaxUint32},
		{"the highest length", 0, math.MaxUint32},
		{"just behind the memory", memorySize, 1},
		{"across the end", memorySize - 1, 2},
		{"one byte more than the memory", 0, memorySize + 1},
		{"a sum that overflows to 0", 1 << 31, 1 << 31},
	} {
		pointer, length := Const32(c.pointer), Const32(c.length)
		// Each key begins with the name of the function to call.
		for name, args := range map[string][]byte{
			"attr_get key":    Cat(pointer, length, Const32(0), Const32(0)),
			"attr_get buffer": Cat(Const32(0), Const32(1), pointer, length),
			"attrs_all":       Cat(pointer, length),
			"config_get":      Cat(pointer, length),
			"set_reason":      Cat(pointer, length),
			"log":             Cat(Const32(0), pointer, length),
		} {
			function, _, _ := strings.Cut(name, " ")
			mustPut(t, h, "p", onTriggerTrap(func(m *Builder) []byte { return Cat(args, callAndDrop(m, function)) }))

			a := ask(h, engine.Binding{Name: "p"}, triggerTrap)

			if faultKind(a) != FaultBadPointer {
				t.Errorf("%s, %s: got %v, want the fault bad_pointer", name, c.name, a)
			}
		}
	}
}

// callAndDrop returns code that calls a host function and drops its result, if it has one.
func callAndDrop(m *Builder, name string) []byte {
	call := Call(addImport(m, hostModule, name))
	if of, _ := importable(hostModule, name); of.Results != "" {
		call = Cat(call, Drop)
	}
	return call
}

func TestAttributesAreCopiedOnlyIfTheyFit(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	req := &request{
		semaphore: "db", client: "ci", holder: "anna", id: "r-1", requested: 1, limit: 1,
		attributes: map[string]string{"tier": "gold", "empty": ""},
	}
	for _, c := range []struct {
		name          string
		key           string
		bufferSize    int64
		wantLength    int64
		wantFirstByte int64 // 0 if nothing is copied
	}{
		{"it fits exactly", "tier", 4, 4, 'g'},
		{"the buffer is too small", "tier", 3, 4, 0},
		{"the buffer is empty", "tier", 0, 4, 0},
		{"an empty value", "empty", 8, 0, 0},
		{"an unknown key", "none", 8, -1, 0},
		{"the semaphore", "permitd.semaphore", 8, 2, 'd'},
		{"the client", "permitd.client", 8, 2, 'c'},
		{"the holder", "permitd.holder", 8, 4, 'a'},
		{"the request's id", "permitd.request_id", 8, 3, 'r'},
		{"an unknown reserved key", "permitd.other", 8, -1, 0},
		{"a key that is too long", strings.Repeat("k", 200), 8, -1, 0},
	} {
		// The module can return only one number, so it returns 10 + the length + 1000 * the buffer's first byte.
		mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte {
			const keyAt, bufferAt = 0, 1024
			m.Data(keyAt, c.key)
			get := addImport(m, hostModule, "attr_get")
			return [][]byte{
				Const32(keyAt), Const32(int64(len(c.key))), Const32(bufferAt), Const32(c.bufferSize), Call(get),
				Extend, Const64(10), Add64,
				Const32(bufferAt), Load8, Extend, Const64(1000), Mul64, Add64,
			}
		}))

		a := askWith(h, req)

		if want := 10 + c.wantLength + 1000*c.wantFirstByte; a.Weight != want {
			t.Errorf("%s: got %v, want the weight %d", c.name, a, want)
		}
	}
}

// askWith returns the answer of the policy p to a request.
func askWith(h *Host, req *request) Answer {
	a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: generousTimeout}, req, false)
	return a
}

func TestAllAttributesComeSortedByKey(t *testing.T) {
	t.Parallel()
	c := &call{request: &request{semaphore: "db", client: "c", attributes: map[string]string{"zone": "eu", "a": ""}}}

	// Each attribute is encoded as two lengths of 16 bits, its key and its value.
	encoded := make([]byte, c.attributesSize())
	c.appendAttributes(encoded[:0])

	var got []string
	for len(encoded) > 0 {
		keyLen, valueLen := binary.LittleEndian.Uint16(encoded), binary.LittleEndian.Uint16(encoded[2:])
		encoded = encoded[4:]
		got = append(got, string(encoded[:keyLen])+"="+string(encoded[keyLen:keyLen+valueLen]))
		encoded = encoded[keyLen+valueLen:]
	}
	want := []string{
		"a=", "permitd.client=c", "permitd.holder=", "permitd.request_id=", "permitd.semaphore=db", "zone=eu",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPriorityAndTTLAreClamped(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, c := range []struct {
		name            string
		priority, ttlMS int64
		wantPriority    int
		wantTTL         time.Duration
	}{
		{"both in range", 5, 30_000, 5, 30 * time.Second},
		{"both too high", 101, math.MaxInt64, 100, time.Minute},
		{"both too low", -101, 1, -100, time.Second},
		{"the highest priority and a negative TTL", math.MaxInt32, -1, 100, time.Second},
		{"the lowest numbers", math.MinInt32, math.MinInt64, -100, time.Second},
		{"a TTL of 0 sets none", 0, 0, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte {
				priority, ttl := addImport(m, hostModule, "set_priority"), addImport(m, hostModule, "set_ttl_ms")
				return [][]byte{Const32(c.priority), Call(priority), Const64(c.ttlMS), Call(ttl), Const64(1)}
			}))

			a := askWith(h, &request{requested: 1, limit: 1, ttlMax: time.Minute})

			if a.Priority == nil || *a.Priority != c.wantPriority {
				t.Errorf("got %v, want the priority %d", a, c.wantPriority)
			}
			if a.TTLMS != c.wantTTL.Milliseconds() {
				t.Errorf("got a TTL of %d ms, want %v", a.TTLMS, c.wantTTL)
			}
		})
	}
}

// A policy denies with a reason of 3,000 bytes that has control characters. It logs that text at the levels 0 to 11.
func TestReasonAndLogAreBounded(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte {
		reason, log := addImport(m, hostModule, "set_reason"), addImport(m, hostModule, "log")
		m.Data(0, strings.Repeat("ä\x1b[2J\n", 500))
		code := [][]byte{Const32(0), Const32(3000), Call(reason)}
		for level := range int64(12) {
			code = append(code, Const32(level), Const32(0), Const32(3000), Call(log))
		}
		return append(code, Const64(-1))
	}))

	a := ask(h, engine.Binding{Name: "p"}, 1)

	if a.Decision != Denied {
		t.Errorf("got %q, want a denial", a)
	}
	if n := len(a.Reason); n < reasonMax-4 || n > reasonMax {
		t.Errorf("the reason has %d bytes, want %d to %d", n, reasonMax-4, reasonMax)
	}
	if !isPrintable(a.Reason) {
		t.Errorf("the reason %q is not printable", a.Reason)
	}
	if len(a.Logs) != logLinesMax {
		t.Errorf("got %d log lines, want %d", len(a.Logs), logLinesMax)
	}
	for i, line := range a.Logs {
		level := i + int(levelError) // Errors have displaced the first three lines.
		if line.Level != int32(level) {
			t.Errorf("line %d has the level %d, want %d", i, line.Level, level)
		}
		if len(line.Text) > logLineMax || !isPrintable(line.Text) {
			t.Errorf("line %d is %q, want at most %d printable bytes", i, line.Text, logLineMax)
		}
	}
}

// isPrintable reports whether a text is valid UTF-8 without control characters.
func isPrintable(text string) bool {
	return utf8.ValidString(text) && !strings.ContainsFunc(text, semaphore.IsControl)
}

func TestPrintableTextIsValidAndKeepsWhatItCan(t *testing.T) {
	t.Parallel()
	for in, want := range map[string]string{
		"":                           "",
		"plain":                      "plain",
		"exactly ten":                "exactly te",
		"tab\tand\n":                 "tab and ",
		"\xff\xfe":                   "\ufffd\ufffd",
		"grün":                       "grün",
		"ääääää":                     "äääää",
		"12345678€":                  "12345678",
		"1234567€":                   "1234567€",
		"a\u202eb\u2028c\u0085":      "a b c ",
		strings.Repeat("\u2028", 20): strings.Repeat(" ", 10),
	} {
		if got := printable([]byte(in), 10); got != want || !isPrintable(got) {
			t.Errorf("%q became %q, want %q", in, got, want)
		}
	}
}

func FuzzPrintable(f *testing.F) {
	f.Add([]byte("ä\x1b\u202e"), 5)
	f.Fuzz(func(t *testing.T, text []byte, limit int) {
		limit &= 0xfff
		if got := printable(text, limit); len(got) > limit || !isPrintable(got) {
			t.Errorf("got %q, want at most %d printable bytes", got, limit)
		}
	})
}

func TestNowIsFixedForACall(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte {
		return [][]byte{Call(addImport(m, hostModule, "now_ms"))}
	}))
	at := time.UnixMilli(1_764_517_261_123)
	if a := askWith(h, &request{now: at}); a.Weight != at.UnixMilli() {
		t.Errorf("got %v, want the request's time %d as the weight", a, at.UnixMilli())
	}
	before := time.Now().UnixMilli()
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight < before || a.Weight > time.Now().UnixMilli() {
		t.Errorf("got %v, want a time between %d and now as the weight", a, before)
	}
}

func TestAFaultDropsWhatTheModuleSet(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte {
		return [][]byte{setEffects(m, 9, 1000), ifRequested(triggerTrap, Unreachable), Const64(1)}
	}))

	trapped := askWith(h, &request{requested: triggerTrap, ttlMax: time.Hour})
	allowed := askWith(h, &request{requested: 1, ttlMax: time.Hour})

	if faultKind(trapped) != FaultTrap {
		t.Errorf("got %v, want a trap", trapped)
	}
	if trapped.Reason != "" {
		t.Errorf("the trap has the reason %q, want none", trapped.Reason)
	}
	if trapped.Priority != nil || trapped.TTLMS != 0 {
		t.Errorf("got %#v, want no priority and no TTL", trapped)
	}
	if want := "allow 1 priority 9 ttl 1s: because"; allowed.String() != want {
		t.Errorf("without a fault: got %q, want %q", allowed, want)
	}
}

// _initialize may call no host function, and configure may call only those of its phase.
func TestImportsOutOfTurnAreFaults(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	for _, f := range hostFunctions {
		for _, export := range []string{exportInitialize, exportConfigure} {
			t.Run(f.name+" in "+export, func(t *testing.T) {
				_, err := h.Check(t.Context(), policyCallingIn(export, f))

				if export == exportConfigure && f.firstPhase == configuring {
					if err != nil {
						t.Errorf("got %v, want the call to be allowed", err)
					}
					return
				}
				refusal := mustBeError[*Refusal](t, err)
				if refusal.Stage != StageInstantiate || !strings.Contains(refusal.Got, "bad_call: "+f.name) {
					t.Errorf("got %v, want a refusal for bad_call at the stage instantiate", err)
				}
			})
		}
	}
}

// policyCallingIn returns a policy whose export, _initialize or configure, calls f with zeros as its arguments.
func policyCallingIn(export string, f hostFunction) []byte {
	zeros := strings.NewReplacer(Int32, string(Const32(0)), Int64, string(Const64(0))).Replace(f.funcType.Params)
	m := &Builder{Memories: [][]byte{{0, 1}}}
	code, results := Cat([]byte(zeros), callAndDrop(m, f.name)), ""
	if export == exportConfigure {
		code, results = Cat(code, Const32(0)), Int32
	}
	m.Export(export, 0, m.Func("", results, code))
	return finishPolicy(m, m.Func(Int64+Int64+Int64+Int64, Int64, Const64(1)))
}

func TestConfigureSeesTheConfigurationAndMayRefuseIt(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	p := mustPut(t, h, "p", policyWithConfigure(1, func(m *Builder) []byte { // It accepts only four bytes.
		notEqual := []byte{0x47} // i32.ne
		return Cat(Const32(0), Const32(64), Call(addImport(m, hostModule, "config_get")), Const32(4), notEqual)
	}))
	if !slices.Equal(p.Versions[0].Warnings, []string{WarningConfiguration}) {
		t.Errorf("got the warnings %v, want only %s", p.Versions[0].Warnings, WarningConfiguration)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "1234"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "x"}, 1); faultKind(a) != FaultBadResult {
		t.Errorf("got %v, want the fault %s", a, FaultBadResult)
	}
	if err := h.CheckBinding(t.Context(), engine.Binding{Name: "p", Config: "1234"}); err != nil {
		t.Error(err)
	}
	err := h.CheckBinding(t.Context(), engine.Binding{Name: "p", Config: "x"})
	if mustBeError[*engine.Error](t, err).Field != "config" {
		t.Errorf("a configuration that the module refuses: got %v, want an error in the field config", err)
	}
}

func TestAbortTellsItsMessage(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", onTriggerTrap(func(m *Builder) []byte {
		m.Data(0, "\x08\x00\x00\x00"+"o\x00h\x00 \x00\n\x00") // The length, and then "oh \n" in UTF-16.
		return Cat(Const32(4), Const32(0), Const32(0), Const32(0), Call(addImport(m, envModule, "abort")))
	}))
	if a := ask(h, engine.Binding{Name: "p"}, triggerTrap); a.String() != "trap: abort: oh  " {
		t.Errorf(`got %q, want "trap: abort: oh  "`, a)
	}
}

func TestAttributesAreHeldToLimits(t *testing.T) {
	t.Parallel()
	many, heavy := map[string]string{}, map[string]string{}
	for i := range attributesMax + 1 {
		many[fmt.Sprint(i)] = ""
	}
	for i := range 17 {
		heavy[fmt.Sprint(i)] = strings.Repeat("x", attributeValueMax)
	}
	for name, attributes := range map[string]map[string]string{
		"too many":           many,
		"too large together": heavy,
		"an empty key":       {"": "x"},
		"a reserved key":     {"permitd.client": "root"},
		"not UTF-8":          {"k": "\xff"},
		"a long key":         {strings.Repeat("k", attributeKeyMax+1): ""},
		"a long value":       {"k": strings.Repeat("x", attributeValueMax+1)},
	} {
		t.Run(name, func(t *testing.T) {
			err := mustBeError[*engine.Error](t, CheckAttributes(attributes))
			if err.Kind != "invalid" || err.Field != "attributes" {
				t.Errorf("got the kind %q in the field %q, want invalid in attributes", err.Kind, err.Field)
			}
		})
	}

	atTheLimits := maps.Clone(many)
	delete(atTheLimits, "0")
	atTheLimits["1"] = strings.Repeat("x", attributeValueMax)
	if err := CheckAttributes(atTheLimits); err != nil {
		t.Error(err)
	}
}
