package released

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestSourceIsTheWholeTreeOfTheRelease(t *testing.T) {
	Format1.NeedSource(t)
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	dir, err := Format1.Source()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "engine", "ticket.go")); err != nil {
		t.Error(err)
	}
}

func TestAMissingCommitSaysHowToFetchIt(t *testing.T) {
	testenv.Need(t, "git")
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	unknown := Release{commit: "1111111111111111111111111111111111111111"}
	if _, err := unknown.Program(); !errors.Is(err, ErrNoHistory) {
		t.Errorf("building an unknown commit: got %v, want %v", err, ErrNoHistory)
	}
}
