package middleware

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"
)

const (
	headersMax  = 32          // with valueMax, within the server's limits for attributes
	valueMax    = 200         // bytes of an attribute
	bodyTimeout = time.Minute // for a body that fits the buffer to arrive, and for the next bytes of any other
)

var (
	headerName     = regexp.MustCompile(`^[A-Za-z0-9_-]{1,128}$`)
	credentialName = regexp.MustCompile(`(auth|authorization|cookie|key|password|secret|token)$`)
)

// ErrIncompleteBody is what a handler reads from a request body of which nothing arrives for a minute before the response has begun.
var ErrIncompleteBody = errors.New("the request body did not arrive completely")

// headerAttribute is a request header that becomes an attribute.
type headerAttribute struct {
	name   string // in lower case
	secret bool
}

// parseHeaders puts secret headers last, so that one which is named twice is hashed.
func parseHeaders(plain, secret []string) (headers []headerAttribute, err error) {
	for i, given := range slices.Concat(plain, secret) {
		switch name := strings.ToLower(given); {
		case i == headersMax:
			return nil, fmt.Errorf("at most %d headers can become attributes", headersMax)
		case !headerName.MatchString(name):
			return nil, fmt.Errorf("%q is not the name of a header, like X-Tenant", given)
		case slices.Contains([]string{"method", "path", "client_address", "content_length"}, name):
			return nil, fmt.Errorf("the header %s would replace the built-in attribute of that name", given)
		default:
			headers = append(headers, headerAttribute{name, i >= len(plain) || credentialName.MatchString(name)})
		}
	}
	return headers, nil
}

// attributes describes a request to policies and shares.
func (l *Limiter) attributes(r *http.Request) map[string]string {
	a := map[string]string{}
	maps.Copy(a, l.cfg.Request.Attributes)
	address, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil { // an outer middleware has set it, without a port
		address = r.RemoteAddr
	}
	a["method"], a["path"], a["client_address"] = sanitize(r.Method), sanitize(path.Clean("/"+r.URL.Path)), sanitize(address)
	if r.ContentLength >= 0 {
		a["content_length"] = strconv.FormatInt(r.ContentLength, 10)
	}
	for _, h := range l.headers {
		value := r.Header.Get(h.name)
		if h.name == "host" { // net/http takes it out of the headers
			value = r.Host
		}
		switch {
		case value == "":
		case h.secret:
			a[h.name] = hash(value)
		default:
			a[h.name] = sanitize(value)
		}
	}
	return a
}

// hash returns the first 16 hex digits of a value's SHA-256.
func hash(value string) string {
	sum := sha256.Sum256([]byte(value))
	return hex.EncodeToString(sum[:8])
}

// sanitize makes any value a valid attribute. One that had to change ends in its hash, so that different values stay different.
func sanitize(value string) string {
	if len(value) <= valueMax && utf8.ValidString(value) && !strings.ContainsFunc(value, unicode.IsControl) {
		return value
	}
	suffix := "~" + hash(value)
	prefix := strings.ToValidUTF8(value[:min(len(value), valueMax-len(suffix))], "")
	return strings.Join(strings.FieldsFunc(prefix, unicode.IsControl), "") + suffix
}

// requestBody reads a body ahead of the handler, by up to bufferMax: net/http notices that a caller has left only once it has read the
// whole body. What has arrived is available at once, so a streamed body still streams.
type requestBody struct {
	source  *http.Request
	trailer http.Header // the handler's copy; net/http writes to the source's while the body is read

	mu      sync.Mutex // guards what follows
	changed sync.Cond
	buffer  bytes.Buffer
	err     error // of the source
	closed  bool
	duplex  bool // the response has begun, so the caller may pause
	stalled bool
}

// readAhead returns a copy of r with ctx, whose body is read ahead from start on.
func readAhead(ctx context.Context, r *http.Request) (*http.Request, *requestBody) {
	b := &requestBody{source: r, trailer: r.Trailer.Clone()}
	b.changed.L = &b.mu
	r = r.WithContext(ctx)
	if r.Body == nil || r.Body == http.NoBody {
		b.err = io.EOF
	} else {
		r.Body, r.Trailer = b, b.trailer
	}
	return r, b
}

// start begins to read. It waits for a body that is known to fit, so that a slow upload holds no permit.
func (b *requestBody) start(r *http.Request) error {
	if b.complete() {
		return nil
	}
	filled := make(chan struct{})
	go b.fill(sync.OnceFunc(func() { close(filled) }))
	if r.ContentLength < 0 || r.ContentLength > bufferMax {
		return nil
	}
	select {
	case <-filled: // an error of the source is for the handler to read; if the caller has left, the context has ended
		return nil
	case <-r.Context().Done():
		return r.Context().Err()
	case <-time.After(bodyTimeout):
		return ErrIncompleteBody
	}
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
		for err == nil && b.buffer.Len() > bufferMax && !b.closed {
			filled() // a body that an outer middleware decompresses is longer than its Content-Length
			b.changed.Wait()
		}
		more = err == nil && !b.closed
		b.mu.Unlock()
	}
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
	case b.trailer != nil:
		maps.Copy(b.trailer, b.source.Trailer)
	}
	return 0, b.err
}

func (b *requestBody) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.changed.Broadcast()
	return nil
}
