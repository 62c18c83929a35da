package lint

import (
	"strings"
	"testing"
)

func TestASuggestedCommandCanBePastedWhateverTheName(t *testing.T) {
	t.Parallel()
	for want, warning := range map[string]string{
		`permitd refill 'my db'`:               Emptied("my db", false),
		`permitd template refill 'ann'\''s/*'`: Emptied("ann's/*", true),
		`permitd pause -- '-a'\\'b'`:           NoLongerPaused(`-a\b`, []string{"*"}),
		`permitd pause 'ann'\''s/*'`:           NoLongerPaused("ann's/*", []string{"*"}),
	} {
		if !strings.Contains(warning, want) {
			t.Errorf("got %q, want the command %s", warning, want)
		}
	}
}
