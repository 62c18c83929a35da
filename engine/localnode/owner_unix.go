//go:build unix

package localnode

import (
	"os"
	"path/filepath"
	"syscall"
)

// giveToOwner hands a file that root has made, as under sudo, to the user whose server opens the store at path. That is
// the owner of the store or, if it is missing or root's, the owner of its directory. For other users it does nothing.
func giveToOwner(file, path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	for _, model := range []string{path, filepath.Dir(path)} {
		var stat syscall.Stat_t
		if syscall.Stat(model, &stat) == nil && stat.Uid != 0 {
			return os.Lchown(file, int(stat.Uid), int(stat.Gid))
		}
	}
	return nil
}
