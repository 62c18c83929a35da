package policies

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies/wasm"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// Each half hour of a year is asked, and package time says whether the office is open. The hours on Sunday include
// those that the clocks skip and repeat. Lord Howe Island changes its clocks by half an hour.
func TestOpeningHoursFollowDaylightSavingTime(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, name := range []string{"Europe/Paris", "America/New_York", "Australia/Lord_Howe"} {
		zone, err := time.LoadLocation(name)
		testenv.NoError(t, err)
		config := "open Mon-Fri 08:00-18:00\nzone " + name + " # the office\r\nopen Sun 01:30-03:00"
		b := &engine.Binding{Name: "builtin:hours", Config: config, Timeout: generousTimeout}
		for now := time.Date(2026, 1, 1, 0, 0, 0, 0, zone); now.Year() == 2026; now = now.Add(30 * time.Minute) {
			clock := now.Format("15:04")
			wantOpen := clock >= "08:00" && clock < "18:00" && now.Weekday() != time.Saturday
			if now.Weekday() == time.Sunday {
				wantOpen = clock >= "01:30" && clock < "03:00"
			}

			a, _ := h.askPolicy(b, &request{requested: 1, now: now.UTC()}, false)

			if a.Fault != nil || (a.Decision == NoOpinion) != wantOpen {
				t.Fatalf("%s at %v: got %v, want open: %t", name, now, a, wantOpen)
			}
		}
	}
}

func TestABadZoneIsRefusedAtTheBind(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for lines, want := range map[string]string{
		"zone Europe/Pariss":            "line 2: zone Europe/Pariss; expected a time zone",
		"zone":                          "line 2: zone; expected a time zone",
		"zone Local":                    "line 2: zone Local; expected a time zone",
		"zone America/New York":         "line 2: zone America/New York; expected a time zone",
		"zone Europe/Paris\nutc +01:00": "line 3: utc +60; expected either zone or utc",
		"utc 0\nzone Europe/Paris":      "line 3: zone Europe/Paris; expected either zone or utc",
		"zone UTC\nclosed":              "line 3: closed; expected",
	} {
		b := engine.Binding{Name: "builtin:hours", Config: "open Mon 08:00-18:00\n" + lines}
		for _, err := range []error{h.CheckBinding(t.Context(), b), checkModuleBinding(BuiltinModule(b.Name), b)} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, want an error with %q", lines, err, want)
			}
		}
	}
}

// A fixed offset such as utc +60 would be an hour wrong all summer.
func TestAGuessAtTheLineForAZoneLeadsToZone(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, line := range []string{
		"timezone Europe/Paris", "time zone Europe/Paris", "tz Europe/Paris", "TZ=Europe/Paris", "Zone Europe/Paris",
		"zone: Europe/Paris", "utc Europe/Paris", "Europe/Paris", "open Mon 08:00-18:00 Europe/Paris",
	} {
		b := engine.Binding{Name: "builtin:hours", Config: "open Mon 08:00-18:00\n" + line}
		want := "line 2: " + line + "; expected a line such as: open 1-5 08:00-18:00, zone Europe/Paris, outside deny"
		for _, err := range []error{h.CheckBinding(t.Context(), b), checkModuleBinding(BuiltinModule(b.Name), b)} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		}
	}
}

// The module returns the nanoseconds of WASI's wall clock as its weight.
func TestWASIsClockShowsTheTimeOfTheRequestAlsoInAReplay(t *testing.T) {
	t.Parallel()
	h := newFollowerHost(t, Config{Engine: Interpreter})
	module := policyOf(func(m *Builder) [][]byte {
		const realtime, address = 0, 64
		load64 := []byte{0x29, 3, 0}
		clock := Call(addImport(m, wasiModule, "clock_time_get"))
		return [][]byte{Const32(realtime), Const64(0), Const32(address), clock, Drop, Const32(address), load64}
	})
	first := time.Date(2026, 7, 6, 9, 30, 0, 250e6, time.UTC)
	second := first.Add(-time.Hour)

	answers, err := h.Replay(t.Context(), module, []Decision{
		{Request: Question{Time: first}}, {Request: Question{Time: second}},
	})

	testenv.NoError(t, err)
	for i, want := range []time.Time{first, second} {
		if got := time.Unix(0, answers[i].Weight); !got.Equal(want) {
			t.Errorf("request %d: got %v, want %v", i+1, got.UTC(), want)
		}
	}
}

func TestOnlyAModuleThatCallsUTCOffsetImportsIt(t *testing.T) {
	t.Parallel()
	for _, language := range languages {
		t.Run(language, func(t *testing.T) {
			for name, want := range map[string]bool{"daytime": true, "gold": false, "hours": false} {
				m, err := wasm.Parse(guest(t, language, name))
				testenv.NoError(t, err)
				if got := strings.Contains(fmt.Sprint(m.Imports), "utc_offset"); got != want {
					t.Errorf("%s imports utc_offset: got %t, want %t", name, got, want)
				}
			}
		})
	}
}
