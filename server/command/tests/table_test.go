//go:build unix

package tests

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/permitd/permitd/engine/testenv"
)

// A terminal of 80 columns, which openWindow provides, gets tables whose cells are shortened with an ellipsis. A pipe
// gets them whole. s.expectOutput checks piped output, which must have each text, except one that begins with "!".

func TestListsFitATerminalAndKeepNamesAndIDsWhole(t *testing.T) {
	testenv.Long(t)
	s := newShell(t)
	fits := func(command string, wants ...string) {
		t.Helper()
		got := openWindow(t, append(strings.Fields(command), "--url", s.url)...).end()
		t.Logf("permitd %s\n%s", command, got)
		for line := range strings.SplitSeq(got, "\n") {
			if width := utf8.RuneCountInString(line); width > 80 {
				t.Errorf("%s: got a row of %d columns, want up to 80", command, width)
			}
		}
		for _, want := range wants {
			if !strings.Contains(got, want) {
				t.Errorf("%s: got the table above, want %q in it", command, want)
			}
		}
	}
	s.expectOutput("create db 2")
	fits("ls", "SEMAPHORE  LIMIT  IN_USE")
	s.expectOutput("create sms --rate 2/h")
	fits("ls", "requests=2/1h requests=2\n")
	s.expectOutput("create models/large 5 --budget requests=500/1h --budget tokens=2M/1h")
	fits("ls", "models/large ", "r…=500/1h,… requ…=500,…\n", "reque…=2/1h requests=2\n")
	s.expectOutput("ls", "requests=500/1h", "!…")

	const holder = "nächtlicher-export-der-aufträge@worker-17"
	id, _, _ := strings.Cut(mustRun(t, "acquire", "db", "--ttl", "1h", "--holder", holder, "--url", s.url), ".")
	fits("ps", id, "nächt", "…", "er-17 127.0.0.1")
	s.expectOutput("ps", holder)
	s.expectOutput("acquire models/large --ttl 1h")
	fits("ps", id, "models/large ", "ENDS_IN COST\n")
}

func TestATableThatCannotFitLosesNothing(t *testing.T) {
	s := newShell(t)
	name := strings.Repeat("long/", 12) + "name"
	s.expectOutput("create --rate 2/h " + name)
	got := openWindow(t, "ls", "--url", s.url).end()
	if !strings.Contains(got, name) || !strings.Contains(got, "requests=2/1h") {
		t.Errorf("got\n%swant the whole name and rate", got)
	}
}
