package assert

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// HasFields compares those fields of a message that want names. Numbers are float64.
func HasFields(t *testing.T, m, want map[string]any) {
	t.Helper()
	got := map[string]any{}
	for field := range want {
		got[field] = m[field]
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("fields of %v (-want +got):\n%s", m, diff)
	}
}

// HasText checks that a field of a message is a string, and not empty.
func HasText(t *testing.T, m map[string]any, field string) {
	t.Helper()
	if text, _ := m[field].(string); text == "" {
		t.Errorf("got %v, want a text in %s", m, field)
	}
}

// AtLeast checks that a field of a message is a number, and at least least.
func AtLeast(t *testing.T, m map[string]any, field string, least float64) {
	t.Helper()
	if number, ok := m[field].(float64); !ok || number < least {
		t.Errorf("got %v, want a %s of at least %v", m, field, least)
	}
}
