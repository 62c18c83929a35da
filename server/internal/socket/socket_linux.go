package socket

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// Wrap returns a connection with the methods, deadlines and errors of c. Anything but a *net.TCPConn is returned as it is.
func Wrap(c net.Conn) net.Conn {
	if tcp, ok := c.(*net.TCPConn); ok {
		if raw, err := tcp.SyscallConn(); err == nil {
			return &conn{tcp, raw}
		}
	}
	return c
}

type conn struct {
	*net.TCPConn
	raw syscall.RawConn
}

// transfer is one read or write. Its methods return false to wait until the socket is ready.
type transfer struct {
	b     []byte
	n     int
	errno syscall.Errno
}

func (t *transfer) read(fd uintptr) bool {
	t.call(syscall.SYS_READ, fd)
	return t.errno != syscall.EAGAIN
}

func (t *transfer) write(fd uintptr) bool {
	for t.errno = 0; t.errno == 0 && t.n < len(t.b); {
		t.call(syscall.SYS_WRITE, fd)
	}
	return t.errno != syscall.EAGAIN
}

func (t *transfer) call(trap, fd uintptr) {
	keepPreemption()
	for {
		n, _, errno := syscall.RawSyscall(trap, fd, uintptr(unsafe.Pointer(&t.b[t.n])), uintptr(len(t.b)-t.n))
		if t.errno = errno; errno == 0 {
			t.n += int(n)
		}
		if errno != syscall.EINTR {
			return
		}
	}
}

// writes tells the race detector that a write happens before later reads, as package syscall does. Programs may guard a variable
// with a semaphore.
var writes atomic.Uint32

func (c *conn) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return c.TCPConn.Read(b)
	}
	t := &transfer{b: b}
	if err := c.raw.Read(t.read); err != nil || t.errno != 0 {
		return 0, c.opError("read", err, t.errno)
	}
	writes.Load()
	if t.n == 0 {
		return 0, io.EOF
	}
	return t.n, nil
}

func (c *conn) Write(b []byte) (int, error) {
	writes.Add(1)
	t := &transfer{b: b}
	if err := c.raw.Write(t.write); err != nil || t.errno != 0 {
		return t.n, c.opError("write", err, t.errno)
	}
	return t.n, nil
}

// opError is the error that package net would return.
func (c *conn) opError(op string, err error, errno syscall.Errno) error {
	if err = errors.Unwrap(err); err == nil {
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
}

const timeSlice = 10 * time.Millisecond // of a goroutine, before the monitor preempts it

var monitorWoken atomic.Int64 // in Unix nanoseconds

// keepPreemption has the monitor run within a time slice, or a message that starts a long computation could hold up all other
// goroutines. The monitor sleeps until the next timer that it knows of, and an ordinary system call makes it look again.
func keepPreemption() {
	now, last := time.Now().UnixNano(), monitorWoken.Load()
	if (now < last || now-last >= int64(timeSlice)) && monitorWoken.CompareAndSwap(last, now) {
		time.AfterFunc(timeSlice, func() {})
		_, _, _ = syscall.Syscall(syscall.SYS_GETPID, 0, 0, 0) // never fails
	}
}
