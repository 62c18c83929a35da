package admincmd

import (
	"testing"
	"time"
)

func TestATimeOfDayIsTheLastOneInTheLocalZone(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 9, 0, 0, 0, time.FixedZone("", 2*3600))
	for _, c := range []struct{ text, wantUTC string }{
		{"03:00", "03-01 01:00:00"},
		{"3:00", "03-01 01:00:00"},
		{"23:15:07", "02-28 21:15:07"},
		{"2h", "03-01 05:00:00"},
		{"2026-02-03", "02-02 22:00:00"},
		{"2026-02-03 03:00", "02-03 01:00:00"},
		{"2026-02-03T03:00:00-05:00", "02-03 08:00:00"},
		{"Tue Feb  3 03:00:00 UTC 2026", "02-03 03:00:00"},
		{"2026-02-03 03:00:00 -0500", "02-03 08:00:00"},
	} {
		got, err := parsePastTime(c.text, now)
		if err != nil || got.UTC().Format("01-02 15:04:05") != c.wantUTC {
			t.Errorf("%q: got %v, %v; want %s UTC", c.text, got, err, c.wantUTC)
		}
	}
	for _, invalid := range []string{"Tue Feb  3 03:00:00 CST 2026", "", "3", "25:00", "-2h", "2026-02-30", "night"} {
		got, err := parsePastTime(invalid, now)
		if err == nil {
			t.Errorf("%q: got %v, want an error", invalid, got)
		}
	}
}
