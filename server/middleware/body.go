package middleware

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// readAheadBytesMax is how many bytes of a request body are read ahead.
	readAheadBytesMax = 1 << 20
	// socketBytesMax is about how many bytes the sockets of a connection hold.
	socketBytesMax = 8 << 20
	// bodyTimeout is how long a body that fits the buffer may take to arrive. For any other body, it is the longest
	// wait for the next bytes.
	bodyTimeout = time.Minute
	// closeWait gives net/http time to see a close that came right behind a body.
	closeWait = 10 * time.Millisecond
)

// ErrIncompleteBody is what a handler reads from a request body of which nothing arrives for a minute before the
// response has begun.
var ErrIncompleteBody = errors.New("the request body did not arrive completely")

// requestBody reads a body ahead of the handler, by up to readAheadBytesMax: net/http notices that a caller has left
// only once it has read the whole body. What has arrived is available at once, so a streamed body still streams.
type requestBody struct {
	// source is the original request. net/http writes to its Trailer while the body is read.
	source *http.Request
	// request is the handler's copy of source.
	request *http.Request
	started sync.Once
	// filled is closed when the body has ended or the buffer is full.
	filled chan struct{}

	// mu guards what follows.
	mu      sync.Mutex
	changed sync.Cond
	buffer  bytes.Buffer
	// err is the error that ended the source, which is io.EOF for a complete body.
	err    error
	closed bool
	// duplex means that the response has begun. The caller may then pause its upload for as long as it likes.
	duplex bool
	// stalled means that a Read has waited for bodyTimeout in vain.
	stalled bool
	// extra is how many bytes the buffer may have beyond readAheadBytesMax.
	extra int
	// uncount subtracts the bytes that checkCallerLeft has buffered from Limiter.buffered. It may be nil.
	uncount func()
}

// readAhead returns a copy of r with ctx and a requestBody. Nothing is read until requestBody.start is called.
func readAhead(ctx context.Context, r *http.Request) (*http.Request, *requestBody) {
	b := &requestBody{source: r, request: r.WithContext(ctx)}
	b.changed.L = &b.mu
	if r.Body == nil || r.Body == http.NoBody {
		b.err = io.EOF
	} else {
		b.request.Body = b
		b.request.Trailer = r.Trailer.Clone()
		b.filled = make(chan struct{})
	}
	return b.request, b
}

// start begins to read, which makes net/http answer Expect: 100-continue.
func (b *requestBody) start() { b.startAfter(func() {}) }

// startAfter calls first and begins to read, unless it has begun before.
func (b *requestBody) startAfter(first func()) {
	b.started.Do(func() {
		first()
		if b.filled != nil {
			go b.fill(sync.OnceFunc(func() { close(b.filled) }))
		}
	})
}

// expectsContinue reports whether the caller sends the body only when it is asked for it.
func (b *requestBody) expectsContinue() bool {
	return b.filled != nil && strings.EqualFold(b.source.Header.Get("Expect"), "100-continue")
}

// await begins to read. If Content-Length says that the body fits the buffer, await waits for all of it, so that a slow
// upload holds no permit. With Expect: 100-continue it does nothing, since the handler may not want the body.
func (b *requestBody) await() error {
	if b.filled == nil || b.expectsContinue() {
		return nil
	}
	b.start()
	if b.source.ContentLength < 0 || b.source.ContentLength > readAheadBytesMax {
		return nil
	}
	select {
	case <-b.filled:
	case <-b.source.Context().Done():
		select {
		case <-b.filled:
		case <-time.After(halfCloseWait):
		}
	case <-time.After(bodyTimeout):
		return ErrIncompleteBody
	}
	if b.complete() {
		return nil
	}
	return b.source.Context().Err() // any other error of the source is for the handler to read
}

// fill reads the source until its end or Close. net/http interrupts a read that is pending when the handler returns.
func (b *requestBody) fill(filled func()) {
	defer filled()
	chunk := make([]byte, 16<<10)
	for more := true; more; {
		n, err := b.source.Body.Read(chunk)
		b.mu.Lock()
		b.buffer.Write(chunk[:n])
		b.err = err
		b.changed.Broadcast()
		for err == nil && b.buffer.Len() > readAheadBytesMax+b.extra && !b.closed {
			filled() // This ends await, if an outer middleware has decompressed the body beyond its Content-Length.
			b.changed.Wait()
		}
		more = err == nil && !b.closed
		b.mu.Unlock()
	}
}

// checkCallerLeft returns an error if the caller has disconnected unnoticed while the buffer was full.
//
// Say a caller sends 3 MiB, and gives up while it waits for a permit. The buffer has 1 MiB, and the close is stuck
// behind the 2 MiB in the sockets. So checkCallerLeft reads up to socketBytesMax more, for at most halfCloseWait. These
// bytes count in total until Close. The check is skipped if total could exceed bufferedBytesMax.
//
// Without the check, callers that gave up long ago would each use a permit, and starve those that still wait. Cutting
// their upload short would not help, because Flask under gunicorn processes the part as if it were the whole body.
func (b *requestBody) checkCallerLeft(total *atomic.Int64) error {
	b.mu.Lock()
	full := b.buffer.Len() > readAheadBytesMax
	b.mu.Unlock()
	if !full {
		return nil
	}
	// Reserve the most that may be read, until the real number is known.
	defer total.Add(-socketBytesMax)
	if total.Add(socketBytesMax) > bufferedBytesMax {
		return nil
	}
	b.setExtra(socketBytesMax)
	defer b.setExtra(0)
	defer time.AfterFunc(halfCloseWait, func() { b.setExtra(0) }).Stop()
	b.mu.Lock()
	for b.err == nil && b.buffer.Len() <= readAheadBytesMax+b.extra {
		b.changed.Wait()
	}
	grown := int64(b.buffer.Len() - readAheadBytesMax)
	total.Add(grown)
	b.uncount = sync.OnceFunc(func() { total.Add(-grown) })
	b.mu.Unlock()
	caller := b.source.Context()
	select {
	case <-caller.Done():
	case <-time.After(closeWait):
	}
	return caller.Err()
}

func (b *requestBody) setExtra(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.extra = bytes
	b.changed.Broadcast()
}

// shrink frees the part of the buffer that has been read, so that a waiting call does not keep its body twice.
func (b *requestBody) shrink() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.buffer = *bytes.NewBuffer(bytes.Clone(b.buffer.Bytes()))
}

// complete reports whether the whole body has arrived.
func (b *requestBody) complete() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Is(b.err, io.EOF)
}

// allowPauses ends the timeout of Read.
func (b *requestBody) allowPauses() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.duplex = true
}

func (b *requestBody) timeOut() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stalled = b.stalled || !b.duplex
	b.changed.Broadcast()
}

func (b *requestBody) timedOut() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.stalled
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.start()
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.buffer.Len() == 0 && b.err == nil && !b.closed && !b.stalled {
		timeout := time.AfterFunc(bodyTimeout, b.timeOut)
		b.changed.Wait()
		timeout.Stop()
	}
	switch {
	case b.stalled:
		return 0, ErrIncompleteBody
	case b.buffer.Len() > 0:
		b.changed.Broadcast()
		return b.buffer.Read(p)
	case b.err == nil:
		return 0, http.ErrBodyReadAfterClose
	case b.request.Trailer != nil:
		maps.Copy(b.request.Trailer, b.source.Trailer)
	case b.source.Trailer != nil: // The caller has sent trailers without announcing them.
		b.request.Trailer = b.source.Trailer.Clone()
	}
	return 0, b.err
}

func (b *requestBody) Close() error {
	b.started.Do(func() {}) // From here on, start does nothing.
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	if b.uncount != nil {
		b.uncount()
	}
	if b.buffer.Len() == 0 {
		b.buffer = bytes.Buffer{} // This frees the memory that is no longer counted.
	}
	b.changed.Broadcast()
	return nil
}
