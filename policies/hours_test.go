package policies

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
)

// The two weeks include a change of the clocks in Paris. Each quarter of an hour is asked, and the second before it.
func TestHoursAgreeWithTheModule(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for _, config := range []string{
		"open Mon-Fri 08:00-18:00",
		"open 1-5 08:00-12:00\nopen 1-5 12:00-18:00\nopen 6 9:00-12:00 # Saturday\r\noutside deny",
		"zone Europe/Paris\nopen Sun 01:30-03:00\nopen Fri-Mon 22:00-06:00",
		"utc -05:30\n# open 1-7 00:00-24:00\nopen Sunday 00:00-24:00",
		"utc +60\nutc 1440\nopen 02-003 008:00-018:00\nopen 7- 10:00-11:00",
		"open Mon 08:00-18:00\noutside times 3",
		"open Mon 08:00-18:00\noutside times 3\noutside deny",
	} {
		b := engine.Binding{Name: hoursName, Config: config, Timeout: generousTimeout}
		timetable, denies := readTimetable(config)
		start := time.Date(2026, 3, 23, 0, 0, 0, 0, time.UTC)
		for quarter := start; quarter.Before(start.AddDate(0, 0, 14)); quarter = quarter.Add(15 * time.Minute) {
			for _, now := range []time.Time{quarter.Add(-time.Second), quarter} {
				a, _ := h.askPolicy(&b, &request{requested: 1, now: now}, false)

				closed := denies && !timetable.isOpen(now)
				if a.Fault != nil || closed != (a.Decision == Denied && a.Reason == outsideHours) {
					t.Fatalf("%q at %v: got closed: %t, but the module answers %v", config, now, closed, a)
				}
			}
		}
	}
}

func TestHoursOfABinding(t *testing.T) {
	t.Parallel()
	hours := func(config string) engine.Binding { return engine.Binding{Name: hoursName, Config: config} }
	open, closed := hours("open Sat 00:00-01:00"), hours("open Mon 08:00-18:00")
	other := engine.Binding{Name: "p", Config: closed.Config}
	list := func(steps ...engine.Binding) engine.Binding {
		b, err := Chain(steps...)
		testenv.NoError(t, err)
		return b
	}
	for name, test := range map[string]struct {
		binding  engine.Binding
		denied   bool
		validFor time.Duration
	}{
		"open":                   {open, false, 45 * time.Second},
		"closed":                 {closed, true, 45 * time.Second},
		"heavier outside":        {hours(closed.Config + "\noutside times 2"), false, engine.Never},
		"an unknown zone":        {hours(closed.Config + "\nzone Mars/Olympus"), false, engine.Never},
		"another policy":         {other, false, engine.Never},
		"a list without hours":   {list(other, other), false, engine.Never},
		"a list that is open":    {list(other, open), false, 45 * time.Second},
		"a list with one closed": {list(open, other, closed), true, 45 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // Virtual time begins on a Saturday at midnight.
				time.Sleep(15 * time.Second)

				denial, validFor := new(Host).Hours(test.binding)

				if (denial != nil) != test.denied || validFor != test.validFor {
					t.Errorf("got %v for %v, want denied: %t for %v", denial, validFor, test.denied, test.validFor)
				}
			})
		})
	}
}
