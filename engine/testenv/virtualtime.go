package testenv

import (
	"context"
	"net"
	"net/http"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// VirtualTime is [synctest.Test], made safe for the race detector of Go 1.26. There, all timers of a bubble share one
// context of the detector, which crashes if two threads fire timers at once (golang/go#78156, fixed in Go 1.27). So
// under the detector, the process runs on one thread while a bubble exists. Races are still found: the detector looks
// for missing synchronization, not for overlap.
func VirtualTime(t *testing.T, test func(*testing.T)) {
	t.Helper()
	if Racing() {
		oneThread.enter()
		defer oneThread.leave()
	}
	synctest.Test(t, test)
}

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

var oneThread threadLimit

// threadLimit keeps GOMAXPROCS at 1 from the first enter to the last leave. Parallel tests overlap.
type threadLimit struct {
	mu      sync.Mutex
	entered int
	usual   int // usual is GOMAXPROCS before the first enter.
}

func (l *threadLimit) enter() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.entered == 0 {
		l.usual = runtime.GOMAXPROCS(1)
	}
	l.entered++
}

func (l *threadLimit) leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entered--
	if l.entered == 0 {
		runtime.GOMAXPROCS(l.usual)
	}
}
