package testenv

import (
	"io"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
)

// reads answers each read with its next text. An empty text stands for EIO, and so does the end.
type reads []string

func (r *reads) Read(p []byte) (n int, err error) {
	if len(*r) > 0 {
		n, *r = copy(p, (*r)[0]), (*r)[1:]
	}
	if n == 0 {
		return 0, &os.PathError{Op: "read", Path: "/dev/ptmx", Err: syscall.EIO}
	}
	return n, nil
}

func TestAScreenShowsOutputThatTheEndHasOvertaken(t *testing.T) {
	got, err := io.ReadAll(screen{file: &reads{"bash ", "", "zsh ", "fish"}})
	if want := "bash zsh fish"; string(got) != want || err != nil {
		t.Errorf("got %q and the error %v, want %q and none", got, err, want)
	}
}

func TestAScreenWaitsWithoutBlockingInTheKernel(t *testing.T) {
	file, terminal, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = file.Close(), terminal.Close() }()
	shown := Screen(t, file)

	// A deadline can end only a read that waits in Go's poller.
	if err := file.SetReadDeadline(time.Now().Add(50 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := shown.Read(make([]byte, 1))
		ended <- err
	}()
	if err := Receive(t, "the read ends at its deadline", ended); !os.IsTimeout(err) {
		t.Errorf("got %v, want a timeout", err)
	}
}
