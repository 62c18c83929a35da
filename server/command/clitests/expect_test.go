package clitests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// This file has the checks that the tests share. A result is the exit code and the output of a command.

// expectCode checks the exit code. Here and below, what names the command or the case in a failure.
func (r result) expectCode(t *testing.T, what string, code int) {
	t.Helper()
	if r.code != code {
		t.Errorf("%s: got %+v, want exit code %d", what, r, code)
	}
}

// expectStderr checks the exit code, and that standard error contains a text.
func (r result) expectStderr(t *testing.T, what string, code int, text string) {
	t.Helper()
	if r.code != code || !strings.Contains(r.stderr, text) {
		t.Errorf("%s: got %+v, want exit code %d and %q on stderr", what, r, code, text)
	}
}

// expectOutput checks the exit code, and that standard output or standard error contains a text.
func (r result) expectOutput(t *testing.T, what string, code int, text string) {
	t.Helper()
	if r.code != code || !strings.Contains(r.out+r.stderr, text) {
		t.Errorf("%s: got %+v, want exit code %d and %q", what, r, code, text)
	}
}

// expectSilence checks that standard error is empty.
func (r result) expectSilence(t *testing.T, what string) {
	t.Helper()
	if r.stderr != "" {
		t.Errorf("%s: got %q on stderr, want nothing", what, r.stderr)
	}
}

// expectRun runs a command with in as its input. It checks the exit code, and that either output contains a text.
func expectRun(t *testing.T, code int, text, in string, args ...string) {
	t.Helper()
	permitd(t, in, args...).expectOutput(t, fmt.Sprintf("%q", args), code, text)
}

func expectEqual(t *testing.T, what, got, want string) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func expectContains(t *testing.T, what, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%s: got\n%s\nwant it to contain %q", what, got, part)
		}
	}
}

// expectAbsent checks that a text contains none of the parts.
func expectAbsent(t *testing.T, what, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(got, part) {
			t.Errorf("%s: got\n%s\nwant it not to contain %q", what, got, part)
		}
	}
}
