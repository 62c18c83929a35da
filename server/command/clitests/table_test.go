//go:build unix

package clitests

import (
	"strings"
	"testing"
)

func TestATableOnATerminalIsAlignedAndLosesNothing(t *testing.T) {
	s := newShell(t)
	name := strings.Repeat("long/", 12) + "name"
	s.expectOutput("create --rate 2/h " + name)
	s.expectOutput("create größe 2")

	got := openWindow(t, "ls", "--url", s.url).end()

	padded := func(cell string) string { return cell + strings.Repeat(" ", len(name)+2-len([]rune(cell))) }
	for _, want := range []string{padded("SEMAPHORE") + "LIMIT", padded("größe") + "2", name, "requests=2/1h"} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%swant %q in it", got, want)
		}
	}
	if strings.Contains(got, " \n") {
		t.Errorf("got\n%q\nwant no spaces at the end of a row", got)
	}
}
