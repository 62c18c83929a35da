package policies

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
)

// BuiltinConfig is the configuration of a built-in policy, as ReadBuiltinConfig understands it.
type BuiltinConfig struct {
	// Plain is what the module reads: numbers for days and offsets, no range past midnight, no % and no comment after a
	// line. A configuration that the module accepts is its own plain form.
	Plain string
	// Warnings name up to 20 lines that probably do not mean what their author wanted.
	Warnings []string
}

const (
	configWarningsMax = 20
	// opensMax limits the plain open lines. It equals OPEN_MAX in guests/c/hours.c.
	opensMax = 32
)

var sizeUnit = regexp.MustCompile(`(?i)^([kmgt]i?b?|b)$`)

// ReadBuiltinConfig reads the configuration of a policy such as builtin:hours. isBudget says which costs the semaphore
// charges; nil: all but units such as KB. Invalid lines are left for the module to refuse, and the configuration of any
// other policy stays as it is.
func ReadBuiltinConfig(policy, config string, isBudget func(name string) bool) BuiltinConfig {
	if builtins[policy] == nil {
		return BuiltinConfig{Plain: config}
	}
	if isBudget == nil {
		isBudget = func(name string) bool { return !sizeUnit.MatchString(name) }
	}
	r := configReader{lines: strings.Split(config, "\n"), seen: map[string]int{}}
	for r.at = range r.lines {
		written := strings.FieldsFunc(r.lines[r.at], func(c rune) bool { return c == ' ' || c == '\t' || c == '\r' })
		if len(written) < 2 || isComment(written[0]) {
			continue
		}
		words := slices.Clone(written)
		if i := slices.IndexFunc(words[2:], isComment); i >= 0 { // the second word may be an attribute such as #1
			words = words[:2+i]
		}
		switch policy {
		case "builtin:hours":
			r.readHours(words)
		case "builtin:size":
			r.checkName(words[0])
			if len(words) > 2 && !isBudget(words[2]) {
				r.warn("there is no budget %q, so the policy has no effect; the divisor takes no unit", words[2])
			}
		default:
			r.readRow(words, policy == "builtin:shares")
		}
		if r.opens > opensMax { // the module refuses this line and quotes it, before it gets to those added at the end
			r.lines[r.at] = fmt.Sprintf(
				"more than %d open lines (one that crosses midnight or the end of the week counts as up to four)", opensMax)
			break
		}
		if !slices.Equal(words, written) {
			r.lines[r.at] = strings.Join(words, " ")
		}
	}
	if plain := strings.Join(r.lines, "\n"); len(plain) <= semaphore.ConfigMax {
		config = plain
	}
	return BuiltinConfig{config, r.warnings}
}

func isComment(word string) bool { return word[0] == '#' }

// configReader rewrites the words of a line in place. Further lines go to the end, so that errors keep their line
// numbers.
type configReader struct {
	lines []string
	// at is the index of the current line.
	at int
	// opens counts the plain open lines so far.
	opens int
	// seen has the line number for each first word.
	seen     map[string]int
	warnings []string
}

func (r *configReader) warn(format string, args ...any) {
	if len(r.warnings) < configWarningsMax {
		where := fmt.Sprintf("line %d (%.80s): ", r.at+1, strings.TrimSpace(r.lines[r.at]))
		r.warnings = append(r.warnings, where+fmt.Sprintf(format, args...))
	}
}

func (r *configReader) checkOnce(word string) {
	if line := r.seen[word]; line > 0 {
		r.warn("line %d also sets %q, and only one of them counts", line, word)
	}
	r.seen[word] = r.at + 1
}

// checkName warns of punctuation in the name or value of an attribute.
func (r *configReader) checkName(name string) {
	switch {
	case strings.ContainsAny(name, `"'“”‘’`):
		r.warn("the quotes are part of the name; leave them out")
	case strings.TrimRight(name, ":=,;") != name:
		r.warn("the %q is part of the name; leave it out", name[len(name)-1:])
	case strings.ContainsAny(name, ",|"):
		r.warn("this is one name, not a list; give each its own line")
	case name != "*" && strings.ContainsAny(name, "*?"):
		r.warn("this is a literal name, not a pattern; only * alone matches other values")
	}
}

// readRow reads a line of builtin:weights or, with percent, of builtin:shares.
func (r *configReader) readRow(words []string, percent bool) {
	r.checkOnce(words[0])
	if words[0] == "attribute" {
		r.checkName(words[1])
		return
	}
	r.checkName(words[0])
	if percent && len(words) == 3 && words[2] == "%" {
		words[2] = ""
	} else if percent {
		words[1] = strings.TrimSuffix(words[1], "%")
	}
}

// readHours reads a line of builtin:hours. It splits an open line at midnight and at the end of Sunday, and each part
// takes one of the module's 32 plain lines. So "open Fri-Sun 22:00-06:00" takes three.
func (r *configReader) readHours(words []string) {
	if words[0] == "open" && len(words) == 3 {
		spans := openSpans(words[1], words[2])
		r.opens += max(1, len(spans))
		for i, span := range spans {
			if i == 0 {
				copy(words[1:], span[:])
			} else {
				r.lines = append(r.lines, "open "+span[0]+" "+span[1])
			}
		}
		return
	}
	r.checkOnce(words[0])
	if words[0] != "utc" {
		return
	}
	digits := strings.TrimLeft(words[1], "+-")
	sign := strings.TrimSuffix(words[1], digits)
	if minutes, ok := minuteOf(digits); ok {
		words[1] = sign + strconv.Itoa(minutes)
	} else if n, _ := strconv.Atoi(digits); n > 0 && (n%15 != 0 || len(digits) == 4) {
		// No time zone has that offset, or it is written like +0300.
		r.warn("that is %d minutes; write hours as in: utc +02:00", n)
	}
}

// openSpans returns the days and hours of the plain lines for "open Fri-Mon 22:00-06:00"; nil for a plain or an invalid
// line.
func openSpans(days, hours string) (spans [][2]string) {
	firstName, lastName, isRange := strings.Cut(days, "-")
	if !isRange {
		lastName = firstName
	}
	opens, closes, _ := strings.Cut(hours, "-")
	first, last := dayOf(firstName), dayOf(lastName)
	from, fromOK := minuteOf(opens)
	to, toOK := minuteOf(closes)
	plain := first <= last && from < to && strings.Trim(days, "1234567-") == ""
	if plain || first == 0 || last == 0 || !fromOK || !toOK || from == to {
		return nil
	}
	add := func(first, last int, hours string) {
		if first > last {
			spans = append(spans, [2]string{fmt.Sprint(first, "-7"), hours})
			first = 1
		}
		spans = append(spans, [2]string{fmt.Sprint(first, "-", last), hours})
	}
	if from < to {
		add(first, last, hours)
		return spans
	}
	add(first, last, opens+"-24:00")
	if to > 0 { // The rest falls on the following days.
		add(first%7+1, last%7+1, "00:00-"+closes)
	}
	return spans
}

// dayOf reads 1, Mon or Monday; 0 if the word is no day.
func dayOf(word string) int {
	for i, day := range []string{"monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"} {
		if word == strconv.Itoa(i+1) || (len(word) >= 2 && strings.HasPrefix(day, strings.ToLower(word))) {
			return i + 1
		}
	}
	return 0
}

var timeOfDay = regexp.MustCompile(`^(([01]?\d|2[0-3]):[0-5]\d|24:00)$`)

// minuteOf reads a time from 0:00 to 24:00.
func minuteOf(word string) (int, bool) {
	var hours, minutes int
	_, err := fmt.Sscanf(word, "%d:%d", &hours, &minutes)
	return 60*hours + minutes, err == nil && timeOfDay.MatchString(word)
}
