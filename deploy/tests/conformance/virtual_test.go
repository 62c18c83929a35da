package conformance

// This file lets the Go client run a scenario on virtual time. Client, servers and links are then in one synctest
// bubble, and talk over a network in memory. A scenario need not know: listen, dial and start look up whether its test
// is in a bubble.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// bubble is the clock and the network of a test on virtual time.
type bubble struct {
	began     time.Time
	ports     atomic.Int64
	listeners sync.Map // *virtualListener by address
}

var bubbles sync.Map // by *testing.T

// bubbleOf returns nil for a test in real time.
func bubbleOf(t *testing.T) *bubble {
	found, _ := bubbles.Load(t)
	b, _ := found.(*bubble)
	return b
}

// onVirtualTime runs a test in a bubble. Call it without t.Parallel, because a bubble never waits.
func onVirtualTime(t *testing.T, test func(*testing.T)) {
	synctest.Test(t, func(t *testing.T) {
		bubbles.Store(t, &bubble{began: time.Now()})
		t.Cleanup(func() {
			time.Sleep(time.Minute) // goroutines that still sleep must end before the clock stops
			bubbles.Delete(t)
		})
		test(t)
	})
}

// address reserves an address, which refuses connections until something listens there.
func address(t *testing.T) string {
	if b := bubbleOf(t); b != nil {
		return fmt.Sprint("127.0.0.1:", b.ports.Add(1))
	}
	return testenv.Address(t)
}

func listen(t *testing.T) net.Listener {
	if b := bubbleOf(t); b != nil {
		return b.listen(address(t))
	}
	return must(net.Listen("tcp", "127.0.0.1:0"))
}

func dial(t *testing.T, addr string) (net.Conn, error) {
	if b := bubbleOf(t); b != nil {
		return b.dial(t.Context(), "tcp", addr)
	}
	return net.Dial("tcp", addr)
}

// httpClient returns the Config.HTTP of a Go client in the test, which is nil in real time.
func httpClient(t *testing.T) *http.Client {
	if b := bubbleOf(t); b != nil {
		rest := &http.Transport{DialContext: b.dial}
		return &http.Client{Transport: testenv.SimulatedTransport{RoundTripper: rest, Now: b.now, Dial: b.dial}}
	}
	return nil
}

// serveHTTP serves until the test ends.
func serveHTTP(t *testing.T, handler http.HandlerFunc) (url string) {
	s := &httptest.Server{Listener: listen(t), Config: &http.Server{Handler: handler}}
	s.Start()
	t.Cleanup(s.Close)
	return s.URL
}

func (b *bubble) now() time.Duration { return time.Hour + time.Since(b.began) }

func (b *bubble) listen(addr string) *virtualListener {
	l := &virtualListener{addr: net.TCPAddrFromAddrPort(netip.MustParseAddrPort(addr)), backlog: make(chan net.Conn)}
	l.open, l.close = context.WithCancel(context.Background())
	b.listeners.Store(addr, l)
	return l
}

func (b *bubble) dial(_ context.Context, _, addr string) (net.Conn, error) {
	if found, ok := b.listeners.Load(addr); ok {
		l := found.(*virtualListener)
		near, nearWire := net.Pipe()
		far, farWire := net.Pipe()
		select {
		case l.backlog <- far:
			l.conns.Store(far, nil)
			go l.carry(farWire, nearWire)
			go l.carry(nearWire, farWire)
			return near, nil
		case <-l.open.Done():
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
}

type virtualListener struct {
	addr    net.Addr
	backlog chan net.Conn
	open    context.Context
	close   context.CancelFunc
	conns   sync.Map    // that it has accepted
	frozen  atomic.Bool // nothing passes in either direction, and nothing is lost
}

func (l *virtualListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.backlog:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *virtualListener) Close() error   { l.close(); return nil }
func (l *virtualListener) Addr() net.Addr { return l.addr }

// carry is one direction of a connection. Unlike a bare pipe, it has a buffer, so a writer need not wait for its
// reader.
func (l *virtualListener) carry(to io.WriteCloser, from io.Reader) {
	packets := make(chan []byte, 1000)
	go func() {
		defer close(packets)
		buffer := make([]byte, 4<<10)
		for n, err := from.Read(buffer); err == nil; n, err = from.Read(buffer) {
			packets <- bytes.Clone(buffer[:n])
		}
	}()
	for packet := range packets {
		time.Sleep(time.Millisecond) // or the clock would stand still while two sides answer each other
		for l.frozen.Load() {
			time.Sleep(10 * time.Millisecond)
		}
		_, _ = to.Write(packet) // the reader may have left
	}
	_ = to.Close()
}

// virtualServer stands in for the process of `permitd serve --data DIR`.
type virtualServer struct {
	t        *testing.T
	listener *virtualListener
	stop     func() // as after SIGTERM; may be called again
}

func (b *bubble) serve(t *testing.T, addr string, args []string) *virtualServer {
	if len(args) != 2 || args[0] != "--data" {
		t.Fatalf("on virtual time, a server takes only --data, not %q", args)
	}
	var node engine.Node = quorum.NewMemory("memory")
	if args[1] != ":memory:" {
		node = must(localnode.Open(localnode.Config{Dir: args[1]}))
	}
	s := must(server.New(server.Config{
		Engine: engine.Config{Nodes: []engine.Node{node}, Now: b.now},
		Log:    slog.New(slog.NewTextHandler(t.Output(), nil)),
	}))
	listener := b.listen(addr)
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = s.Serve(listener) // which fails after SIGKILL
	}()
	return &virtualServer{t: t, listener: listener, stop: sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		err := s.Shutdown(ctx)
		<-served
		if file, ok := node.(io.Closer); ok {
			err = errors.Join(err, file.Close())
		}
		if err != nil {
			t.Error("stopping the server: ", err)
		}
	})}
}

// signal does to the server's clients what the signal would.
func (s *virtualServer) signal(signal syscall.Signal) {
	s.listener.frozen.Store(signal == syscall.SIGSTOP)
	switch signal {
	case syscall.SIGSTOP, syscall.SIGCONT:
	case syscall.SIGKILL:
		s.listener.close()
		for conn := range s.listener.conns.Range {
			_ = conn.(net.Conn).Close()
		}
		s.stop()
	case syscall.SIGTERM:
		s.stop()
	default:
		s.t.Errorf("on virtual time, a server does not know the signal %q", signal)
	}
}
