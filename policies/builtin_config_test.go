package policies

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
)

// isTokens stands for a semaphore whose only budget is called tokens.
func isTokens(name string) bool { return name == "tokens" }

// Each case requests 6 of 100 permits with the attribute a=9. The answer "none 6" means that the policy has no opinion,
// so the request keeps its 6 permits. 5 January 2026 is a Monday.
func TestBuiltinPoliciesReadWhatPeopleWrite(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	const nights = "utc +02:00 # summer\r\nopen Mon-Fri 22:00-06:00"
	const closed = "deny 0: outside office hours"
	for _, c := range []struct{ policy, config, now, want string }{
		{"hours", nights, "2026-01-05T03:00:00Z", closed}, // Monday morning belongs to Sunday's night
		{"hours", nights, "2026-01-05T19:59:00Z", closed},
		{"hours", nights, "2026-01-05T20:00:00Z", "none 6"},
		{"hours", nights, "2026-01-10T03:59:00Z", "none 6"},
		{"hours", nights, "2026-01-10T04:00:00Z", closed},
		{"hours", "open sat-SUNDAY 23:00-1:00\nutc -03:30", "2026-01-12T04:29:00Z", "none 6"},
		{"hours", "open Fri-Mon 18:00-00:00", "2026-01-05T23:59:00Z", "none 6"},
		{"hours", "open Fri-Mon 18:00-00:00", "2026-01-06T19:00:00Z", closed},
		{"hours", "open Mon 00:00-24:00", "2026-01-05T00:00:00Z", "none 6"},
		{"hours", "open Mon 00:00-24:00", "2026-01-05T23:59:59Z", "none 6"},
		{"hours", "open Mon 00:00-24:00", "2026-01-06T00:00:00Z", closed},
		{"shares", "attribute a\n* 6%", "", "none 6"},
		{"shares", "attribute a\n* 5 % # small\nover priority -2 #later", "", "none 6 priority -2"},
		{"weights", "attribute a # why\n9 2 # double", "", "allow 12"},
		{"size", "a 3 # each", "", "allow 3"},
	} {
		b := engine.Binding{Name: "builtin:" + c.policy, Config: c.config, Timeout: generousTimeout}
		err := h.CheckBinding(t.Context(), engine.Binding{Name: b.Name, Config: b.Config})
		q := question{requested: 6, limit: 100, available: 100, attribute: "a=9", now: c.now}
		a, _ := h.askPolicy(&b, q.request(t), false)
		if err != nil || a.String() != c.want {
			t.Errorf("%s with %q at %q: got %q, %v; want %q", c.policy, c.config, c.now, a, err, c.want)
		}
		if warnings := ReadBuiltinConfig(b.Name, b.Config, isTokens).Warnings; warnings != nil {
			t.Errorf("%s with %q: got the warnings %q, want none", c.policy, c.config, warnings)
		}
	}

	invalidLines := []string{
		"open Mon-Fry 8:00-9:00", "open T 8:00-9:00", "open Mon 8:00-8:00", "open Mon 25:00-8:00", "utc +02:60",
	}
	for _, line := range invalidLines {
		err := h.CheckBinding(t.Context(), engine.Binding{Name: "builtin:hours", Config: nights + "\n" + line})
		if err == nil || !strings.Contains(err.Error(), "line 3: "+line) {
			t.Errorf("%q: got %v, want an error that quotes it as line 3", line, err)
		}
	}
}

// A line that passes midnight counts as two. If its days also pass the end of the week, it counts as up to four.
func TestTooManyOpenLinesAreRefusedAtTheFirstThatDoesNotFit(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	const day, night, weekend = "open 1 08:00-09:00\n", "open Mon 22:00-06:00\n", "open Sat-Mon 22:00-06:00\n"
	for config, want := range map[string]string{
		strings.Repeat(day, 32):                    "<nil>",
		strings.Repeat(weekend, 8) + "utc +01:00":  "<nil>",
		strings.Repeat(day, 33):                    "line 33: more than 32 open lines",
		strings.Repeat(night, 17):                  "line 17: more than 32 open lines",
		strings.Repeat(night, 16) + day + day:      "line 17: more than 32 open lines",
		"# nights\n" + strings.Repeat(weekend, 40): "line 10: more than 32 open lines",
	} {
		err := h.CheckBinding(t.Context(), engine.Binding{Name: "builtin:hours", Config: config})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestADoubtfulLineKeepsItsMeaningAndGetsAWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		policy, firstLine string
		doubtful          []string
	}{
		{"weights", "attribute tier", []string{"gold: 2", `"gold" 2`, "gold,silver 2", "release/* 1"}},
		{"shares", "# quoted", []string{`attribute "tenant"`}},
		{"size", "", []string{"bytes: 1000", "bytes 1 KB"}},
		{"hours", "open 1 8:00-9:00", []string{"utc +2", "utc -0300", "zone EST", "zone Etc/GMT+2"}},
		{"hours", "utc +60", []string{"utc +120"}},
	} {
		for _, line := range c.doubtful {
			config := c.firstLine + "\n" + line
			got := ReadBuiltinConfig("builtin:"+c.policy, config, nil)
			warnsOfLine := len(got.Warnings) == 1 && strings.HasPrefix(got.Warnings[0], "line 2 ("+line+"): ")
			if got.Plain != config || !warnsOfLine {
				t.Errorf("%q: got %q, want the configuration unchanged, and one warning that quotes line 2", line, got)
			}
		}
	}

	// The valid configurations of guests_test.go are not rewritten either.
	for _, example := range examples {
		for config := range example.questions {
			if got := ReadBuiltinConfig("builtin:"+example.name, config, isTokens).Plain; got != config {
				t.Errorf("%q became %q, want it unchanged", config, got)
			}
		}
	}
}
