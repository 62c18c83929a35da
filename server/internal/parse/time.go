package parse

import (
	"cmp"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// The forms of a time are all combinations of a date, a clock and a zone. In a date, CLOCK stands for the other two.
// A date such as 1/5/2026 is missing, because it is in January or in May depending on the country.
var (
	dateLayouts = []string{
		"2006-01-02 CLOCK", "2006/01/02 CLOCK", "20060102 CLOCK",
		"Jan 2 CLOCK 2006", "2 Jan CLOCK 2006", "Jan 2 2006 CLOCK", "2 Jan 2006 CLOCK",
		"Jan 2 15:04:05 2006 Z0700", "Jan 2 15:04:05 2006", "2006-01-02",
	}
	clockLayouts = []string{"15:04:05", "15:04", "150405", "3:04:05 PM", "3:04 PM"}
	zoneLayouts  = []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " MST", ""}
)

var (
	// unixTime matches seconds or milliseconds since 1970, for the years 2001 to 2286.
	unixTime = regexp.MustCompile(`^@?(\d{10})(?:\.(\d{1,9})|(\d{3}))?$`)
	weekday  = regexp.MustCompile(`^(?:MON|TUE|WED|THU|FRI|SAT|SUN) `)
	// afterOffset captures an offset, and also matches what Go, JavaScript and Java print after it: the name of the
	// zone, and Go's monotonic clock reading (m=+0.1).
	afterOffset = regexp.MustCompile(`([+-]\d\d:?\d\d|\dZ)(?: [A-Z]{3,5}| [+-]\d+| \(.*\)|\[.*\])?(?: M=\S+)?$`)
	isoT        = regexp.MustCompile(`(\d)T(\d)`)
	utcNames    = strings.NewReplacer("GMT+", "+", "GMT-", "-", "UTC+", "+", "UTC-", "-", "GMT", "Z", "UTC", "Z")
)

// WantTime is Error.Want for a text that has none of the forms of a time.
const WantTime = "a date and time with its zone, such as 2026-01-05T09:30:00Z or 2026-01-05T09:30+01:00"

// Time reads a date and time as ISO 8601, date(1) and common languages print them, or as a Unix time.
//
// local is the zone of a time that names none, and the only zone whose abbreviations, such as CST, are known. If local
// is nil, the time needs an offset, UTC or GMT. The error is an *Error.
func Time(text string, local *time.Location) (time.Time, error) {
	if match := unixTime.FindStringSubmatch(strings.TrimSpace(text)); match != nil {
		// The pattern has checked both numbers.
		seconds, _ := strconv.ParseInt(match[1], 10, 64)
		fraction := match[2] + match[3] // These are the decimals or the milliseconds, never both.
		nanoseconds, _ := strconv.ParseInt((fraction + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanoseconds).In(cmp.Or(local, time.UTC)), nil
	}
	// Normalize the text for the layouts: "Mon, 5 Jan 2026 09:30 GMT+0100 (CET)" becomes "5 JAN 2026 09:30 +0100".
	plain := strings.Join(strings.Fields(strings.ReplaceAll(strings.ToUpper(text), ", ", " ")), " ")
	day := weekday.FindString(plain)
	plain = afterOffset.ReplaceAllString(plain[len(day):], "$1")
	plain = utcNames.Replace(isoT.ReplaceAllString(plain, "$1 $2"))

	t, layout := parseAnyLayout(plain, cmp.Or(local, time.UTC))
	want := ""
	switch {
	case layout == "":
		want = WantTime
	case strings.Contains(layout, "MST") && t.Location() != local:
		want = "a date and time with an offset such as -06:00, because the abbreviation of a zone is ambiguous"
	case local == nil && !strings.Contains(layout, "Z07"):
		want = "a date and time with its zone: add Z for UTC, or an offset such as +01:00 after the time"
	case day != "" && day != strings.ToUpper(t.Format("Mon ")):
		want = "a date with the right weekday, which is " + t.Weekday().String()
	default:
		return t, nil
	}
	return time.Time{}, &Error{Value: text, Want: want}
}

// parseAnyLayout returns a time and the first layout that fits it. The layout is "" if none fits.
func parseAnyLayout(text string, local *time.Location) (time.Time, string) {
	for _, date := range dateLayouts {
		for _, clock := range clockLayouts {
			for _, zone := range zoneLayouts {
				layout := strings.Replace(date, "CLOCK", clock+zone, 1)
				if t, err := time.ParseInLocation(layout, text, local); err == nil {
					return t, layout
				}
			}
		}
	}
	return time.Time{}, ""
}
