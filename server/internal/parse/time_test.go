package parse

import (
	"strings"
	"testing"
	"time"
)

func TestATimeIsReadAsProgramsPrintIt(t *testing.T) {
	want := time.Date(2026, 1, 5, 14, 30, 0, 0, time.UTC)
	for name, text := range map[string]string{
		"RFC 3339":               "2026-01-05T14:30:00Z",
		"lower case":             "2026-01-05t14:30z",
		"ISO 8601 without marks": "20260105T143000Z",
		"date -u":                "Mon Jan  5 14:30:00 UTC 2026",
		"date in the USA":        "Mon Jan  5 02:30:00 PM UTC 2026",
		"date on Ubuntu":         "Mon 05 Jan 2026 02:30:00 PM UTC",
		"date in Britain":        "Mon  5 Jan 14:30:00 GMT 2026",
		"date in Turkey":         "Mon Jan  5 17:30:00 +03 2026",
		"date -R":                "Mon, 05 Jan 2026 08:30:00 -0600",
		"date -Ins":              "2026-01-05T15:30:00,000000000+01:00",
		"date +%FT%T%z":          "2026-01-05T20:00:00+0530",
		"date +%s":               "1767623400",
		"git":                    "Mon Jan 5 15:30:00 2026 +0100",
		"Go":                     "2026-01-05 08:30:00 -0600 CST m=+0.000012",
		"Go in UTC":              "2026-01-05 14:30:00 +0000 UTC",
		"Go in Nepal":            "2026-01-05 20:15:00 +0545 +0545",
		"Python":                 "2026-01-05 15:30:00.000000+01:00",
		"Python's time.time":     "1767623400.0",
		"Java":                   "2026-01-05T15:30+01:00[Europe/Berlin]",
		"Java in UTC":            "2026-01-05T14:30Z[UTC]",
		"JavaScript":             "Mon Jan 05 2026 15:30:00 GMT+0100 (Central European Standard Time)",
		"JavaScript's Date.now":  "1767623400000",
		"HTTP":                   "Mon, 05 Jan 2026 14:30:00 GMT",
		"Ruby":                   "2026-01-05 14:30:00 UTC",
		"Rust":                   "2026-01-05 15:30:00 +01:00",
		"PostgreSQL":             "2026-01-05 15:30:00+01",
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Time(text, nil)

			if err != nil || !got.Equal(want) {
				t.Errorf("%q: got %v and the error %v, want %v", text, got, err, want)
			}
		})
	}
}

func TestAnAmbiguousTimeIsRefusedWithTheCause(t *testing.T) {
	for name, c := range map[string]struct{ text, want string }{
		"no zone":           {"2026-01-05 14:30:00", "add Z for UTC"},
		"only a date":       {"2026-01-05", "add Z for UTC"},
		"Python's ctime":    {"Mon Jan  5 14:30:00 2026", "add Z for UTC"},
		"no zone after PM":  {"2026-01-05 2:30 PM", "add Z for UTC"},
		"an abbreviation":   {"Mon Jan  5 08:30:00 CST 2026", "abbreviation"},
		"another weekday":   {"Sun Jan  5 14:30:00 UTC 2026", "which is Monday"},
		"day or month":      {"1/5/2026 14:30:00 +01:00", "such as 2026-01-05T09:30:00Z"},
		"no such day":       {"2026-02-30T14:30:00Z", "such as 2026-01-05T09:30:00Z"},
		"a date as integer": {"20260105", "such as 2026-01-05T09:30:00Z"},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := Time(c.text, nil)

			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%q: got %v and the error %v, want an error with %q", c.text, got, err, c.want)
			}
		})
	}
}

func TestOnlyTheLocalZoneIsKnownByItsAbbreviation(t *testing.T) {
	local := time.FixedZone("CET", 3600)
	want := time.Date(2026, 1, 5, 14, 30, 0, 0, time.UTC)

	got, err := Time("Mon Jan  5 15:30:00 CET 2026", local)
	_, foreignErr := Time("Mon Jan  5 08:30:00 CST 2026", local)

	if err != nil || !got.Equal(want) {
		t.Errorf("CET: got %v and the error %v, want %v", got, err, want)
	}
	if foreignErr == nil {
		t.Error("CST: got no error, want one")
	}
}
