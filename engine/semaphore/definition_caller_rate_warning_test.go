package semaphore

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// rateCaller consumes with a rate in each request. Its rates are so slow that no name refills and is forgotten.
type rateCaller struct {
	*scriptRunner
	calls int
}

// isWarned consumes from a name, and reports whether the answer warns of alternating rates. rate is per 300 days.
func (c *rateCaller) isWarned(t *testing.T, name string, rate Budget) bool {
	t.Helper()
	c.calls++
	rate.Per = 300 * 24 * time.Hour
	c.Expire(c.now)
	c.Acquire(c.now, Acquire{
		ID: fmt.Sprint("id ", c.calls), Wants: []Want{{Semaphore: name, Permits: 1}}, Consume: true, Rate: &rate,
	})
	e := c.TakeEvents()[0]
	if e.Granted == nil {
		t.Fatalf("call %d got %+v, want a grant", c.calls, e)
	}
	return slices.Contains(e.Granted.Report.Warnings, alternatingRatesWarning)
}

func TestARateThatComesBackGetsAWarning(t *testing.T) {
	t.Parallel()
	rates := map[byte]Budget{
		'A': {Amount: 10}, 'B': {Amount: 20}, 'C': {Amount: 30},
		'D': {Amount: 10, Burst: 9}, 'E': {Amount: 10, Burst: 10},
	}
	for _, c := range []struct {
		name string
		// calls has a semaphore and a rate for each call. A call that must get the warning ends in "!".
		calls string
		// pause is the time between two calls.
		pause time.Duration
	}{
		{"one rate", "xA xA xA", time.Second},
		{"deployments", "xA xB xB xC xC", time.Second},
		{"two rates in turn", "xA xB xA! xB! xB", time.Second},
		{"three rates in turn", "xA xB xC xA! xB!", time.Second},
		{"a new rate replaces one that came back", "xA xB xA! xC!", time.Second},
		{"two bursts in turn", "xA xD xA!", time.Second},
		{"the default burst is spelled out", "xA xE xA xE", time.Second},
		{"two names with opposite changes", "xA yB xB yA", time.Second},
		{"a rate is back within two hours", "xA xB xA!", 119 * time.Minute},
		{"a rate is back after two hours", "xA xB xA", 121 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			caller := rateCaller{scriptRunner: newScriptRunner()}
			var got []string
			for call := range strings.FieldsSeq(strings.ReplaceAll(c.calls, "!", "")) {
				caller.now += c.pause
				if caller.isWarned(t, call[:1], rates[call[1]]) {
					call += "!"
				}
				got = append(got, call)
			}
			if got := strings.Join(got, " "); got != c.calls {
				t.Errorf("got the warnings %q, want %q", got, c.calls)
			}
		})
	}
}

func TestTheReplacedRatesAreBounded(t *testing.T) {
	t.Parallel()
	caller := rateCaller{scriptRunner: newScriptRunner()}
	for i := range int64(2 * replacedRatesMax) {
		caller.isWarned(t, "x", Budget{Amount: 1_000_000 + i})
	}
	if got := len(caller.replacedRates); got > replacedRatesMax {
		t.Errorf("got %d replaced rates, want at most %d", got, replacedRatesMax)
	}
}
