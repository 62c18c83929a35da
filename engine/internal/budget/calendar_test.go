package budget

import (
	"testing"
	"time"
)

// The test walks through the leap year 2024 window by window, in difficult zones. Santiago and Havana change their
// clocks at midnight, Lord Howe by half an hour, and Kathmandu is 5:45 ahead.
func TestAYearHasEachWindowOnce(t *testing.T) {
	t.Parallel()
	for _, name := range []string{
		"", "America/Los_Angeles", "America/Santiago", "America/Havana", "Africa/Cairo",
		"Asia/Kathmandu", "Australia/Lord_Howe",
	} {
		for window, want := range map[string]int{"hour": 366 * 24, "day": 366, "month": 12} {
			r, count := rule{Window: window, zone: ZoneOf(name)}, 0
			newYear := time.Date(2024, 1, 1, 0, 0, 0, 0, r.zone)
			for date := newYear.Unix(); time.Unix(date, 0).In(r.zone).Year() == 2024; count++ {
				_, end := r.window(date)
				_, same := r.window(end - 1)
				before, after := time.Unix(end-1, 0).In(r.zone), time.Unix(end, 0).In(r.zone)
				if end <= date || end%windowGrid != 0 {
					t.Fatalf("a %s in %q ends at %d, want a multiple of %v after %d",
						window, name, end, windowGrid, date)
				}
				if same != end {
					t.Fatalf("the last second of a %s in %q is in a window that ends at %d, want %d",
						window, name, same, end)
				}
				if window != "hour" && before.Day() == after.Day() {
					t.Fatalf("a %s in %q ends at %v, want the beginning of a day", window, name, after)
				}
				date = end
			}
			if name == "Australia/Lord_Howe" && window == "hour" {
				want++ // Each of the two clock changes makes a window of half an hour.
			}
			if count != want {
				t.Errorf("%d of a %s in %q, want %d", count, window, name, want)
			}
		}
	}
}

// Acme spends 60 of its daily 100 while the clock is 10 days ahead. Once the clock is corrected, a new day must not
// reset the quota. Rewind leaves the 40 too, but lets the next midnight reset them.
func TestAClockThatGoesBackOpensNoWindowTwiceUntilRewind(t *testing.T) {
	t.Parallel()
	h := newHost(t, Budget{Amount: 100, Window: "day"})
	today := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	h.SetTime(h.now, today.AddDate(0, 0, 10))
	h.charge("acme", 60)
	h.Flush()
	if moved := h.SetTime(h.now, today); !moved || h.Ahead(h.now) != 10*day {
		t.Errorf("SetTime = %v and the calendar is ahead by %v, want true and 10 days", moved, h.Ahead(h.now))
	}
	h.run(day)
	h.want("acme", 40)
	h.Rewind(noOthers)
	h.want("acme", 40)
	h.run(day)
	h.want("acme", 100)
}
