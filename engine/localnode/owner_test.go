//go:build unix

package localnode_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/localnode"
)

func TestAReplacedStoreKeepsItsOwnerAndItsCopyIsNotGivenAway(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := localnode.Path(dir)
	give := func(path string, user int) int {
		if os.Geteuid() != 0 { // only root can give a file away, so the store must simply stay this user's
			return os.Geteuid()
		}
		if err := os.Chown(path, user, user); err != nil {
			t.Fatal(err)
		}
		return user
	}
	replace := func(want int) {
		t.Helper()
		kept, err := localnode.Replace(dir, func(*localnode.Node) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		wantOwner(t, path, want)
		if kept != "" {
			wantOwner(t, kept, os.Geteuid())
		}
	}
	ofDirectory := give(dir, 1234)
	replace(ofDirectory)
	replace(give(path, 2345))
	give(path, 0) // as after a restore by an earlier release
	replace(ofDirectory)
	give(path, 0)
	if err := localnode.GiveToOwner(dir); err != nil {
		t.Fatal(err)
	}
	wantOwner(t, path, ofDirectory)

	private := filepath.Join(t.TempDir(), "private") // neither it nor a copy of it may go to the owner of the directory
	if err := errors.Join(os.WriteFile(private, []byte("only for root"), 0o600), os.Remove(path), os.Symlink(private, path)); err != nil {
		t.Fatal(err)
	}
	replace(ofDirectory)
	wantOwner(t, private, os.Geteuid())
}

func wantOwner(t *testing.T, file string, want int) {
	t.Helper()
	var stat syscall.Stat_t
	if err := syscall.Stat(file, &stat); err != nil || int(stat.Uid) != want {
		t.Errorf("%s belongs to %d, want %d: %v", file, stat.Uid, want, err)
	}
}
