package web

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests keep a newcomer's way short. The rest of the manual has no limit. Words are counted as wc -w counts them.
const (
	pathWordsMax      = 7000
	pageProseWordsMax = 1200
	readmeWordsMax    = 1300
	firstScreenLines  = 25
)

// readingPath returns the steps of the numbered list in a file. Each step has the pages among which a reader chooses.
func readingPath(t *testing.T, file string) (steps [][]string) {
	t.Helper()
	text, err := os.ReadFile(file)
	testenv.NoError(t, err)
	linkToPage := regexp.MustCompile(`([\w-]+)\.md\)`)
	for _, line := range regexp.MustCompile(`(?m)^\d+\. .*`).FindAllString(string(text), -1) {
		var choices []string
		for _, link := range linkToPage.FindAllStringSubmatch(line, -1) {
			choices = append(choices, link[1])
		}
		steps = append(steps, choices)
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no numbered list, want the pages to read first", file)
	}
	return steps
}

// textOnPath returns the Markdown of a page, up to the heading where the page says that its reference begins.
func textOnPath(name string) string {
	text := string(read("docs/" + name + ".md"))
	notice := strings.Index(text, "The rest of this page is reference.")
	if notice < 0 {
		return text
	}
	lastSection, _, _ := strings.Cut(text[notice:], "\n## ")
	return text[:notice] + lastSection
}

func TestTheReadingPathIsShortWhicheverPagesTheReaderChooses(t *testing.T) {
	t.Parallel()
	total, counts := 0, map[string]int{}
	for _, choices := range readingPath(t, "../README.md") {
		longest := 0
		for _, name := range choices {
			counts[name] = len(strings.Fields(textOnPath(name)))
			longest = max(longest, counts[name])
		}
		total += longest
	}

	if total > pathWordsMax {
		t.Errorf("the longest path has %d words, want at most %d; its pages have %v", total, pathWordsMax, counts)
	}
}

func TestNoPageOfTheReadingPathHasMuchProse(t *testing.T) {
	t.Parallel()
	// Prose is all but code blocks and hidden comments, so tables count.
	notProse := regexp.MustCompile("(?ms)^```.*?^```|<!--.*?-->")
	for _, choices := range readingPath(t, "../README.md") {
		for _, name := range choices {
			if got := len(strings.Fields(notProse.ReplaceAllString(textOnPath(name), ""))); got > pageProseWordsMax {
				t.Errorf("%s.md has %d words of prose, want at most %d", name, got, pageProseWordsMax)
			}
		}
	}
}

func TestTheREADMEBeginsWithTheSetUpAndAFirstUse(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../README.md")
	testenv.NoError(t, err)
	firstScreen := strings.Join(strings.Split(string(text), "\n")[:firstScreenLines], "\n")

	for _, want := range []string{"permitd run", "permitd consume", "go install .", "make run", "make test"} {
		if !strings.Contains(firstScreen, want) {
			t.Errorf("the first %d lines of README.md lack %q:\n%s", firstScreenLines, want, firstScreen)
		}
	}
}

func TestTheREADMEIsShort(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../README.md")
	testenv.NoError(t, err)

	if got := len(strings.Fields(string(text))); got >= readmeWordsMax {
		t.Errorf("README.md has %d words, want fewer than %d", got, readmeWordsMax)
	}
}

// The README and the manual's first page each list the pages to read first. Another test checks that the "Next" links
// follow the sidebar.
func TestTheSidebarBeginsWithTheReadingPath(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"../README.md", "docs/index.md"} {
		want := append([]string{"index"}, slices.Concat(readingPath(t, file)...)...)

		if got := contents[0].names; !slices.Equal(got, want) {
			t.Errorf("the sidebar begins with %v, want the reading path of %s, %v", got, file, want)
		}
	}
}
