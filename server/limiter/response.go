package limiter

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"runtime"
	"sync"
)

// responseWriter is the response of a Handler with a concurrency. It passes nothing on once the permit is lost, and
// keeps the permit for a hijacked connection.
type responseWriter struct {
	http.ResponseWriter
	admission *Admission
	begun     bool
	hijacked  bool
}

// begin notes that something is sent, unless the permit is lost.
func (w *responseWriter) begin() error {
	err := w.admission.lost()
	w.begun = w.begun || err == nil
	return err
}

func (w *responseWriter) WriteHeader(status int) {
	if w.begin() == nil {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	if err := w.begin(); err != nil {
		return 0, err
	}
	return w.ResponseWriter.Write(p)
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	if err := w.begin(); err != nil {
		return err
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// CloseNotify is for frameworks that assert http.CloseNotifier, as Gin does for streams.
func (w *responseWriter) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(w.admission.ctx, func() { closed <- true })
	return closed
}

// Hijack lets the connection hold the permit too, since a WebSocket often outlives the handler that has accepted it.
func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffers, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err != nil {
		return conn, buffers, err
	}
	w.hijacked = true
	var joined []*part
	for _, p := range w.admission.parts {
		if p.join() {
			joined = append(joined, p)
		}
		if p.hasConcurrency() {
			p.onLoss(func(error) { _ = conn.Close() })
		}
	}
	held := &heldConn{Conn: conn, leave: sync.OnceFunc(func() {
		for _, p := range joined {
			p.leave()
		}
	})}
	// A connection that the program drops without closing it must not keep its permit for ever.
	runtime.AddCleanup(held, func(leave func()) { leave() }, held.leave)
	return held, buffers, nil
}

// finish keeps a response from looking complete if the permit was lost. The handler must have returned. A handler that
// sees its context end usually just returns, and net/http would then end the body normally. Admit cannot do this,
// because it does not see the handler return.
func (w *responseWriter) finish() {
	cause := w.admission.lost()
	if cause == nil || w.hijacked {
		return
	}
	w.admission.parts[0].limiter.warn("a limiter cuts a response off", "error", cause)
	switch {
	case !w.begun:
		sendProblem(w.ResponseWriter, http.StatusInternalServerError)
	case w.admission.ctx.Value(http.ServerContextKey) != nil: // Without a server, as in a test, nobody would recover.
		panic(http.ErrAbortHandler)
	}
}

// heldConn is a hijacked connection that holds a permit until it is closed.
type heldConn struct {
	net.Conn
	leave func()
}

func (c *heldConn) Close() error {
	defer c.leave()
	return c.Conn.Close()
}

// CloseWrite passes a half-close on, as a reverse proxy needs it to. The connection keeps its permit.
func (c *heldConn) CloseWrite() error {
	if conn, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return conn.CloseWrite()
	}
	return errors.ErrUnsupported
}
