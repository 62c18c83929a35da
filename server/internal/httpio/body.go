package httpio

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/api"
)

// This file reads the body of a request. It limits the memory and the time that a large or slow body can take.

// Limits of what a client may send.
const (
	// BodyMax is the largest body, in bytes. Definitions and modules of policies may be larger.
	BodyMax = 64 << 10
	// DefinitionMax has room for the bytes of the largest valid definition, which a series of PATCHes can build.
	DefinitionMax = 12 << 20
	// bodyIdleTimeout is the longest pause between two pieces of a body.
	bodyIdleTimeout = 20 * time.Second
	// discardMax is how many bytes of a refused request's body are read and dropped, for at most discardTimeout.
	discardMax     = 32 << 20
	discardTimeout = 10 * time.Second
)

// errTooLarge returns the error for a body of over maxBytes, which is a whole number of KiB or MiB.
func errTooLarge(maxBytes int64) error {
	if maxBytes < 1<<20 {
		return api.NewProblem(api.KindTooLarge, "the body may have up to %d KiB", maxBytes>>10)
	}
	return api.NewProblem(api.KindTooLarge, "the body may have up to %d MiB", maxBytes>>20)
}

// ReadBody reads a body of up to maxBytes. It reads to the end, because only then does net/http notice a disconnect.
//
// Larger bodies pass more checks, so that they cannot use up the memory. The first 4 KiB are simply read. Beyond that,
// the body counts against its user's quota of buffers. Beyond BodyMax, it also waits in awaitUploadMemory.
func ReadBody(c echo.Context, maxBytes int64) ([]byte, error) {
	r := c.Request()
	if r.ContentLength == 0 || r.Body == nil {
		return nil, nil
	}
	if r.ContentLength > maxBytes {
		return nil, errTooLarge(maxBytes)
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, api.BadRequest("Content-Encoding", "send the body uncompressed")
	}
	rc := http.NewResponseController(c.Response())
	if 0 < r.ContentLength && r.ContentLength < admission.BufferUncounted { // Nearly all bodies are like this.
		body := make([]byte, r.ContentLength)
		if _, err := io.ReadFull(idleTimeoutReader{Reader: r.Body, w: c.Response()}, body); err != nil {
			return nil, IncompleteBody()
		}
		_ = rc.SetReadDeadline(time.Time{}) // This clears the deadline that idleTimeoutReader has set.
		return body, nil
	}
	var body bytes.Buffer
	rest := io.LimitReader(idleTimeoutReader{Reader: r.Body, w: c.Response()}, maxBytes+1)
	n, err := body.ReadFrom(io.LimitReader(rest, admission.BufferUncounted))
	if err == nil && n == admission.BufferUncounted {
		if limits := limitsOf(c); limits != nil {
			// Reserve the maximum, since a chunked body does not announce its length.
			release, err := limits.Buffers.Reserve(Principal(c).Name, int(maxBytes))
			if err != nil {
				return nil, err
			}
			defer release()
			if err := limits.awaitUploadMemory(c, &body, rest, maxBytes); err != nil {
				return nil, err
			}
		}
		_, err = body.ReadFrom(rest)
	}
	switch {
	case err != nil:
		return nil, IncompleteBody()
	case int64(body.Len()) > maxBytes:
		return nil, errTooLarge(maxBytes)
	}
	_ = rc.SetReadDeadline(time.Time{})
	if body.Len() > largeAnswerBytes {
		_ = rc.SetWriteDeadline(time.Now().Add(WriteTimeout)) // A slow upload may have used up the time for the answer.
	}
	return body.Bytes(), nil
}

// BufferBody reads a body of up to BodyMax into memory, from where the handler can read it again.
func BufferBody(c echo.Context) error {
	body, err := ReadBody(c, BodyMax)
	if err != nil {
		return err
	}
	c.Request().Body = io.NopCloser(bytes.NewReader(body))
	return nil
}

// discardBody reads and drops the rest of a large body before its request is refused. Closing a connection with unread
// data resets it, and a client that sends everything before it reads, such as Python's urllib, would miss the refusal.
func discardBody(c echo.Context) {
	r := c.Request()
	isSmall := 0 <= r.ContentLength && r.ContentLength <= BodyMax
	waitsForAnswer := r.Header.Get("Expect") != ""
	if isSmall || waitsForAnswer || r.ContentLength > discardMax {
		return
	}
	rc := http.NewResponseController(c.Response())
	// The refusal is sent whether or not these calls work.
	_ = rc.SetReadDeadline(time.Now().Add(discardTimeout))
	if _, err := io.CopyN(io.Discard, r.Body, discardMax+1); errors.Is(err, io.EOF) {
		_ = rc.SetReadDeadline(time.Time{})
	}
}

// IncompleteBody returns the problem of a request whose body broke off.
func IncompleteBody() error {
	return api.BadRequest("", "incomplete request body; send the request again")
}

// awaitUploadMemory makes a body of more than BodyMax wait until memory is reserved for it, and then grows its buffer
// in one step. body has the bytes read so far, and rest has the remainder. The reservation lasts until the handler
// returns, because decoding takes more memory than reading.
//
// Sixteen bodies of 12 MiB need more memory than a small server has, but refusing them would fail a script that uploads
// in parallel. So uploads queue for a sixteenth of the memory limit. A slow sender can delay the others, but only a
// token with the scope operate may send such a large body.
func (limits *Limits) awaitUploadMemory(c echo.Context, body *bytes.Buffer, rest io.Reader, maxBytes int64) error {
	size := c.Request().ContentLength
	if size < 0 {
		// Only reading shows whether a chunked body is large.
		if _, err := body.ReadFrom(io.LimitReader(rest, int64(BodyMax+1-body.Len()))); err != nil {
			return IncompleteBody()
		}
		if body.Len() > BodyMax {
			size = maxBytes
		}
	}
	if size <= BodyMax {
		return nil
	}
	release, err := limits.Buffers.AwaitUpload(c.Request().Context(), size)
	if err != nil {
		return err
	}
	c.Set(releaseUploadKey, release)
	body.Grow(int(size))
	return nil
}

// EndUpload releases the memory that awaitUploadMemory has reserved, if any.
func EndUpload(c echo.Context) {
	if release, ok := c.Get(releaseUploadKey).(func()); ok {
		release()
	}
}

// idleTimeoutReader extends the read deadline with each read, so a slow client has time for as long as it keeps
// sending.
type idleTimeoutReader struct {
	io.Reader
	w http.ResponseWriter
}

func (r idleTimeoutReader) Read(b []byte) (int, error) {
	// This fails only without a connection, in tests.
	_ = http.NewResponseController(r.w).SetReadDeadline(time.Now().Add(bodyIdleTimeout))
	return r.Reader.Read(b)
}
