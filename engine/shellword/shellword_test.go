package shellword

import "testing"

func TestANameStaysOneArgument(t *testing.T) {
	for name, want := range map[string]string{
		"ci/main":      `ci/main`,
		"Bob's report": `'Bob'\''s report'`,
		`a\b`:          `'a'\\'b'`,
		"[::1]:6379":   `'[::1]:6379'`,
	} {
		if got := Quote(name); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
