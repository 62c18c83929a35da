package policies

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/engine"
)

// A module sees a request only when it arrives, so it cannot stop one that still waits at closing time. The engine
// does that, and asks Host.Hours. The engine's loop must not wait for a module, so this file reads the configuration of
// builtin:hours itself. TestHoursAgreeWithTheModule keeps the two in step.

const (
	hoursName = "builtin:hours"
	// outsideHours is the reason that the module gives.
	outsideHours = "outside office hours"
	// hoursCachedMax is how many bindings a hoursCache keeps.
	hoursCachedMax = 1000
)

// Hours reports whether builtin:hours, alone or in a list, denies all requests for a binding now. The engine calls it
// as engine.Config.Hours. Opening hours are whole minutes, so the answer holds until the next minute begins.
func (h *Host) Hours(b engine.Binding) (denial *engine.Error, validFor time.Duration) {
	if b.Name != hoursName && !b.IsChain() {
		return nil, engine.Never
	}
	timetables := h.hours.timetablesOf(b)
	if len(timetables) == 0 {
		return nil, engine.Never
	}
	now := time.Now()
	if slices.ContainsFunc(timetables, func(t timetable) bool { return !t.isOpen(now) }) {
		denial = denialBy(hoursName, outsideHours)
	}
	return denial, now.Truncate(time.Minute).Add(time.Minute).Sub(now)
}

// hoursCache saves parsing a binding for each request. The zero value is ready, and safe for concurrent use.
type hoursCache struct {
	mu         sync.Mutex
	timetables map[engine.Binding][]timetable
}

// timetablesOf returns a timetable for each step of b that denies requests outside its hours.
func (c *hoursCache) timetablesOf(b engine.Binding) []timetable {
	c.mu.Lock()
	defer c.mu.Unlock()
	timetables, ok := c.timetables[b]
	if ok {
		return timetables
	}
	steps, _ := Steps(b) // Weigh refuses all requests for a list that cannot be read.
	for _, step := range steps {
		if step.Name != hoursName {
			continue
		}
		if t, denies := readTimetable(step.Config); denies {
			timetables = append(timetables, t)
		}
	}
	if c.timetables == nil || len(c.timetables) == hoursCachedMax {
		c.timetables = map[engine.Binding][]timetable{}
	}
	c.timetables[b] = timetables
	return timetables
}

// timetable is the opening hours of one configuration.
type timetable struct {
	zone *time.Location
	open []openTimes
}

// openTimes is an "open" line in the plain form. Days are from 1 for Monday to 7, and times are in minutes since
// midnight. The minute to is closed.
type openTimes struct{ firstDay, lastDay, from, to int }

// readTimetable reads a configuration that the module has accepted. denies is false if the configuration allows
// requests outside its hours, or names a zone that this server lacks.
func readTimetable(config string) (t timetable, denies bool) {
	plain, zone, err := cutZone(ReadBuiltinConfig(hoursName, config, nil).Plain)
	if err != nil {
		return t, false
	}
	utcMinutes := 0
	for line := range strings.SplitSeq(plain, "\n") {
		words := strings.FieldsFunc(line, isSpace)
		switch {
		case len(words) == 3 && words[0] == "open":
			t.open = append(t.open, readOpenTimes(words[1], words[2]))
		case len(words) == 2 && words[0] == "utc":
			utcMinutes = numberOf(words[1])
		case len(words) == 3 && words[0] == "outside": // The line is "outside times N", which wins over "outside deny".
			return t, false
		}
	}
	t.zone = zone
	if zone == nil {
		t.zone = time.FixedZone("", 60*utcMinutes)
	}
	return t, len(t.open) > 0
}

// readOpenTimes reads days such as 1-5 or 6, and hours such as 08:00-18:00.
func readOpenTimes(days, hours string) openTimes {
	minutes := func(word string) int {
		h, m, _ := strings.Cut(word, ":")
		return 60*numberOf(h) + numberOf(m)
	}
	first, last, _ := strings.Cut(days, "-")
	opens, closes, _ := strings.Cut(hours, "-")
	return openTimes{numberOf(first), max(numberOf(first), numberOf(last)), minutes(opens), minutes(closes)}
}

// numberOf returns the number in word, or 0.
func numberOf(word string) int {
	n, _ := strconv.Atoi(word)
	return n
}

func (t timetable) isOpen(now time.Time) bool {
	local := now.In(t.zone)
	day := (int(local.Weekday())+6)%7 + 1
	minute := 60*local.Hour() + local.Minute()
	return slices.ContainsFunc(t.open, func(o openTimes) bool {
		return o.firstDay <= day && day <= o.lastDay && o.from <= minute && minute < o.to
	})
}
