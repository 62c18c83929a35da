//go:build unix

package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// While permitd run waits, a terminal shows a progress line. openWindow starts a command on a terminal. Nothing listens
// on the addresses of these tests.

func TestRunWithoutAServerShowsTheCauseFirst(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	address := testenv.Address(t)
	w := openWindow(t, "run", "exports", "--wait", "3s", "--url", "http://"+address, "--", "true")
	got := testenv.AwaitText(t, "connection refused", w.text)
	const noWrap = "\x1b[?7l" // This escape sequence begins the progress line.
	if want := noWrap + "connection refused by " + address + " · waiting for exports"; !strings.Contains(got, want) {
		t.Errorf("got %q, want %q in it", got, want)
	}
}

func TestARefusedConnectionIsNotCalledATimeout(t *testing.T) {
	t.Parallel()
	w := openWindow(t, "run", "exports", "--wait", "0", "--url", "http://"+testenv.Address(t), "--", "true")
	if got := testenv.AwaitText(t, "dial tcp", w.text); strings.Contains(got, "in time") {
		t.Errorf("got %q, want only the refused connection", got)
	}
}
