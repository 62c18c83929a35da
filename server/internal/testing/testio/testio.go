// Package testio has the writers, transports and listeners that the tests under server/ share.
package testio

import (
	"bytes"
	"log/slog"
	"net/http"
	"sync"
)

// Buffer collects output. Several goroutines may use it at once, and its zero value is ready.
type Buffer struct {
	mu   sync.Mutex
	data bytes.Buffer
}

// Write appends p, and never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.data.Write(p)
}

// String returns all that was written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.data.String()
}

// Logger returns a logger that writes text lines to the buffer, from the level Info up.
func (b *Buffer) Logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// WriterFunc makes a function an io.Writer.
type WriterFunc func([]byte) (int, error)

// Write calls f.
func (f WriterFunc) Write(p []byte) (int, error) { return f(p) }

// RoundTripperFunc makes a function an [http.RoundTripper].
type RoundTripperFunc func(*http.Request) (*http.Response, error)

// RoundTrip calls f.
func (f RoundTripperFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }
