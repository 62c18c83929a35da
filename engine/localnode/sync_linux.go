package localnode

import (
	"os"
	"syscall"
)

// syncData flushes a file's content, but not its modification time, which would cost another write.
func syncData(f *os.File) error { return syscall.Fdatasync(int(f.Fd())) }
