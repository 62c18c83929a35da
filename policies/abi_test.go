package policies

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

func TestPointersAndLengthsOutsideOfMemoryAreFaults(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	const page = 64 << 10
	for _, c := range [][2]int64{
		{math.MaxUint32, 1}, {math.MaxUint32, math.MaxUint32}, {0, math.MaxUint32}, {page, 1}, {page - 1, 2}, {0, page + 1}, {1 << 31, 1 << 31},
	} {
		at, length := Const32(c[0]), Const32(c[1])
		for name, args := range map[string][]byte{
			"attr_get key": Cat(at, length, Const32(0), Const32(0)), "attr_get buffer": Cat(Const32(0), Const32(1), at, length),
			"attrs_all": Cat(at, length), "config_get": Cat(at, length), "set_reason": Cat(at, length), "log": Cat(Const32(0), at, length),
		} {
			put(t, h, "p", onAsk(func(m *Builder) []byte {
				function, _, _ := strings.Cut(name, " ")
				return Cat(args, callAndDrop(m, function))
			}))
			if a := ask(h, engine.Binding{Name: "p"}, askTrap); kind(a) != FaultBadPointer {
				t.Errorf("%s (%d, %d): got %v, want the fault bad_pointer", name, c[0], c[1], a)
			}
		}
	}
}

// callAndDrop calls an import of ours and drops what it answers.
func callAndDrop(m *Builder, name string) []byte {
	call := Call(imported(m, hostModule, name))
	if of, _ := importable(hostModule, name); of.Results != "" {
		call = Cat(call, Drop)
	}
	return call
}

func TestAttributesAreCopiedOnlyIfTheyFit(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	q := &request{
		semaphore: "db", client: "ci", holder: "anna", id: "r-1", requested: 1, limit: 1, attributes: map[string]string{"tier": "gold", "empty": ""},
	}
	for _, c := range []struct {
		key       string
		room      int64
		length    int64
		firstByte int64
	}{
		{"tier", 4, 4, 'g'},
		{"tier", 3, 4, 0},
		{"tier", 0, 4, 0},
		{"empty", 8, 0, 0},
		{"none", 8, -1, 0},
		{"permitd.semaphore", 8, 2, 'd'},
		{"permitd.client", 8, 2, 'c'},
		{"permitd.holder", 8, 4, 'a'},
		{"permitd.request_id", 8, 3, 'r'},
		{"permitd.other", 8, -1, 0},
		{strings.Repeat("k", 200), 8, -1, 0},
	} {
		put(t, h, "p", policyOf(func(m *Builder) [][]byte { // answers 10 + the length + 1000 times the first byte
			m.Data(0, c.key)
			get := imported(m, hostModule, "attr_get")
			return [][]byte{
				Const32(0), Const32(int64(len(c.key))), Const32(1024), Const32(c.room), Call(get), Extend, Const64(10), Add64,
				Const32(1024), Load8, Extend, Const64(1000), Mul64, Add64,
			}
		}))
		a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: patient}, q, false)
		if want := 10 + c.length + 1000*c.firstByte; a.Weight != want {
			t.Errorf("%.20s with room for %d: %v, want %d", c.key, c.room, a, want)
		}
	}
}

func TestAllAttributesComeSortedByKey(t *testing.T) {
	t.Parallel()
	c := &call{request: &request{semaphore: "db", client: "c", attributes: map[string]string{"zone": "eu", "a": ""}}}
	encoded := make([]byte, c.attributesSize())
	c.appendAttributes(encoded[:0])
	var got []string
	for len(encoded) > 0 {
		key, value := binary.LittleEndian.Uint16(encoded), binary.LittleEndian.Uint16(encoded[2:])
		encoded = encoded[4:]
		got = append(got, string(encoded[:key])+"="+string(encoded[key:key+value]))
		encoded = encoded[key+value:]
	}
	if want := "[a= permitd.client=c permitd.holder= permitd.request_id= permitd.semaphore=db zone=eu]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPriorityAndTTLAreClamped(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, c := range []struct {
		priority, ttl int64
		wantPriority  int
		wantTTL       time.Duration
	}{
		{5, 30_000, 5, 30 * time.Second},
		{101, math.MaxInt64, 100, time.Minute},
		{-101, 1, -100, time.Second},
		{math.MaxInt32, -1, 100, time.Second},
		{math.MinInt32, math.MinInt64, -100, time.Second},
		{0, 0, 0, 0},
	} {
		put(t, h, "p", policyOf(func(m *Builder) [][]byte {
			priority, ttl := imported(m, hostModule, "set_priority"), imported(m, hostModule, "set_ttl_ms")
			return [][]byte{Const32(c.priority), Call(priority), Const64(c.ttl), Call(ttl), Const64(1)}
		}))
		a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: patient}, &request{requested: 1, limit: 1, ttlMax: time.Minute}, false)
		if a.Priority == nil || *a.Priority != c.wantPriority || a.TTLMS != c.wantTTL.Milliseconds() {
			t.Errorf("set the priority %d and a TTL of %d ms: got %v, want %d and %v",
				c.priority, c.ttl, a, c.wantPriority, c.wantTTL)
		}
	}
}

func TestReasonAndLogAreBounded(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	put(t, h, "p", policyOf(func(m *Builder) [][]byte {
		reason, log := imported(m, hostModule, "set_reason"), imported(m, hostModule, "log")
		m.Data(0, strings.Repeat("ä\x1b[2J\n", 500))
		code := [][]byte{Const32(0), Const32(3000), Call(reason)}
		for level := range int64(12) {
			code = append(code, Const32(level), Const32(0), Const32(3000), Call(log))
		}
		return append(code, Const64(-1))
	}))
	a := ask(h, engine.Binding{Name: "p"}, 1)
	if a.Decision != Denied || len(a.Reason) > reasonMax || len(a.Reason) < reasonMax-4 || !clean(a.Reason) {
		t.Errorf("got %q, want a denial with a printable reason of %d to %d bytes", a, reasonMax-4, reasonMax)
	}
	if len(a.Logs) != logLinesMax {
		t.Errorf("got %d log lines, want %d", len(a.Logs), logLinesMax)
	}
	for i, line := range a.Logs {
		level := i + int(levelError) // Errors have displaced the first three lines.
		if line.Level != int32(level) || len(line.Text) > logLineMax || !clean(line.Text) {
			t.Errorf("got the log line %+v, want the level %d and at most %d printable bytes", line, level, logLineMax)
		}
	}
}

func clean(text string) bool {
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
		if got := printable([]byte(in), 10); got != want || !clean(got) {
			t.Errorf("%q became %q, want %q", in, got, want)
		}
	}
}

func FuzzPrintable(f *testing.F) {
	f.Add([]byte("ä\x1b\u202e"), 5)
	f.Fuzz(func(t *testing.T, text []byte, limit int) {
		limit &= 0xfff
		if got := printable(text, limit); len(got) > limit || !clean(got) {
			t.Errorf("got %q, want at most %d printable bytes", got, limit)
		}
	})
}

func TestNowIsFixedForACall(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	put(t, h, "p", policyOf(func(m *Builder) [][]byte { return [][]byte{Call(imported(m, hostModule, "now_ms"))} }))
	at := time.UnixMilli(1_764_517_261_123)
	if a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: patient}, &request{now: at}, false); a.Weight != at.UnixMilli() {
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
	put(t, h, "p", policyOf(func(m *Builder) [][]byte {
		m.Data(0, "because")
		reason, priority, ttl := imported(m, hostModule, "set_reason"), imported(m, hostModule, "set_priority"), imported(m, hostModule, "set_ttl_ms")
		return [][]byte{
			Const32(0), Const32(7), Call(reason), Const32(9), Call(priority), Const64(1000), Call(ttl), when(askTrap, Unreachable), Const64(1),
		}
	}))
	q := &request{requested: askTrap, ttlMax: time.Hour}
	if a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: patient}, q, false); a.Reason != "" || a.Priority != nil || a.TTLMS != 0 || kind(a) != FaultTrap {
		t.Errorf("got %#v, want a trap without a reason, priority or TTL", a)
	}
	q.requested = 1
	if a, _ := h.askPolicy(&engine.Binding{Name: "p", Timeout: patient}, q, false); a.String() != "allow 1 priority 9 ttl 1s: because" {
		t.Errorf(`without a fault: got %q, want "allow 1 priority 9 ttl 1s: because"`, a)
	}
}

func TestImportsOutOfTurnAreFaults(t *testing.T) {
	t.Parallel()
	h := idleHost(t, Config{Engine: Interpreter})
	for _, f := range hostFunctions {
		args := strings.NewReplacer(Int32, string(Const32(0)), Int64, string(Const64(0))).Replace(f.of.Params)
		for _, when := range []string{exportInitialize, exportConfigure} {
			m := &Builder{Memories: [][]byte{{0, 1}}}
			code, results := Cat([]byte(args), callAndDrop(m, f.name)), ""
			if when == exportConfigure {
				code, results = Cat(code, Const32(0)), Int32
			}
			m.Export(when, 0, m.Func("", results, code))
			_, err := h.Check(t.Context(), finish(m, m.Func(Int64+Int64+Int64+Int64, Int64, Const64(1))))
			refusal, refused := errors.AsType[*Refusal](err)
			legal := when == exportConfigure && f.from == configuring
			if refused == legal || refused && (refusal.Stage != StageInstantiate || !strings.Contains(refusal.Got, "bad_call: "+f.name)) {
				t.Errorf("%s in %s: got %v, want a refusal for bad_call at the stage instantiate: %v",
					f.name, when, err, !legal)
			}
		}
	}
}

func TestConfigureSeesTheConfigurationAndMayRefuseIt(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	p := put(t, h, "p", configured(1, func(m *Builder) []byte { // wants four bytes
		return Cat(Const32(0), Const32(64), Call(imported(m, hostModule, "config_get")), Const32(4), []byte{0x47}) // i32.ne
	}))
	if fmt.Sprint(p.Versions[0].Warnings) != "["+WarningConfiguration+"]" {
		t.Errorf("got the warnings %v, want only %s", p.Versions[0].Warnings, WarningConfiguration)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "1234"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
	if a := ask(h, engine.Binding{Name: "p", Config: "x"}, 1); kind(a) != FaultBadResult {
		t.Errorf("got %v, want the fault %s", a, FaultBadResult)
	}
	if err := h.CheckBinding(t.Context(), engine.Binding{Name: "p", Config: "1234"}); err != nil {
		t.Error(err)
	}
	if err, _ := errors.AsType[*engine.Error](h.CheckBinding(t.Context(), engine.Binding{Name: "p", Config: "x"})); err == nil || err.Field != "config" {
		t.Errorf("a configuration that the module refuses: got %v, want an error in the field config", err)
	}
}

func TestAbortTellsItsMessage(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	put(t, h, "p", onAsk(func(m *Builder) []byte {
		m.Data(0, "\x08\x00\x00\x00"+"o\x00h\x00 \x00\n\x00")
		return Cat(Const32(4), Const32(0), Const32(0), Const32(0), Call(imported(m, abortModule, "abort")))
	}))
	if a := ask(h, engine.Binding{Name: "p"}, askTrap); a.String() != "trap: abort: oh  " {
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
	for name, wrong := range map[string]map[string]string{
		"too many": many, "too heavy": heavy, "an empty key": {"": "x"}, "a reserved key": {"permitd.client": "root"}, "not UTF-8": {"k": "\xff"},
		"a long key": {strings.Repeat("k", attributeKeyMax+1): ""}, "a long value": {"k": strings.Repeat("x", attributeValueMax+1)},
	} {
		if err, _ := errors.AsType[*engine.Error](CheckAttributes(wrong)); err == nil || err.Field != "attributes" || err.Kind != "invalid" {
			t.Errorf("%s: got %v, want the kind invalid in the field attributes", name, err)
		}
	}
	right := maps.Clone(many)
	delete(right, "0")
	right["1"] = strings.Repeat("x", attributeValueMax)
	if err := CheckAttributes(right); err != nil {
		t.Error(err)
	}
}
