package socket

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/nettest"
)

func pair(t *testing.T) (client, server *conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	dialed, err := Dialer{}.DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = dialed.Close(), accepted.Close() })
	return dialed.(*conn), Wrap(accepted).(*conn)
}

// Without keepPreemption the monitor sleeps for a minute.
func TestAComputationThatAMessageStartsIsPreempted(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(*testing.T) { keepPreemption() }) // its timer never fires
	client, server := pair(t)
	_ = client.raw.Control(func(fd uintptr) { // the kernel sends it after 200 ms, when this process is idle
		_, _ = syscall.SendmsgN(int(fd), []byte{1}, nil, nil, syscall.MSG_MORE)
	})
	if _, err := server.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	var ran atomic.Bool
	go ran.Store(true)
	for began := time.Now(); !ran.Load(); {
		if time.Since(began) > 20*time.Second {
			t.Fatal("no other goroutine ran")
		}
	}
}

func TestItKeepsTheContractOfNetConn(t *testing.T) {
	nettest.TestConn(t, func() (net.Conn, net.Conn, func(), error) {
		client, server := pair(t)
		return client, server, func() { _, _ = client.Close(), server.Close() }, nil
	})
}

func TestAWriteBeyondTheKernelsBufferArrivesWhole(t *testing.T) {
	client, server := pair(t)
	sent := bytes.Repeat([]byte("0123456"), 4<<20)
	go func() { _, _ = client.Write(sent); _ = client.CloseWrite() }()
	if got, err := io.ReadAll(server); err != nil || !bytes.Equal(got, sent) {
		t.Error(len(got), err)
	}
}

func TestErrorsAreThoseOfPackageNet(t *testing.T) {
	client, server := pair(t)
	expect := func(op string, call func([]byte) (int, error), want error) {
		t.Helper()
		n, err := call([]byte{0})
		if e, ok := errors.AsType[*net.OpError](err); n != 0 || !ok || e.Op != op || !errors.Is(err, want) {
			t.Errorf("%s: %d, %v; want %v", op, n, err, want)
		}
	}
	_ = server.SetDeadline(time.Unix(1, 0))
	expect("read", server.Read, os.ErrDeadlineExceeded)
	_, _ = server.SetLinger(0), server.Close()
	expect("write", server.Write, net.ErrClosed)
	expect("read", client.Read, syscall.ECONNRESET)
	expect("write", client.Write, syscall.EPIPE)
}

func TestTheRaceDetectorSeesThatAWriteComesBeforeItsRead(t *testing.T) {
	client, server := pair(t)
	guarded := 0
	for i := range 100 {
		go func() { guarded++; _, _ = client.Write([]byte{0}) }()
		if _, err := server.Read(make([]byte, 1)); err != nil || guarded != i+1 {
			t.Fatal(guarded, err)
		}
	}
}
