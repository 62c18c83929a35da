package pagetests

import (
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
	const fragmentLinesMax = 10
	testenv.Need(t, "curl", "node", venv+"python")
	root, err := filepath.Abs("../..")
	testenv.NoError(t, err)
	r := newReader(t, build(t))
	r.env = append(r.env, "SRC="+root)
	r.openShell()

	fragments := map[string]string{}
	for _, b := range blocksOf(readPage(t, page)) {
		switch {
		case b.note == "unchecked":
			if lines := strings.Count(b.text, "\n"); lines > fragmentLinesMax {
				t.Errorf("line %d: the fragment has %d lines, want at most %d", b.line, lines, fragmentLinesMax)
			}
			fragments[b.language] += b.text
		case b.language == "python", b.language == "js":
			r.follow(b)
		}
	}
	for language, text := range fragments {
		r.follow(block{language: language, note: language + "-fragments.txt", text: text})
	}
	r.followFile(transcript)
}
