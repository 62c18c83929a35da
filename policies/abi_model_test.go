package policies

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// This file compares the functions that a module imports with a model of web/docs/policy-writing.md.
// A random module calls several of them with random arguments, none of which repeats a value of the request, and
// stores each result in its memory. Its whole memory and its answer must then be as the model has them.

// abiState is what the model knows during one call of configure or evaluate.
type abiState struct {
	config  string
	request *request
	memory  []byte
	answer  Answer
}

// abiCall is a call of an import. effect does to the model what the manual says, and returns the call's result.
type abiCall struct {
	args   []int64
	effect func(*abiState) (result int64)
}

// abiModule assembles a random module.
type abiModule struct {
	random *rand.Rand
	// first has the configuration and the first request, from which the sizes of buffers are chosen.
	first *abiState
	// memory is what the module starts with.
	memory []byte
}

// place adds data to the memory, and returns its address and length. Letters come before and after it, so that a
// function reads another text if it mistakes either number.
func (m *abiModule) place(data string) []int64 {
	m.memory = append(m.memory, strings.Repeat("x", 1+m.random.IntN(9))...)
	address := int64(len(m.memory))
	m.memory = append(m.memory, data+"x"...)
	return []int64{address, int64(len(data))}
}

func (m *abiModule) word() string { return fmt.Sprint("wörd", m.random.IntN(1000)) }

// reader returns a call that has a buffer after args, and fetches a string. The buffer is one byte too small, fits
// exactly or is larger.
func (m *abiModule) reader(args []int64, read func(*abiState) (value string, exists bool)) abiCall {
	value, _ := read(m.first)
	buffer := m.place(strings.Repeat("_", max(0, len(value)+pick(m.random, -1, 0, 9))))
	return abiCall{append(args, buffer...), func(s *abiState) int64 {
		value, exists := read(s)
		if !exists {
			return -1
		}
		if int64(len(value)) <= buffer[1] {
			copy(s.memory[buffer[0]:], value)
		}
		return int64(len(value))
	}}
}

// setter returns a call that has no result.
func setter(args []int64, set func(s *abiState)) abiCall {
	return abiCall{args, func(s *abiState) int64 {
		set(s)
		return 0
	}}
}

func logger(args []int64, level int32, text string) abiCall {
	return setter(args, func(s *abiState) { s.answer.Logs = append(s.answer.Logs, LogLine{level, text}) })
}

// consoleAt returns the model of a function of AssemblyScript's console. Its text is UTF-16, after its length in bytes.
func consoleAt(level int32) func(*abiModule) abiCall {
	return func(m *abiModule) abiCall {
		text := m.word()
		units := utf16.Encode([]rune(text))
		encoded := binary.LittleEndian.AppendUint32(nil, uint32(2*len(units)))
		for _, unit := range units {
			encoded = binary.LittleEndian.AppendUint16(encoded, unit)
		}
		return logger([]int64{m.place(string(encoded))[0] + 4}, level, text)
	}
}

func (s *abiState) attributes() map[string]string {
	q := s.request
	all := map[string]string{
		"permitd.semaphore": q.semaphore, "permitd.client": q.client,
		"permitd.holder": q.holder, "permitd.request_id": q.id,
	}
	maps.Copy(all, q.attributes)
	return all
}

// randomTime returns a time from 1960 to 2040.
func randomTime(random *rand.Rand) time.Time {
	const year = 365 * 24 * 3600 * 1000
	return time.UnixMilli(random.Int64N(80*year) - 10*year)
}

// abiModels has a function for each import, which makes up a call of it.
var abiModels = map[string]func(m *abiModule) abiCall{
	"attr_get": func(m *abiModule) abiCall {
		key := pick(m.random, append(slices.Sorted(maps.Keys(m.first.attributes())), "Tier", "tie", "zone")...)
		return m.reader(m.place(key), func(s *abiState) (string, bool) {
			value, exists := s.attributes()[key]
			return value, exists
		})
	},
	"attrs_all": func(m *abiModule) abiCall {
		return m.reader(nil, func(s *abiState) (string, bool) {
			var encoded []byte
			all := s.attributes()
			for _, key := range slices.Sorted(maps.Keys(all)) {
				encoded = append(encoded, byte(len(key)), 0, byte(len(all[key])), byte(len(all[key])>>8))
				encoded = append(encoded, key+all[key]...)
			}
			return string(encoded), true
		})
	},
	"config_get": func(m *abiModule) abiCall {
		return m.reader(nil, func(s *abiState) (string, bool) { return s.config, true })
	},
	"cost_get": func(m *abiModule) abiCall {
		budget := pick(m.random, "tokens", "token", "Tokens")
		return abiCall{m.place(budget), func(s *abiState) int64 {
			return merged(map[string]int64{budget: 1}, s.request.cost)[budget]
		}}
	},
	"now_ms": func(*abiModule) abiCall {
		return abiCall{nil, func(s *abiState) int64 { return s.request.now.UnixMilli() }}
	},
	"utc_offset": func(m *abiModule) abiCall {
		name := pick(m.random, "Europe/Paris", "America/St_Johns", "Australia/Lord_Howe", "Africa/Monrovia", "UTC", "Mars")
		at, seconds := randomTime(m.random), math.MinInt32
		if zone, err := time.LoadLocation(name); err == nil {
			if change, _ := at.In(zone).ZoneBounds(); change.Year() > 1970 { // The clocks were last changed then.
				at = pick(m.random, at, change, change.Add(-time.Millisecond))
			}
			_, seconds = at.In(zone).Zone()
		}
		return abiCall{append(m.place(name), at.UnixMilli()), func(*abiState) int64 { return int64(seconds) }}
	},
	"set_reason": func(m *abiModule) abiCall {
		reason := m.word()
		return setter(m.place(reason), func(s *abiState) { s.answer.Reason = reason })
	},
	"set_priority": func(m *abiModule) abiCall {
		priority := pick(m.random, 0, m.random.IntN(300)-150)
		clamped := min(max(priority, -100), 100)
		return setter([]int64{int64(priority)}, func(s *abiState) { s.answer.Priority = &clamped })
	},
	"set_ttl_ms": func(m *abiModule) abiCall {
		ms := pick(m.random, 0, 999, 1+m.random.Int64N(100_000), 1<<32+5000)
		return setter([]int64{ms}, func(s *abiState) {
			s.answer.TTLMS = min(max(ms, 1000), s.request.ttlMax.Milliseconds())
			if ms == 0 { // The request keeps its own TTL.
				s.answer.TTLMS = 0
			}
		})
	},
	"set_cost": func(m *abiModule) abiCall {
		budget, cost := pick(m.random, "tokens", "token", "Tokens"), pick(m.random, 0, 1, m.random.Int64N(1<<53))
		return setter(append(m.place(budget), cost), func(s *abiState) {
			s.answer.Cost = merged(s.answer.Cost, map[string]int64{budget: cost})
		})
	},
	"log": func(m *abiModule) abiCall {
		level, text := m.random.Int32N(4), m.word()
		return logger(append([]int64{int64(level)}, m.place(text)...), level, text)
	},
	"console.debug": consoleAt(0),
	"console.log":   consoleAt(1),
	"console.info":  consoleAt(1),
	"console.warn":  consoleAt(2),
	"console.error": consoleAt(3),
}

// store returns code that stores the i64 which value computes, and the address that it has chosen for that.
func (m *abiModule) store(value []byte) (code []byte, address int64) {
	address = m.place("________")[0]
	store64 := []byte{0x37, 0, 0} // i64.store
	return Cat(Const32(address), value, store64), address
}

// randomCalls returns the code of as many calls as a module may log lines, and what the model makes of them. A few
// functions are chosen among names, so that most are called several times.
func (m *abiModule) randomCalls(b *Builder, names []string) (code []byte, run func(*abiState)) {
	names = []string{pick(m.random, names...), pick(m.random, names...), pick(m.random, names...)}
	var effects []func(*abiState)
	for range logLinesMax {
		name := pick(m.random, names...)
		module := hostModule
		if strings.HasPrefix(name, "console.") {
			module = envModule
		}
		call := abiModels[name](m)
		funcType, _ := importable(module, name)
		var value []byte
		for i, arg := range call.args {
			value = Cat(value, map[string][]byte{Int32: Const32(arg), Int64: Const64(arg)}[funcType.Params[i:i+1]])
		}
		toResult := map[string][]byte{"": Const64(0), Int32: Extend}[funcType.Results]
		stores, address := m.store(Cat(value, Call(addImport(b, module, name)), toResult))
		code = Cat(code, stores)
		effects = append(effects, func(s *abiState) {
			binary.LittleEndian.PutUint64(s.memory[address:], uint64(call.effect(s)))
		})
	}
	return code, func(s *abiState) {
		for _, effect := range effects {
			effect(s)
		}
	}
}

func (m *abiModule) randomRequest() *request {
	random := m.random
	long := strings.Repeat("v", 300) // Its length needs both bytes in attrs_all.
	return &request{
		semaphore: m.word(), client: m.word(), holder: m.word(), id: m.word(),
		requested: 1 + random.Int64N(99), limit: random.Int64N(1e6),
		available: random.Int64N(1e6), waiting: random.Int64N(1e6),
		attributes: map[string]string{"tier": m.word(), pick(random, "a", "zone"): pick(random, "", long)},
		cost:       map[string]int64{pick(random, "tokens", "token"): pick(random, 0, random.Int64N(1<<53))},
		ttlMax:     pick(random, 40*time.Second, 2*time.Hour),
		now:        randomTime(random),
	}
}

// checkRandomModule starts a random module, and has that instance answer two requests.
func checkRandomModule(t *testing.T, h *Host, seed uint64) {
	m := &abiModule{random: rand.New(rand.NewPCG(seed, 0))}
	requests := []*request{m.randomRequest(), m.randomRequest()}
	m.first = &abiState{config: " " + m.word() + "\n", request: requests[0]}
	b := &Builder{Memories: [][]byte{onePageMemory}}
	configureCode, configure := m.randomCalls(b, []string{"config_get", "utc_offset", "log"})
	evaluateCode, evaluate := m.randomCalls(b, slices.Sorted(maps.Keys(abiModels)))
	var parametersAt []int64
	for parameter := range 4 {
		stores, address := m.store(Local(parameter))
		evaluateCode = Cat(evaluateCode, stores)
		parametersAt = append(parametersAt, address)
	}
	result := pick[int64](m.random, -1, 0, 1, 777)
	b.Data(0, string(m.memory))
	b.Export(exportConfigure, 0, b.Func("", Int32, configureCode, Const32(0)))
	module := finishPolicy(b, b.Func(Int64+Int64+Int64+Int64, Int64, evaluateCode, Const64(result)))
	p, err := h.compile(t.Context(), Interpreter, "", module)
	testenv.NoError(t, err)
	defer p.close()

	i, logs, err := p.instantiate(m.first.config, generousTimeout)
	if err != nil {
		t.Fatalf("seed %d: the start failed with %v", seed, err)
	}
	want := &abiState{config: m.first.config, memory: bytes.Clone(m.memory)}
	check := func(phase string, got Answer) {
		if diff := cmp.Diff(want.answer, got, cmpopts.IgnoreFields(Answer{}, "EvaluateNS")); diff != "" {
			t.Fatalf("seed %d, %s: the answer (-want +got):\n%s", seed, phase, diff)
		}
		if memory, _ := i.module.Memory().Read(0, uint32(len(want.memory))); !bytes.Equal(memory, want.memory) {
			t.Fatalf("seed %d, %s: the memory (-want +got):\n%s", seed, phase, cmp.Diff(want.memory, memory))
		}
	}
	configure(want)
	check("configure", Answer{Logs: logs})
	for n, q := range requests {
		want.request = q
		want.answer = map[int64]Answer{
			-1: {Decision: "deny"}, 0: {Decision: "none", Weight: q.requested},
			1: {Decision: "allow", Weight: 1}, 777: {Decision: "allow", Weight: 777},
		}[result]
		evaluate(want)
		for parameter, value := range []int64{q.requested, q.limit, q.available, q.waiting} {
			binary.LittleEndian.PutUint64(want.memory[parametersAt[parameter]:], uint64(value))
		}

		got, _ := i.answer(q, generousTimeout)

		check(fmt.Sprint("request ", n+1), got)
	}
}

func TestRandomCallsOfTheABIDoWhatTheManualSays(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	for _, f := range slices.Concat(hostFunctions, envFunctions) {
		if abiModels[f.name] == nil && f.name != "abort" { // abort ends the call, and has a test of its own.
			t.Errorf("the import %s has no model in abiModels", f.name)
		}
	}
	for seed := range uint64(250) {
		checkRandomModule(t, h, seed)
	}
}
