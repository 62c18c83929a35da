package cli

import (
	"strings"
	"testing"
	"unicode/utf8"
)

// shorteners has a function for each column that may be shortened. No column is narrower than its title.
func TestShortenedTextFitsItsColumnAtEveryWidth(t *testing.T) {
	t.Parallel()
	for title, shorten := range shorteners {
		for _, text := range []string{"a=1,b=2000", "each größe d=100/day", "by tenant", "t=2000000/1h", ",,,,,=,"} {
			for width := len(title); width < utf8.RuneCountInString(text); width++ {
				if got := shorten([]rune(text), width); len([]rune(got)) > width || !strings.Contains(got, "…") {
					t.Errorf("%s %q: got %q, want up to %d columns with an ellipsis", title, text, got, width)
				}
			}
		}
	}
}
