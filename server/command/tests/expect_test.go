package tests

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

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
