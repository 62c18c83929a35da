//go:build unix

package policies

import (
	"os"

	"golang.org/x/sys/unix"
)

// tryLockDir locks a directory until the process ends or the file is closed. It returns nil if another process has
// locked it.
func tryLockDir(path string) *os.File {
	dir, err := os.Open(path)
	if err != nil {
		return nil
	}
	if unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		_ = dir.Close()
		return nil
	}
	return dir
}
