package apitest

import (
	"net"
	"testing"
)

// Control calls do with the file descriptor of conn.
func Control(t *testing.T, conn *net.TCPConn, do func(fd int) error) {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	var doErr error
	err = raw.Control(func(fd uintptr) { doErr = do(int(fd)) })
	if err != nil || doErr != nil {
		t.Fatal(err, doErr)
	}
}
