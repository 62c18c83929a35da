package policies

import (
	"errors"
	"io/fs"
	"os"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// A process holds a lock on its private directory. The next process removes those that are both unlocked and old.
// Not parallel: a process that another test starts would inherit the lock, and hold it until its exec.
func TestDirectoriesOfKilledProcessesAreRemoved(t *testing.T) {
	parent := t.TempDir()
	killed, err := newPrivateDir(parent)
	testenv.NoError(t, err)
	alive, err := newPrivateDir(parent)
	testenv.NoError(t, err)
	young, err := os.MkdirTemp(parent, privateDirName) // Its process is about to lock it.
	testenv.NoError(t, err)
	testenv.NoError(t, killed.lock.Close())
	old := time.Now().Add(-2 * time.Minute)
	testenv.NoError(t, os.Chtimes(killed.path, old, old))
	testenv.NoError(t, os.Chtimes(alive.path, old, old))

	next, err := newPrivateDir(parent)

	testenv.NoError(t, err)
	if _, err := os.Stat(killed.path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the directory of the killed process: got %v, want it not to exist", err)
	}
	for _, path := range []string{alive.path, young, next.path} {
		if _, err := os.Stat(path); err != nil {
			t.Error(err)
		}
	}
	if err := errors.Join(alive.remove(), next.remove()); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(parent); err != nil || len(left) != 1 {
		t.Errorf("%v are left, want only the young one; %v", left, err)
	}
}
