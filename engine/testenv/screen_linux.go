package testenv

import (
	"errors"
	"io"
	"os"
	"syscall"
	"testing"
)

// Screen returns a reader of all that a pseudo-terminal shows, given the side that pty.Open returns first. The reader
// ends with [io.EOF] once the other side is closed. The caller still closes the file.
func Screen(t testing.TB, file *os.File) io.Reader {
	t.Helper()
	// Package pty leaves the file blocking. If a blocking read begins just as a garbage collection does, Go 1.27 can
	// stop the whole process until its next timer, which is often the test's deadline.
	if err := syscall.SetNonblock(int(file.Fd()), true); err != nil {
		t.Fatal(err)
	}
	return screen{file}
}

type screen struct{ file io.Reader }

// Read believes only the second EIO, which is how Linux reports that the other side is closed. Linux looks for output
// first and for the close second, so the first EIO can overtake what was written in between.
func (s screen) Read(p []byte) (int, error) {
	for range 2 {
		if n, err := s.file.Read(p); !errors.Is(err, syscall.EIO) {
			return n, err
		}
	}
	return 0, io.EOF
}
