package policies

import (
	"os"

	"golang.org/x/sys/windows"
)

// tryLockDir locks a directory until the process ends or the file is closed. It returns nil if another process has
// locked it.
//
// Windows cannot lock a directory. The lock is a file beside it, which Windows deletes when it is closed. Until then,
// os.OpenFile cannot open it again.
func tryLockDir(path string) *os.File {
	lock, err := os.OpenFile(path+".lock", os.O_RDWR|os.O_CREATE|windows.O_FILE_FLAG_DELETE_ON_CLOSE, 0o600)
	if err != nil {
		return nil
	}
	return lock
}
