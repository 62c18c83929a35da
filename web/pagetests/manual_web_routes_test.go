package pagetests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The page shows one route in several frameworks, but has commands only for the first. A transcript runs the others.
// It also builds applications around the page's fragments, which are marked as unchecked because they are no programs.
func TestEachFrameworkLimitsARouteAsTheManualSays(t *testing.T) {
	t.Parallel()
	const page, transcript = "../docs/web-routes.md", "../testdata/projects/web-routes.md"
	const venv = "../../deploy/clients/.venv/bin/"
	const springLinesMax, fragmentLinesMax = 15, 10
	testenv.Need(t, "curl", "java", "javac", "node", venv+"python")
	if _, err := os.Stat(venv + "../spring"); err != nil {
		testenv.Missing(t, "Spring's libraries")
	}
	root, err := filepath.Abs("../..")
	testenv.NoError(t, err)
	r := newReader(t, build(t))
	r.env = append(r.env, "SRC="+root, "JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
	r.openShell()

	fragments := map[string]string{}
	for _, b := range blocksOf(readPage(t, page)) {
		switch {
		case b.note == "unchecked":
			if lines := strings.Count(b.text, "\n"); lines > fragmentLinesMax {
				t.Errorf("line %d: the fragment has %d lines, want at most %d", b.line, lines, fragmentLinesMax)
			}
			fragments[b.language] += b.text
		case b.language == "java":
			if lines := strings.Count(b.text, "\n"); lines > springLinesMax {
				t.Errorf("the recipe for Spring has %d lines, want at most %d", lines, springLinesMax)
			}
			b.note = "recipe.txt"
			r.follow(b)
		case b.language == "python", b.language == "js":
			r.follow(b)
		}
	}
	for language, text := range fragments {
		r.follow(block{language: language, note: language + "-fragments.txt", text: text})
	}
	r.followFile(transcript)
}
