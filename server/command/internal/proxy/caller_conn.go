package proxy

// This file limits how long the proxy waits for a caller that stays connected, but neither reads nor sends.

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// lastBytesTimeout is how long the proxy waits for each further byte of a caller to which it has nothing more to send.
const lastBytesTimeout = 5 * time.Second

// sendTimeoutListener gives each write a deadline. A caller that stopped reading would keep its permit for ever, and
// http.Server.WriteTimeout would end healthy streams.
type sendTimeoutListener struct {
	net.Listener
	timeout time.Duration
}

func (l sendTimeoutListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &callerConn{Conn: conn, timeout: l.timeout}, nil
}

type callerConn struct {
	net.Conn
	timeout time.Duration
	// unread is what net/http had buffered when the connection was hijacked.
	unread []byte
	// readsLimited is set by limitReads.
	readsLimited atomic.Bool
}

func (c *callerConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c *callerConn) Read(p []byte) (int, error) {
	if c.readsLimited.Load() {
		c.limitReads() // This restarts the timeout.
	}
	if len(c.unread) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// CloseWrite lets half-closes pass through a tunnel, and an early response reach a caller that is still sending.
// A tunnel calls it after the upstream's last byte, and keeps its permit until a read from the caller fails.
//
// In some protocols the upstream closes its sending side first, and reads on. The timeout begins when the kernel has
// taken the last byte, so a slow reader that sends a ping later is reset, and loses what was still buffered. Waiting
// for delivery would need a different query of the send buffer on each operating system. The middleware cannot do this,
// because a handler may depend on the type of a hijacked connection.
func (c *callerConn) CloseWrite() error {
	c.limitReads()
	if conn, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return errors.ErrUnsupported
}

// limitReads applies lastBytesTimeout to the pending read, and to each later read.
func (c *callerConn) limitReads() {
	c.readsLimited.Store(true)
	_ = c.SetReadDeadline(time.Now().Add(lastBytesTimeout)) // This fails only if the read fails too.
}

type callerConnKey struct{}

func withCallerConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, callerConnKey{}, conn)
}

// limitReadsAfter calls limitReads after a connection's last response. Otherwise net/http would wait indefinitely for
// the rest of a paused upload, and so would a shutdown. The server's ConnContext must be withCallerConn.
func limitReadsAfter(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r)
		if w.Header().Get("Connection") == "close" {
			r.Context().Value(callerConnKey{}).(*callerConn).limitReads()
		}
	})
}
