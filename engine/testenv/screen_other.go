//go:build !linux

package testenv

import (
	"io"
	"os"
	"testing"
)

// Screen returns a reader of all that a pseudo-terminal shows. Only on Linux is that more than the file itself.
func Screen(_ testing.TB, file *os.File) io.Reader { return file }
