package httpio

import (
	"bytes"
	"net/http"

	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/auth"
)

// ResponseWriter wraps the http.ResponseWriter of a request. It records what became of the request, for the metrics and
// the log, and carries what the middleware passes on to the handler.
type ResponseWriter struct {
	http.ResponseWriter
	// who is auth.Nobody until the token has been checked.
	who    *auth.Principal
	status int
	// headerSent is true once the final response has begun. A 1xx status does not count.
	headerSent bool

	// warnings name the unknown query parameters that a GET has ignored. SendJSON adds them to the answer.
	warnings []string

	// buffers limits each user's memory for large bodies and answers. It is nil until the token has been checked.
	buffers *admission.Buffers
	// releaseUpload is nil unless the request has a large body; see awaitUploadMemory.
	releaseUpload func()
	// allowsLargeBody is true if the body is worth reading before a refusal.
	allowsLargeBody bool
	// refusable is true if Send may replace the finished answer by an error, because the user has no buffers left. That
	// is safe only for a request that changes nothing.
	refusable bool
	// onWrite is called before each write of the body. It may be nil.
	onWrite func()
}

// NewResponseWriter wraps w for a request whose token has not been checked yet.
func NewResponseWriter(w http.ResponseWriter) *ResponseWriter {
	return &ResponseWriter{ResponseWriter: w, status: http.StatusOK, who: auth.Nobody}
}

// Who returns the request's user, which is auth.Nobody until SetWho is called.
func (rw *ResponseWriter) Who() *auth.Principal { return rw.who }

// SetWho notes whose token the request has.
func (rw *ResponseWriter) SetWho(who *auth.Principal) { rw.who = who }

// Status returns the status of the answer, which is StatusClientLeft after NoteClientLeft.
func (rw *ResponseWriter) Status() int { return rw.status }

// NoteClientLeft records that there is nobody to answer.
func (rw *ResponseWriter) NoteClientLeft() { rw.status = StatusClientLeft }

// CountBuffers makes a large body count against the user's quota of buffers. With refusable, so does a large answer,
// which an error replaces if the quota is used up. Call EndUpload when the handler has returned.
func (rw *ResponseWriter) CountBuffers(buffers *admission.Buffers, refusable bool) {
	rw.buffers = buffers
	rw.refusable = refusable
}

// AllowLargeBody makes SendProblem read the rest of a large body first. Call it only for an admitted operator: no other
// request may be large, and an unknown user must not keep the server reading.
func (rw *ResponseWriter) AllowLargeBody() { rw.allowsLargeBody = true }

// OnWrite has f called before each write of the body.
func (rw *ResponseWriter) OnWrite(f func()) { rw.onWrite = f }

func (rw *ResponseWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		rw.status = status
		rw.headerSent = true
	}
	rw.ResponseWriter.WriteHeader(status)
}

func (rw *ResponseWriter) Write(b []byte) (int, error) {
	rw.headerSent = true
	if rw.onWrite != nil {
		rw.onWrite()
	}
	return rw.ResponseWriter.Write(b)
}

// Unwrap is for http.ResponseController.
func (rw *ResponseWriter) Unwrap() http.ResponseWriter { return rw.ResponseWriter }

// ResponseBuffer is an http.ResponseWriter that keeps the answer in memory.
type ResponseBuffer struct {
	header http.Header
	status int
	body   bytes.Buffer
}

// NewResponseBuffer returns an empty buffer, for a request that this server makes itself.
func NewResponseBuffer() *ResponseBuffer { return &ResponseBuffer{header: http.Header{}} }

// Status returns the status that was written, or 0.
func (b *ResponseBuffer) Status() int { return b.status }

// Body returns what was written.
func (b *ResponseBuffer) Body() []byte { return b.body.Bytes() }

func (b *ResponseBuffer) Header() http.Header { return b.header }

func (b *ResponseBuffer) WriteHeader(status int) { b.status = status }

func (b *ResponseBuffer) Write(p []byte) (int, error) { return b.body.Write(p) }
