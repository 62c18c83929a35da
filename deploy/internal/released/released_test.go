package released

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestSourceIsTheWholeTreeOfTheRelease(t *testing.T) {
	Need(t)
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	dir, err := V01.Source()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "engine", "ticket.go")); err != nil {
		t.Error(err)
	}
}

// The test empties the cache and $PATH. So a release that is not refused fails at its first command, and builds nothing.
func TestOnlyTheSizeOfCIRefusesToBuildMostReleases(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	t.Setenv("HOME", t.TempDir())
	t.Setenv("PATH", "")
	for size, want := range map[string][]Release{"all": {V06, Last}, "compat": All, "": All} {
		t.Setenv("TESTENV_SIZE", size)
		var got []Release
		for _, r := range All {
			if _, err := r.Program(); !errors.Is(err, ErrLeftToCompat) {
				got = append(got, r)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("the size %q tries to build %v, want %v", size, got, want)
		}
	}
}

func TestAMissingCommitSaysHowToFetchIt(t *testing.T) {
	testenv.Need(t, "git")
	t.Setenv("TESTENV_SIZE", "compat")
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	if _, err := Release("1111111111111111111111111111111111111111").Program(); !errors.Is(err, ErrNoHistory) {
		t.Errorf("building an unknown commit: got %v, want %v", err, ErrNoHistory)
	}
}
