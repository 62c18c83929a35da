package server

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// holderKinds are the two ways to tie a lease to a connection. Each takes the only permit of db, with a TTL of 5
// minutes.
var holderKinds = map[string]func(*replica){
	"channel": func(s *replica) {
		w := s.open()
		w.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"5m"}`)
		w.expect("granted")
	},
	"stream": func(s *replica) { s.openHoldStream("limit=1&ttl=5m").expect("granted") },
}

// transports names whether a test uses TLS.
var transports = map[string]bool{"TCP": false, "TLS": true}

// serveOver is serveAt on a node in memory. With TLS, the test's clients do the handshake as part of their dial.
func serveOver(t *testing.T, overTLS bool, l net.Listener, dial dialFunc) *replica {
	t.Helper()
	start := time.Now()
	s := serveAt(t, l, dial, []engine.Node{quorum.NewMemory("memory")}, func(c *Config) {
		c.Engine.Now = func() time.Duration { return time.Since(start) + time.Second }
		if overTLS {
			c.TLS = &tls.Config{Certificates: []tls.Certificate{selfSigned()}, SessionTicketsDisabled: true}
		}
	})
	if overTLS {
		s.url = "http://" + l.Addr().String()
		s.dialContext = withTLS(dial)
	}
	return s
}

// serveEmbedded is like serveOver, but another http.Server accepts the connections and calls ServeHTTP.
func serveEmbedded(t *testing.T, overTLS bool, l net.Listener, dial dialFunc) *replica {
	t.Helper()
	s := serve(t)
	s.url = "http://" + l.Addr().String()
	s.dialContext = dial
	if overTLS {
		l = tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{selfSigned()}, SessionTicketsDisabled: true})
		s.dialContext = withTLS(dial)
	}
	front := &httptest.Server{Listener: l, Config: &http.Server{Handler: s.Server}}
	front.Start()
	t.Cleanup(front.Close)
	return s
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func withTLS(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		return tls.Client(conn, &tls.Config{InsecureSkipVerify: true}), err
	}
}

// socketFault is how a kernel reports the end of a connection to a read and a write that are both under way. All later
// reads get EOF, and all later writes EPIPE.
type socketFault struct {
	read, write error
	// slowRead makes the write return first. Otherwise the read does.
	slowRead bool
}

// faultyListener accepts one client, whose connection ends with a fault at the first write after armed is set.
type faultyListener struct {
	net.Listener
	fault socketFault
	armed atomic.Bool
}

func (l *faultyListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return &faultyConn{Conn: conn, of: l}, err
}

type faultyConn struct {
	net.Conn
	of                  *faultyListener
	readOnce, writeOnce sync.Once
}

func (c *faultyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err == nil || !c.of.armed.Load() {
		return n, err
	}
	err = io.EOF
	c.readOnce.Do(func() {
		err = c.of.fault.read
		if c.of.fault.slowRead {
			time.Sleep(time.Millisecond)
		}
	})
	return 0, err
}

func (c *faultyConn) Write(b []byte) (int, error) {
	if !c.of.armed.Load() {
		return c.Conn.Write(b)
	}
	err := socketError(syscall.EPIPE)
	c.writeOnce.Do(func() {
		err = c.of.fault.write
		_ = c.Close() // This ends the read.
		if !c.of.fault.slowRead {
			time.Sleep(time.Millisecond)
		}
	})
	if err == nil {
		return len(b), nil
	}
	return 0, err
}

// SetReadDeadline succeeds after the fault, as it does on a socket.
func (c *faultyConn) SetReadDeadline(t time.Time) error {
	_ = c.Conn.SetReadDeadline(t)
	return nil
}

func socketError(errno syscall.Errno) error {
	return &net.OpError{Op: "test", Net: "tcp", Err: os.NewSyscallError("test", errno)}
}

func TestALeaseEndsEarlyOnlyIfTheErrorsOfItsSocketProveAClose(t *testing.T) {
	t.Parallel()
	var (
		reset       = socketError(syscall.ECONNRESET)
		brokenPipe  = socketError(syscall.EPIPE)
		unreachable = socketError(syscall.EHOSTUNREACH)
		timedOut    = socketError(syscall.ETIMEDOUT)
	)
	for name, test := range map[string]struct {
		fault socketFault
		kept  bool
	}{
		"a close":                         {socketFault{read: io.EOF}, false},
		"a write notices a close":         {socketFault{read: io.EOF, write: brokenPipe, slowRead: true}, false},
		"the read gets a reset":           {socketFault{read: reset, write: brokenPipe}, false},
		"the write gets a reset":          {socketFault{read: io.EOF, write: reset, slowRead: true}, false},
		"the read gets a Windows reset":   {socketFault{read: socketError(10054)}, false},
		"the read gets a timeout":         {socketFault{read: timedOut}, true},
		"the read gets no route to host":  {socketFault{read: unreachable, write: brokenPipe}, true},
		"EPIPE overtakes the cause":       {socketFault{read: unreachable, write: brokenPipe, slowRead: true}, true},
		"the write gets no route to host": {socketFault{read: io.EOF, write: unreachable, slowRead: true}, true},
		"EOF overtakes the cause":         {socketFault{read: io.EOF, write: unreachable}, true},
		"the network is unreachable":      {socketFault{read: socketError(syscall.ENETUNREACH)}, true},
		"Windows aborts the connection":   {socketFault{read: socketError(10053)}, true},
		"a keepalive fails on Windows":    {socketFault{read: socketError(10052), write: socketError(10054)}, true},
		"a write times out":               {socketFault{read: io.EOF, write: os.ErrDeadlineExceeded, slowRead: true}, true},
	} {
		for kind, hold := range holderKinds {
			for transport, overTLS := range transports {
				t.Run(name+"/"+kind+"/"+transport, func(t *testing.T) {
					testenv.VirtualTime(t, func(t *testing.T) {
						p := listenOnPipe()
						l := &faultyListener{Listener: p, fault: test.fault}
						s := serveOver(t, overTLS, l, p.Dial)
						hold(s)
						granted := time.Now()
						time.Sleep(time.Second)

						l.armed.Store(true)
						s.mustAcquire("db", "wait=10m")

						held := time.Since(granted).Round(time.Second)
						if test.kept && held != 5*time.Minute {
							t.Errorf("the next holder came after %v, want the TTL of 5m to pass first", held)
						}
						if !test.kept && held > aliveAfter {
							t.Errorf("the next holder came after %v, want it by the next write, within %v",
								held, aliveAfter)
						}
					})
				})
			}
		}
	}
}

// dialRecorder dials over TCP, and remembers the last connection.
type dialRecorder struct {
	net.Dialer
	last *net.TCPConn
}

func (d *dialRecorder) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := d.DialContext(ctx, network, address)
	d.last, _ = conn.(*net.TCPConn)
	return conn, err
}

func listenOnLoopback(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestThePermitOfAKilledHolderIsFreeAtOnce(t *testing.T) {
	t.Parallel()
	for ending, linger := range map[string]int{"close": -1, "reset": 0} {
		for kind, hold := range holderKinds {
			for transport, overTLS := range transports {
				t.Run(ending+"/"+kind+"/"+transport, func(t *testing.T) {
					t.Parallel()
					var client dialRecorder
					s := serveOver(t, overTLS, listenOnLoopback(t), client.dial)
					hold(s)
					if err := client.last.SetLinger(linger); err != nil {
						t.Fatal(err)
					}

					_ = client.last.Close()

					s.awaitFree()
				})
			}
		}
	}
}

func TestAClosedConnectionFreesItsPermitBehindAnotherHTTPServer(t *testing.T) {
	t.Parallel()
	for kind, hold := range holderKinds {
		for transport, overTLS := range transports {
			t.Run(kind+"/"+transport, func(t *testing.T) {
				t.Parallel()
				var client dialRecorder
				s := serveEmbedded(t, overTLS, listenOnLoopback(t), client.dial)
				hold(s)

				_ = client.last.Close()

				s.awaitFree()
			})
		}
	}
}
