package testenv

import (
	"context"
	"net"
	"net/http"
	"time"
)

// SimulatedTransport, as the transport of client.Config.HTTP, puts the Go client on a test's clock and network.
type SimulatedTransport struct {
	// RoundTripper makes the REST calls.
	http.RoundTripper
	Now func() time.Duration
	// Dial opens the connections of the lease channel.
	Dial dialFunc
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// PermitdSimulation is the method that client.New looks for.
func (s SimulatedTransport) PermitdSimulation() (func() time.Duration, dialFunc) {
	return s.Now, s.Dial
}

// CloseIdleConnections closes those of the RoundTripper.
func (s SimulatedTransport) CloseIdleConnections() {
	(&http.Client{Transport: s.RoundTripper}).CloseIdleConnections()
}
