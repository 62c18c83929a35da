package admission

import (
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// connWithoutTCPInfo has a TCP address, but the kernel reports no TCP state for its file descriptor. So does a Unix
// socket whose listener takes its addresses from the PROXY protocol.
type connWithoutTCPInfo struct {
	net.Conn
	file *os.File
}

func (connWithoutTCPInfo) LocalAddr() net.Addr { return new(net.TCPAddr) }

func (c connWithoutTCPInfo) SyscallConn() (syscall.RawConn, error) { return c.file.SyscallConn() }

func TestAHandshakeIsComputedIfTheKernelReportsNoTCPState(t *testing.T) {
	t.Parallel()
	file, err := os.Open(os.DevNull)
	testenv.NoError(t, err)
	c := Uncounted(connWithoutTCPInfo{file: file})

	if !c.BeginHandshake() {
		t.Error("the handshake of an open connection was abandoned, want it computed")
	}

	testenv.NoError(t, file.Close())
	if c.BeginHandshake() {
		t.Error("the handshake of a closed connection was computed, want it abandoned")
	}
}
