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

// An operator restores a store under sudo. The server's user must be able to open the new store, which therefore goes
// to the owner of the old store, or else of the directory. The user IDs 1234 and 2345 are arbitrary.
func TestAReplacedStoreKeepsItsOwnerAndItsCopyIsNotGivenAway(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := localnode.Path(dir)
	// give hands path to user if possible, and returns who owns path afterwards.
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
	give(path, 0) // as after root has replaced the file
	replace(ofDirectory)
	give(path, 0)
	if err := localnode.GiveToOwner(dir); err != nil {
		t.Fatal(err)
	}
	wantOwner(t, path, ofDirectory)

	// The store is now a link to a file of root. The directory's owner must get neither that file nor a copy of it.
	private := filepath.Join(t.TempDir(), "private")
	if err := errors.Join(os.WriteFile(private, []byte("only for root"), 0o600),
		os.Remove(path), os.Symlink(private, path)); err != nil {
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
