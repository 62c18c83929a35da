package web

import (
	"os"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests keep the README short. Words are counted as wc -w counts them.
const (
	readmeWordsMax   = 1300
	firstScreenLines = 25
)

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
