package policies

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
)

// The modules of the built-in policies are small C programs, which read only a strict syntax: the plain form. This file
// translates a friendlier syntax into that form, and warns of likely mistakes. For builtin:hours, for example:
//
//	as written                     plain form
//	utc +02:00                     utc +120
//	open Fri 22:00-06:00 # night   open 5-5 22:00-24:00
//	                               open 6-6 00:00-06:00

// BuiltinConfig is the configuration of a built-in policy, as ReadBuiltinConfig understands it.
type BuiltinConfig struct {
	// Plain is the text that the module reads. It has numbers for days and UTC offsets, no range past midnight, no
	// percent sign and no comment at the end of a line. A configuration that is plain already stays as it is.
	Plain string
	// Warnings name up to 20 lines that probably do not mean what their author wanted.
	Warnings []string
}

const (
	configWarningsMax = 20
	// openLinesMax limits the lines of the plain form that begin with "open". It equals OPEN_MAX in guests/c/hours.c. A
	// written line that crosses midnight or the end of the week becomes up to four.
	openLinesMax = 32
)

var sizeUnit = regexp.MustCompile(`(?i)^([kmgt]i?b?|b)$`)

// ReadBuiltinConfig reads the configuration of a policy such as builtin:hours. Invalid lines are left for the module to
// refuse, and the configuration of a policy that is not built in stays as it is.
//
// isBudget reports whether the semaphore charges a budget of the given name, which only matters for a warning. If
// isBudget is nil, every name counts as a budget, except for units such as KB.
func ReadBuiltinConfig(policy, config string, isBudget func(name string) bool) BuiltinConfig {
	if builtins[policy] == nil {
		return BuiltinConfig{Plain: config}
	}
	if isBudget == nil {
		isBudget = func(name string) bool { return !sizeUnit.MatchString(name) }
	}
	r := configReader{lines: strings.Split(config, "\n"), seen: map[string]int{}}
	for r.current = range r.lines {
		written := strings.FieldsFunc(r.lines[r.current], isSpace)
		if len(written) < 2 || isComment(written[0]) {
			continue
		}
		words := slices.Clone(written)
		// A trailing comment begins at the third word or later, because the second may be an attribute such as #1.
		if i := slices.IndexFunc(words[2:], isComment); i >= 0 {
			words = words[:2+i]
		}
		switch policy {
		case "builtin:hours":
			r.readHours(words)
		case "builtin:size": // The line is ATTRIBUTE DIVISOR [BUDGET].
			r.checkName(words[0])
			if len(words) > 2 && !isBudget(words[2]) {
				r.warn("there is no budget %q, so the policy has no effect; the divisor takes no unit", words[2])
			}
		default: // The policy is builtin:weights or builtin:shares.
			r.readRow(words, policy == "builtin:shares")
		}
		if r.openLines > openLinesMax {
			// Replace the line with an explanation. The module will refuse that text and quote it to the user, before
			// it reaches the appended lines, which the user never wrote.
			r.lines[r.current] = fmt.Sprintf(
				"more than %d open lines (one that crosses midnight or the end of the week counts as up to four)",
				openLinesMax)
			break
		}
		if !slices.Equal(words, written) {
			r.lines[r.current] = strings.Join(words, " ")
		}
	}
	// A plain form that has grown too long is not used, so the module gets the text as it was written.
	if plain := strings.Join(r.lines, "\n"); len(plain) <= semaphore.ConfigMax {
		config = plain
	}
	return BuiltinConfig{Plain: config, Warnings: r.warnings}
}

func isSpace(c rune) bool        { return c == ' ' || c == '\t' || c == '\r' }
func isComment(word string) bool { return word[0] == '#' }

// configReader translates a configuration line by line. Its methods get the words of a line, and rewrite them in place.
// If a line becomes several, the extra lines are appended at the end, so that the module's errors have the user's line
// numbers.
type configReader struct {
	lines []string
	// current is the index of the line that is being translated.
	current int
	// openLines counts the "open" lines of the plain form so far.
	openLines int
	// seen maps the first word of a line to the number of the last line that began with it.
	seen     map[string]int
	warnings []string
}

func (r *configReader) warn(format string, args ...any) {
	if len(r.warnings) < configWarningsMax {
		where := fmt.Sprintf("line %d (%.80s): ", r.current+1, strings.TrimSpace(r.lines[r.current]))
		r.warnings = append(r.warnings, where+fmt.Sprintf(format, args...))
	}
}

func (r *configReader) warnIfRepeated(word string) {
	if line := r.seen[word]; line > 0 {
		r.warn("line %d also sets %q, and only one of them counts", line, word)
	}
	r.seen[word] = r.current + 1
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

// readRow translates a line such as "attribute tier" or "gold 2". percent is set for builtin:shares, whose numbers may
// have a percent sign, and not for builtin:weights.
func (r *configReader) readRow(words []string, percent bool) {
	r.warnIfRepeated(words[0])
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

// readHours translates a line of builtin:hours. It splits an "open" line at midnight and at the end of Sunday, and each
// part counts towards openLinesMax.
func (r *configReader) readHours(words []string) {
	if words[0] == "open" && len(words) == 3 {
		spans := openSpans(words[1], words[2])
		r.openLines += max(1, len(spans))
		for i, span := range spans {
			if i == 0 {
				words[1], words[2] = span.days, span.hours
			} else {
				r.lines = append(r.lines, "open "+span.days+" "+span.hours)
			}
		}
		return
	}
	r.warnIfRepeated(words[0])
	if text := ZoneWarning(words[1]); words[0] == "zone" && text != "" {
		r.warn("%s", text)
	}
	if words[0] != "utc" {
		return
	}
	digits := strings.TrimLeft(words[1], "+-")
	sign := strings.TrimSuffix(words[1], digits)
	if minutes, ok := minuteOf(digits); ok {
		words[1] = sign + strconv.Itoa(minutes)
	} else if n, _ := strconv.Atoi(digits); n > 0 && (n%15 != 0 || len(digits) == 4) {
		// A bare number means minutes. But time zones are multiples of 15 minutes, and +0300 probably means 3 hours.
		r.warn("that is %d minutes; write hours as in: utc +02:00", n)
	}
}

// openSpan has the two arguments of an "open" line in the plain form.
type openSpan struct{ days, hours string }

// openSpans translates the arguments of an "open" line. It returns nil if they are plain already, or invalid.
// For example, "Fri-Sun" and "22:00-06:00" become 5-7 22:00-24:00, 6-7 00:00-06:00 and 1-1 00:00-06:00.
func openSpans(days, hours string) (spans []openSpan) {
	firstName, lastName, isRange := strings.Cut(days, "-")
	if !isRange {
		lastName = firstName
	}
	opens, closes, _ := strings.Cut(hours, "-")
	first, last := dayOf(firstName), dayOf(lastName)
	from, fromOK := minuteOf(opens)
	to, toOK := minuteOf(closes)
	plain := first <= last && from < to && strings.Trim(days, "1234567-") == ""
	malformed := first == 0 || last == 0 || !fromOK || !toOK || from == to
	if plain || malformed {
		return nil
	}
	add := func(first, last int, hours string) {
		if first > last { // The days wrap around the end of the week.
			spans = append(spans, openSpan{fmt.Sprint(first, "-7"), hours})
			first = 1
		}
		spans = append(spans, openSpan{fmt.Sprint(first, "-", last), hours})
	}
	if from < to {
		add(first, last, hours)
		return spans
	}
	add(first, last, opens+"-24:00")
	if to > 0 { // The hours after midnight fall on the following days.
		add(first%7+1, last%7+1, "00:00-"+closes)
	}
	return spans
}

// dayOf parses a day such as 1, Mon or Monday. It returns 1 for Monday to 7 for Sunday, and 0 if word is not a day.
func dayOf(word string) int {
	for i, day := range []string{"monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"} {
		if word == strconv.Itoa(i+1) || (len(word) >= 2 && strings.HasPrefix(day, strings.ToLower(word))) {
			return i + 1
		}
	}
	return 0
}

var timeOfDay = regexp.MustCompile(`^(([01]?\d|2[0-3]):[0-5]\d|24:00)$`)

// minuteOf parses a time from 0:00 to 24:00 into minutes since midnight, and reports whether it is valid.
func minuteOf(word string) (int, bool) {
	var hours, minutes int
	_, err := fmt.Sscanf(word, "%d:%d", &hours, &minutes)
	return 60*hours + minutes, err == nil && timeOfDay.MatchString(word)
}
