package policies

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests run guests, which are policies that real compilers have built: the examples in guests/, and the Go
// programs in testdata/.

// goGuests are the policies written in Go, by name: the examples, and those of testdata. They are built once.
var goGuests = sync.OnceValues(func() (map[string][]byte, error) {
	dir, err := os.MkdirTemp("", "permitd-guests-")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	guests := map[string][]byte{}
	for _, source := range []string{
		"guests/go/gold", "guests/go/weights", "guests/go/shares", "guests/go/hours", "guests/go/estimate",
		"guests/go/daytime", "guests/go/starter", "testdata/moody", "testdata/large", "testdata/hungry",
	} {
		name := filepath.Base(source)
		build := testenv.Command("go", "build", "-trimpath", "-buildmode=c-shared", "-ldflags=-s -w",
			"-o", filepath.Join(dir, name), "./"+source)
		build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "CGO_ENABLED=0")
		if output, err := build.CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%s: %w\n%s", source, err, output)
		}
		if guests[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
			return nil, err
		}
	}
	return guests, nil
})

// goGuest leaves the test to make test-all, since it needs Go's standard library compiled a second time, for wasip1.
// make race has it too, to swap large modules under load.
func goGuest(t testing.TB, name string) []byte {
	t.Helper()
	testenv.Long(t)
	if !testenv.Racing() {
		testenv.Extended(t)
	}
	testenv.DependOn(t, ".")
	guests, err := goGuests()
	if err != nil {
		t.Fatal(err)
	}
	return guests[name]
}

// languages are those in which each example is written.
var languages = []string{"go", "c", "rust", "assemblyscript"}

// guest returns the module of an example in one of the languages.
func guest(t testing.TB, language, name string) []byte {
	t.Helper()
	if language == "go" {
		return goGuest(t, name)
	}
	module, err := os.ReadFile(filepath.Join("guests", language, name+".wasm"))
	if err != nil {
		t.Fatal(err)
	}
	return module
}

func TestExamplesAnswerTheSameInAllLanguages(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for _, example := range examples {
		for _, language := range languages {
			t.Run(example.name+" in "+language, func(t *testing.T) {
				t.Parallel()
				h, _ := newHost(t, Config{})
				mustPut(t, h, "p", guest(t, language, example.name))
				for config, questions := range example.questions {
					binding := &engine.Binding{Name: "p", Config: config, Timeout: generousTimeout}
					for _, c := range questions {
						if a, _ := h.askPolicy(binding, c.request(t), false); a.String() != c.want {
							t.Errorf("%+v: got %q, want %q", c, a, c.want)
						}
					}
				}
				for _, config := range example.wrong {
					a, err := h.Evaluate(t.Context(), "p", Question{Config: config})
					if err != nil || faultKind(a) != FaultBadResult || len(a.Logs) == 0 {
						t.Errorf("configuration %q: got %v, %v and the log %v; want bad_result and a log line",
							config, a, err, a.Logs)
					}
				}
			})
		}
	}
}

type example struct {
	name      string
	questions map[string][]question // by configuration
	wrong     []string              // configurations that it refuses
}

// question is a request and the wanted answer, which begins with the decision and the weight. The decision "none" means
// that the policy has no opinion.
type question struct {
	requested, limit, available int64
	attribute                   string // key=value
	now                         string
	want                        string
}

func (q question) request(t *testing.T) *request {
	r := &request{requested: q.requested, limit: q.limit, available: q.available, ttlMax: time.Hour}
	if key, value, ok := strings.Cut(q.attribute, "="); ok {
		r.attributes = map[string]string{key: value}
	}
	if q.now != "" {
		var err error
		if r.now, err = time.Parse(time.RFC3339, q.now); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// The columns of a question are: requested permits, limit, available permits, attribute, time, wanted answer.
var examples = []example{
	{name: "gold", questions: map[string][]question{"": {
		{3, 100, 0, "tier=gold", "", "allow 3 priority 10"},
		{3, 100, 25, "tier=silver", "", "allow 6 ttl 5s"},
		{3, 100, 24, "tier=silver", "", "deny 0: less than a quarter is free"},
		{1, 100, 100, "", "", "allow 2 ttl 5s"},
		{1, 100, 100, "tier=golden", "", "allow 2 ttl 5s"},
		{1, 100, 100, "tier=gol", "", "allow 2 ttl 5s"},
		{1, 100, 100, "tier=" + strings.Repeat("gold", 100), "", "allow 2 ttl 5s"},
	}}},
	{name: "weights", questions: map[string][]question{
		"# by tier\n\nattribute tier\r\ngold 1\nsilver\t2\nbanned 0\n* 4\n* 5": {
			{3, 10, 10, "tier=gold", "", "allow 3"},
			{3, 10, 10, "tier=silver", "", "allow 6"},
			{3, 10, 10, "tier=bronze", "", "allow 12"},
			{3, 10, 10, "tier=", "", "allow 12"},
			{3, 10, 10, "", "", "allow 12"},
			{3, 10, 10, "tier=banned", "", "deny 0: not admitted"},
		},
		"attribute tier\ngold 999999": {
			{10_000, 10, 10, "tier=gold", "", "allow 9999990000"},
			{3, 10, 10, "tier=silver", "", "none 3"},
		},
	}, wrong: []string{
		"", "gold 1", "attribute", "attribute a b", "attribute tier\ngold",
		"attribute tier\ngold 1 2", "attribute tier\ngold -1",
		"attribute tier\ngold 1.5", "attribute tier\ngold 1234567",
	}},
	{name: "shares", questions: map[string][]question{
		"attribute tenant\nacme 50\n* 10\nover deny\n": {
			{5, 100, 10, "tenant=acme", "", "none 5"},
			{6, 100, 10, "tenant=acme", "", "deny 0: more than its share of what is available"},
			{1, 100, 10, "tenant=other", "", "none 1"},
			{2, 100, 10, "tenant=other", "", "deny 0: more than its share of what is available"},
			{1, 100, 0, "", "", "deny 0: more than its share of what is available"},
		},
		"attribute tenant\nacme 50\nover priority -20": {
			{6, 100, 10, "tenant=acme", "", "none 6 priority -20"},
			{100, 100, 10, "tenant=other", "", "none 100"},
		},
	}, wrong: []string{
		"", "over deny", "attribute tenant\nover", "attribute tenant\nover deny now",
		"attribute tenant\nover priority 20",
		"attribute tenant\nover priority -101", "attribute tenant\nover priority -0",
		"attribute tenant\nover priority -",
	}},
	// The example in Go calls time.Now, and so also tests WASI's clock.
	{name: "daytime", questions: map[string][]question{
		"Europe/Paris": {
			{2, 10, 10, "", "2026-01-05T06:59:59Z", "none 2"},
			{2, 10, 10, "", "2026-01-05T07:00:00Z", "allow 4"},
			{2, 10, 10, "", "2026-07-06T05:59:59Z", "none 2"},
			{2, 10, 10, "", "2026-07-06T06:00:00Z", "allow 4"},
		},
		"America/St_Johns": { // It is three and a half hours behind in winter.
			{2, 10, 10, "", "2026-01-05T21:29:59Z", "allow 4"},
			{2, 10, 10, "", "2026-01-05T21:30:00Z", "none 2"},
		},
	}, wrong: []string{
		"", "Europe/Pariss", "Europe", "Local", "Europe//Paris", "./Europe/Paris", strings.Repeat("Europe/", 100),
	}},
	{name: "hours", questions: map[string][]question{
		"utc +60\nopen 1-5 08:00-18:00\nopen 6 9:30-12:00\noutside deny": {
			{2, 10, 10, "", "2026-01-05T07:00:00Z", "none 2"}, // a Monday, 8:00 there
			{2, 10, 10, "", "2026-01-05T06:59:59Z", "deny 0: outside office hours"},
			{2, 10, 10, "", "2026-01-09T16:59:59Z", "none 2"},
			{2, 10, 10, "", "2026-01-09T17:00:00Z", "deny 0: outside office hours"},
			{2, 10, 10, "", "2026-01-10T08:30:00Z", "none 2"}, // a Saturday
			{2, 10, 10, "", "2026-01-10T08:29:00Z", "deny 0: outside office hours"},
			{2, 10, 10, "", "2026-01-11T10:00:00Z", "deny 0: outside office hours"},
		},
		"open 7 00:00-24:00\noutside times 3\nutc -300": {
			{2, 10, 10, "", "2026-01-11T04:59:00Z", "allow 6"}, // Saturday, 23:59 there
			{2, 10, 10, "", "2026-01-11T05:00:00Z", "none 2"},
			{2, 10, 10, "", "2026-01-12T04:59:00Z", "none 2"},
			{2, 10, 10, "", "2026-01-12T05:00:00Z", "allow 6"},
		},
	}, wrong: []string{
		"", "outside deny", "open", "open 1-5", "open 0-5 8:00-9:00", "open 1-8 8:00-9:00",
		"open 5-1 8:00-9:00", "open 1 9:00-8:00",
		"open 1 8:00", "open 1 8:0-9:00", "open 1 8:60-9:00", "open 1 8:00-24:01",
		"open 1 8:00-9:00 10:00", "utc 60 60\nopen 1 8:00-9:00",
		"utc 1441\nopen 1 8:00-9:00", "utc +-1\nopen 1 8:00-9:00", "open 1 8:00-9:00\noutside",
		"open 1 8:00-9:00\noutside times 0",
		"open 1 8:00-9:00\noutside deny 3", "closed 1 8:00-9:00", strings.Repeat("open 1 8:00-9:00\n", 33),
	}},
}

// testdata/moody answers with the weight 7, unless one of these numbers of permits is requested.
const (
	goExit = 3_000_001 + iota
	goBlock
	goSleep
	goLeak
	goPanic
	goLoop
	goRecurse
	goAttributes
	goPrint
	goMemory
	goStack
)

// After each kind of misbehaviour, the next request gets an ordinary answer. The subtests share the runner, because
// loading the module takes seconds.
func TestAGoPolicyThatExitsBlocksSleepsOrPanicsIsReplaced(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, goGuest(t, "moody"))
	healthy := &engine.Binding{Timeout: generousTimeout}
	for name, c := range map[string]struct {
		trigger   int64
		wantOneOf []string
	}{
		"exit":             {goExit, []string{FaultExit}},
		"panic":            {goPanic, []string{FaultExit, FaultTrap}},
		"loop":             {goLoop, []string{FaultTimeout}},
		"recursion":        {goRecurse, []string{FaultTimeout}},
		"leaked goroutine": {goLeak, nil},
		"deadlock":         {goBlock, []string{FaultTimeout, FaultExit, FaultTrap}},
		"an hour's sleep":  {goSleep, []string{FaultTimeout, FaultExit, FaultTrap}},
	} {
		r.evaluate(healthy, &request{requested: 1}) // This makes sure that there is an instance.
		b := healthy
		if slices.Contains(c.wantOneOf, FaultTimeout) {
			b = &engine.Binding{} // It has the short default timeout.
		}
		a := r.evaluate(b, &request{requested: c.trigger})
		if c.wantOneOf == nil && a.Weight != 7 {
			t.Errorf("%s: got %v, want the weight 7", name, a)
		}
		if c.wantOneOf != nil && !slices.Contains(c.wantOneOf, faultKind(a)) {
			t.Errorf("%s: got %v, want a fault among %q", name, a, c.wantOneOf)
		}
		if a := r.evaluate(healthy, &request{requested: 1}); a.Weight != 7 {
			t.Errorf("%s, the next request: got %v, want the weight 7", name, a)
		}
	}
	t.Run("output and the cause of a crash are kept", func(t *testing.T) {
		slow := &engine.Binding{Timeout: 10 * generousTimeout} // Go needs seconds to overflow its stack.
		for trigger, want := range map[int64]string{
			goPanic:  "panic: on demand",
			goMemory: "out of memory (a policy has 16 MiB): fatal error: out of memory",
			goStack:  "stack overflow",
		} {
			a := r.evaluate(slow, &request{requested: trigger})
			if !strings.Contains(a.String(), want) || len(a.Logs) > logLinesMax {
				t.Errorf("got %v and the log %v, want %q and at most %d lines", a, a.Logs, want, logLinesMax)
			}
		}
		const printed = "[{1 to stdout} {3 to stderr} {1 without an end}]"
		if a := r.evaluate(healthy, &request{requested: goPrint}); fmt.Sprint(a.Logs) != printed {
			t.Errorf("got the log %v, want %s", a.Logs, printed)
		}
		if a := r.evaluate(healthy, &request{requested: 1}); len(a.Logs) > 0 {
			t.Errorf("the next request has the log %v, want none", a.Logs)
		}
	})
	t.Run("the package reads all attributes", func(t *testing.T) {
		attributes := map[string]string{"tier": strings.Repeat("x", attributeValueMax), "b": ""}
		const want = 6 + 100*attributeValueMax // The guest counts these 2 and permitd's 4, and 100 per byte of tier.
		if a := r.evaluate(healthy, &request{requested: goAttributes, attributes: attributes}); a.Weight != want {
			t.Errorf("got %v, want the weight %d", a, want)
		}
	})
}

// testdata/hungry allocates 64 KiB in each call, and leaks them if 2 permits are requested. It answers with the number
// of calls that its instance has had, so the weight 1 marks a new instance.
func TestAGoPolicyKeepsItsInstanceUnlessItLeaks(t *testing.T) {
	t.Parallel()
	r := newTestRunner(t, goGuest(t, "hungry"))
	for name, c := range map[string]struct {
		requested int64
		replaced  bool
	}{
		"garbage": {requested: 1},
		"a leak":  {requested: 2, replaced: true},
	} {
		t.Run(name, func(t *testing.T) {
			binding := &engine.Binding{Config: name, Timeout: generousTimeout}
			instances := 0
			for call := range 600 {
				a := r.evaluate(binding, &request{requested: c.requested})
				if a.Fault != nil {
					t.Fatalf("call %d: got %v, want an answer", call, a)
				}
				if a.Weight == 1 {
					instances++
				}
			}

			if (instances > 1) != c.replaced {
				t.Errorf("got %d instances, want more than one: %t", instances, c.replaced)
			}
		})
	}
}

// An ordinary program has one data segment for each stretch without zeros: tens of thousands.
func TestALargeGoPolicyIsTaken(t *testing.T) {
	t.Parallel()
	module := goGuest(t, "large")
	h, _ := newHost(t, Config{})
	p := mustPut(t, h, "p", module)
	t.Logf("%d bytes, compiled in %d ms", len(module), p.Versions[0].CompileMS)
	if a := ask(h, engine.Binding{Name: "p"}, 1); a.Weight != 1 {
		t.Errorf("got %v, want the weight 1", a)
	}
}

func TestSwapsOfGoPoliciesUnderLoadLeaveNothingBehind(t *testing.T) {
	// Not parallel: it measures the memory of the whole process.
	swapUnderLoad(t, 4)
}

// swapUnderLoad replaces a Go policy many times while eight goroutines ask it. gold answers 2, and moody 7.
func swapUnderLoad(t testing.TB, swaps int) {
	h, _ := newHost(t, Config{Slots: 4}) // each may keep an instance of some MiB
	modules := [][]byte{goGuest(t, "gold"), goGuest(t, "moody")}
	mustPut(t, h, "p", modules[1])
	mustPut(t, h, "p", modules[0])
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			for ctx.Err() == nil {
				if a := ask(h, engine.Binding{Name: "p"}, 1); a.Fault == nil && a.Weight != 2 && a.Weight != 7 {
					t.Errorf("got %v, want the weight 2 or 7", a)
				}
				time.Sleep(time.Millisecond) // the work that the permit is for
			}
		})
	}
	for n := range swaps {
		mustPut(t, h, "p", modules[(n+1)%2])
	}
	stop()
	all.Wait()
	runtime.GC()
	runtime.ReadMemStats(&after)
	failures := h.Metrics()["p"].Failures
	delete(failures, FaultOverloaded)
	if len(failures) > 0 && !racing { // interpreted and raced, an answer may take too long
		t.Errorf("got the faults %v, want none but overloaded", failures)
	}
	grown := int64(after.HeapInuse) - int64(before.HeapInuse)
	if grown > min(64, 6*int64(swaps))<<20 || len(h.policies["p"].versions) != 1 {
		t.Errorf("%d KiB more are in use and %d versions run, want at most %d MiB and 1 version",
			grown>>10, len(h.policies["p"].versions), min(64, 6*swaps))
	}
}
