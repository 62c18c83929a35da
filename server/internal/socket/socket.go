// Package socket makes reads and writes of TCP connections cheaper on Linux.
//
// Package net tells the Go runtime that each of them may block, although its sockets never do. In a process that was idle, that wakes
// the runtime's monitor thread, which then polls every 20 µs. A process that is idle between any two messages pays this each time.
package socket

import (
	"context"
	"net"
)

// Dialer is a net.Dialer with the default options whose connections are wrapped.
type Dialer struct{}

// DialContext has the arguments and errors of net.Dialer.DialContext.
func (Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := new(net.Dialer).DialContext(ctx, network, address)
	return Wrap(c), err
}
