package errno

import (
	"errors"
	"io"
	"net"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestRefusedAndResetConnectionsHaveTheirUnixNames(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	server, err := listener.AcceptTCP()
	if err != nil {
		t.Fatal(err)
	}
	_, err = net.Dial("tcp", client.LocalAddr().String()) // the port is taken, but nothing listens there
	if got := Of(err); got != syscall.ECONNREFUSED || got.Error() != "connection refused" {
		t.Errorf("Of(%v) = %q, want ECONNREFUSED with the text `connection refused`", err, got)
	}
	if err := errors.Join(server.SetLinger(0), server.Close(),
		client.SetDeadline(time.Now().Add(testenv.Patience))); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Read(make([]byte, 1)); Of(err) != syscall.ECONNRESET {
		t.Errorf("%v is %q", err, Of(err))
	}
	if Of(io.EOF) != 0 || Of(nil) != 0 {
		t.Error("io.EOF or nil counts as a system error")
	}
}

func TestAFullDiskIsRecognizedByItsText(t *testing.T) {
	full := syscall.ENOSPC
	if runtime.GOOS == "windows" {
		full = 112 // ERROR_DISK_FULL
	}
	err := errors.New("file resize error: " + full.Error())
	if !Mentioned(err, syscall.EDQUOT, syscall.ENOSPC) {
		t.Errorf("Mentioned(%q, EDQUOT, ENOSPC) = false, want true", err)
	}
	if Mentioned(err, syscall.EIO, syscall.EROFS) {
		t.Errorf("Mentioned(%q, EIO, EROFS) = true, want false", err)
	}
}
