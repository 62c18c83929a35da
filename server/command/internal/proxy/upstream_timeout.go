package proxy

// This file has Config.HeaderTimeout. The transport's own ResponseHeaderTimeout begins only when the whole request is
// written, which never happens if the upstream stops reading. So this timeout begins with the connection, and again
// with each piece of the request. It stands still while the proxy waits for the caller's next piece.

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync"
	"time"
)

// timeoutError says that the upstream has neither read nor answered in time. os.IsTimeout recognises it.
type timeoutError struct{}

func (timeoutError) Error() string { return "net/http: timeout awaiting response headers" }
func (timeoutError) Timeout() bool { return true }

// timeoutTransport cancels a request if the upstream takes nothing of it and begins no response within the timeout.
type timeoutTransport struct {
	transport http.RoundTripper
	timeout   time.Duration
}

// RoundTrip needs a request whose context ends after the response.
func (t timeoutTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	timer := &upstreamTimer{timeout: t.timeout, timer: time.AfterFunc(t.timeout, func() { cancel(timeoutError{}) })}
	defer timer.end()
	r = r.WithContext(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		// Connecting and waiting for 100 Continue have their own timeouts.
		GetConn:         func(string) { timer.pause() },
		Wait100Continue: timer.pause,
		GotConn:         func(httptrace.GotConnInfo) { timer.restart() },
		WroteRequest:    func(httptrace.WroteRequestInfo) { timer.restart() },
	}))
	if r.Body != nil {
		r.Body = timedBody{r.Body, timer}
	}
	response, err := t.transport.RoundTrip(r)
	// HTTP/2 does not return the cause of a cancellation.
	if err != nil && errors.Is(context.Cause(ctx), timeoutError{}) {
		return nil, timeoutError{}
	}
	return response, err
}

// upstreamTimer runs while the proxy waits for the upstream. It is safe for concurrent use.
type upstreamTimer struct {
	timeout time.Duration
	timer   *time.Timer
	// mu guards ended, which keeps the timer off if an upload goes on after the response has begun.
	mu    sync.Mutex
	ended bool
}

func (t *upstreamTimer) pause() { t.timer.Stop() }

func (t *upstreamTimer) restart() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.ended {
		t.timer.Reset(t.timeout)
	}
}

func (t *upstreamTimer) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = true
	t.timer.Stop()
}

// timedBody is the body of a request. The transport reads a piece when the upstream has taken the previous piece.
type timedBody struct {
	io.ReadCloser
	timer *upstreamTimer
}

func (b timedBody) Read(p []byte) (int, error) {
	b.timer.pause()
	defer b.timer.restart()
	// HTTP/2 asks for up to 512 KiB, which would hide the progress of a slow upstream.
	return b.ReadCloser.Read(p[:min(len(p), copyBufferSize)])
}
