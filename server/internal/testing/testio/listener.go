package testio

import (
	"context"
	"net"
	"net/netip"
	"sync"
)

// PipeListener is a listener whose connections are made in memory. Tests on virtual time need it, because that time
// passes only while no goroutine waits for a real network.
type PipeListener struct {
	address net.Addr
	accept  chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

// NewPipeListener returns a listener that reports an address such as "127.0.0.1:7707", but opens no port.
// It panics unless the address is an IP address with a port.
func NewPipeListener(address string) *PipeListener {
	return &PipeListener{
		address: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(address)),
		accept:  make(chan net.Conn),
		closed:  make(chan struct{}),
	}
}

// Dial connects to the listener, whatever network and address it is given. It waits until the connection is accepted,
// and fails once the listener is closed or ctx has ended.
func (l *PipeListener) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case l.accept <- far:
		return near, nil
	case <-l.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept waits for the next Dial, and fails once the listener is closed.
func (l *PipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.accept:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close leaves accepted connections open. It may be called again.
func (l *PipeListener) Close() error {
	l.closing.Do(func() { close(l.closed) })
	return nil
}

// Addr returns the address that the listener was made with.
func (l *PipeListener) Addr() net.Addr { return l.address }
