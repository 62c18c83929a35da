package server

import (
	"strings"
	"testing"

	rules "github.com/permitd/permitd/engine/semaphore"
)

func TestAFileOfTokensIsReadStrictly(t *testing.T) {
	t.Parallel()
	for text, wantErr := range map[string]string{
		"":                        "empty",
		"[]":                      "",
		opsEntry + ciEntry:        "",
		opsEntry + opsEntry:       "twice",
		"- {name: x}":             "sha256",
		"- {name: x, color: red}": "color",
		strings.Replace(ciEntry, "[lease]", "[root]", 1):    "scopes",
		strings.Replace(ciEntry, "name: ci", "name: ''", 1): "name",
		strings.Replace(ciEntry, "10}", "101}", 1):          "priority_max",
	} {
		_, err := ReadTokens([]byte(text))
		if wantErr == "" && err != nil {
			t.Errorf("%s: got the error %v, want none", text, err)
		}
		if wantErr != "" && (err == nil || !strings.Contains(err.Error(), wantErr)) {
			t.Errorf("%s: got the error %v, want %q in it", text, err, wantErr)
		}
	}
}

func TestPatternsNameSemaphores(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		pattern, text string
		want          bool
	}{
		{"*", "", true},
		{"*", "a/b", true},
		{"db", "db", true},
		{"db", "db2", false},
		{"ci/*", "ci/", true},
		{"ci/*", "ci", false},
		{"*/db", "a/db", true},
		{"a*b*c", "abc", true},
		{"a*b*c", "a-b-b-c", true},
		{"a*b*c", "acb", false},
		{"a*a", "a", false},
		{"ci/*", "ci/a*", true},
		{"ci/a*", "ci/*", false}, // one pattern covers another
	} {
		if got := rules.Matches(test.pattern, test.text); got != test.want {
			t.Errorf("Matches(%q, %q): got %v, want %v", test.pattern, test.text, got, test.want)
		}
	}
}
