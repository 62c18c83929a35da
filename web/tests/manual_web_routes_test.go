package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The page shows one route in several frameworks, but has commands only for the first. A transcript runs the others.
func TestEachFrameworkLimitsARouteAsTheManualSays(t *testing.T) {
	t.Parallel()
	const page, transcript = "../docs/web-routes.md", "../testdata/projects/web-routes.md"
	const venv = "../../deploy/clients/.venv/bin/"
	const springLinesMax = 15
	testenv.Need(t, "curl", "java", "javac", venv+"python", venv+"node")
	if _, err := os.Stat(venv + "../spring"); err != nil {
		testenv.Missing(t, "Spring's libraries")
	}
	root, err := filepath.Abs("../..")
	testenv.NoError(t, err)
	r := newReader(t, build(t))
	r.env = append(r.env, "SRC="+root, "JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC")
	r.openShell()

	for _, b := range blocksOf(readPage(t, page)) {
		switch b.language {
		case "java":
			if lines := strings.Count(b.text, "\n"); lines > springLinesMax {
				t.Errorf("the recipe for Spring has %d lines, want at most %d", lines, springLinesMax)
			}
			b.note = "recipe.txt"
			r.follow(b)
		case "python", "js":
			r.follow(b)
		}
	}
	r.followFile(transcript)
}
