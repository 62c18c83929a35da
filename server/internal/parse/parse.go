// Package parse reads numbers, durations, YAML and JSON as people write them in flags, files and the API. So a value
// means the same everywhere. What is ambiguous is refused, and errors name the value, never a Go type.
package parse

import (
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// valueMax bounds the bytes of a number or a duration.
const valueMax = 64

// Error is a value that cannot be read. Its text follows the name of a field: `must be an integer, not "2.5"`.
type Error struct {
	// Value is the value as it was written.
	Value string
	// Want says what was expected, such as "an integer".
	Want string
}

func (e *Error) Error() string { return "must be " + e.Expected() }

// Expected is the text of the error without "must be".
func (e *Error) Expected() string { return fmt.Sprintf("%s, not %.*q", e.Want, valueMax, e.Value) }

// integer matches the forms that Int64 reads. It refuses 1.000 and 1,000, whose meaning depends on the country.
var integer = regexp.MustCompile(
	`^[+-]?(\d+(_\d+)*(\.00?)?|\d+(\.\d+)?[eE]\+?\d\d?|0[xX][[:xdigit:]]+|0o[0-7]+|0b[01]+)$`,
)

// Int64 reads an integer: 10, 010 (also ten), 2_000_000, 2e6, 5.0 or 0x10. The error is an *Error.
func Int64(text string) (int64, error) {
	digits := strings.TrimSpace(text)
	if n, err := strconv.ParseInt(digits, 10, 64); err == nil {
		return n, nil
	}
	if len(digits) <= valueMax && integer.MatchString(digits) {
		if n, ok := new(big.Rat).SetString(digits); ok && n.IsInt() {
			if !n.Num().IsInt64() {
				return 0, &Error{text, "a smaller integer"}
			}
			return n.Num().Int64(), nil
		}
	}
	if strings.ContainsAny(digits, ".,' ") {
		return 0, &Error{text, "an integer without a fraction or separators"}
	}
	return 0, &Error{text, "an integer"}
}

// Int is Int64 for an int.
func Int(text string) (int, error) {
	n, err := Int64(text)
	if int64(int(n)) != n {
		return 0, &Error{text, "a smaller integer"}
	}
	return int(n), err
}

// Bool reads true, yes, on, 1 and their opposites, in any case. The error is an *Error.
func Bool(text string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, &Error{text, "true or false"}
}

const decimal = `\d+(?:\.\d+)?`

var (
	// durationPart captures a number and its unit, as in "1.5 hours".
	durationPart = regexp.MustCompile(`^(` + decimal + `)\pZ*(\pL+)\pZ*`)
	// isoDuration captures the parts before and after the T of P1DT2H. In its pattern, # stands for a number.
	isoDuration = regexp.MustCompile(
		strings.ReplaceAll(`(?i)^P((?:#W)?(?:#D)?)(?:T((?:#H)?(?:#M)?(?:#S)?))?$`, "#", decimal),
	)
)

// Duration reads 90s, 1h30m, 1.5h, 1d, 2w, "5 min", "1 hour 30 minutes" or ISO 8601 such as PT2S. A day has 24 hours;
// there are no months or years. Only 0 needs no unit. The result may be negative. The error is an *Error.
func Duration(text string) (time.Duration, error) {
	rest := strings.TrimSpace(text)
	if d, err := time.ParseDuration(rest); err == nil {
		return d, nil
	}
	invalid := &Error{text, `a duration with its unit, such as "25s" or "1h"`}
	if len(rest) > valueMax {
		return 0, invalid
	}
	rest, negative := strings.CutPrefix(rest, "-")
	if iso := isoDuration.FindStringSubmatch(rest); iso != nil {
		rest = strings.ToLower(iso[1] + iso[2])
	}
	// A float64 has every nanosecond of durations up to 104 days.
	var sum float64
	for more := true; more; more = rest != "" {
		part := durationPart.FindStringSubmatch(rest)
		if part == nil || unit(part[2]) == 0 {
			return 0, invalid
		}
		// The pattern has checked the number.
		n, _ := strconv.ParseFloat(part[1], 64)
		sum += math.Round(n * float64(unit(part[2])))
		rest = rest[len(part[0]):]
	}
	if sum >= math.MaxInt64 {
		return 0, &Error{text, "a duration of less than 292 years"}
	}
	if negative {
		sum = -sum
	}
	return time.Duration(sum), nil
}

// PolicyTimeout is Duration for the timeout of a policy, for which the usual examples in an error are too long.
func PolicyTimeout(text string) (time.Duration, error) {
	d, err := Duration(text)
	if err != nil {
		return 0, &Error{text, `a duration with its unit, such as "100ms"`}
	}
	return d, nil
}

// unit returns the length of a unit of time, or 0.
func unit(name string) time.Duration {
	// M is refused, because it means a month to systemd and Grafana.
	if name == "M" {
		return 0
	}
	switch strings.ToLower(name) {
	case "ns":
		return time.Nanosecond
	case "us", "µs", "μs":
		return time.Microsecond
	case "ms", "msec", "millisecond", "milliseconds":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "day", "days":
		return 24 * time.Hour
	case "w", "week", "weeks":
		return 7 * 24 * time.Hour
	}
	return 0
}

// FormatDuration writes 1h where time.Duration writes 1h0m0s. time.ParseDuration can read the result, too.
func FormatDuration(d time.Duration) string {
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// FormatAge writes a rounded duration with two units at most: 3d4h, 1h0m, 2m5s, 1.2s. Scripts read it in the tables of
// the commands.
func FormatAge(d time.Duration) string {
	switch {
	case d >= 24*time.Hour:
		return fmt.Sprintf("%dd%dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
	case d >= time.Hour:
		return fmt.Sprintf("%dh%dm", d/time.Hour, d%time.Hour/time.Minute)
	case d >= 10*time.Second:
		return d.Round(time.Second).String()
	}
	return d.Round(100 * time.Millisecond).String()
}
