package policies

import (
	"errors"
	"io/fs"
	"os"
	"testing"
	"time"
)

// It is not parallel: a process that another test starts would inherit the lock, and hold it until its exec.
func TestDirectoriesOfKilledProcessesAreRemoved(t *testing.T) {
	parent := t.TempDir()
	killed, err1 := newPrivateDir(parent)
	alive, err2 := newPrivateDir(parent)
	young, err3 := os.MkdirTemp(parent, privateDirName) // of a process that is about to lock it
	old := time.Now().Add(-2 * time.Minute)
	if err := errors.Join(err1, err2, err3, killed.lock.Close(), os.Chtimes(killed.path, old, old), os.Chtimes(alive.path, old, old)); err != nil {
		t.Fatal(err)
	}
	next, err := newPrivateDir(parent)
	if err != nil {
		t.Fatal(err)
	}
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
