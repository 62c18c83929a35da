package server

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/parse"
)

const (
	// writeTimeout is the longest time from the end of a request's header to the end of its answer.
	writeTimeout = waitMax + time.Minute
	// streamWriteTimeout is how long the client of a stream or a lease channel has to read what is written to it.
	streamWriteTimeout = 10 * time.Second
	// aliveAfter is the longest time for which the server sends nothing over a lease channel or a stream.
	aliveAfter = 15 * time.Second
)

// errClientLeft is returned when there is nobody to answer.
var errClientLeft = errors.New("the client disconnected")

// statusClientLeft is the status in metrics of a request whose client has left. nginx uses the same number.
const statusClientLeft = 499

// fail answers a request with err, and logs the cause of an internal error.
func (s *Server) fail(w *responseWriter, r *http.Request, err error) {
	if errors.Is(err, errClientLeft) {
		w.NoteClientLeft()
		return
	}
	p := s.presenter.problemOf(err)
	if p.Kind == kindInternal {
		p.RequestID = w.Header().Get("X-Request-Id")
		s.log.Error("request failed",
			"request_id", p.RequestID, "method", r.Method, "route", r.Pattern, "error", p.Unwrap())
	}
	if strings.HasPrefix(r.URL.Path, fleetlockPath) {
		p.Value = cmp.Or(p.Detail, p.Title)
	}
	sendProblem(w, r, p)
}

// sendProblem answers with p, either as JSON (RFC 9457) or as one line of text. It does nothing if another answer has
// begun.
func sendProblem(w *responseWriter, r *http.Request, p *problem) {
	if w.headerSent {
		return
	}
	if w.allowsLargeBody {
		discardBody(w, r)
	}

	h := w.Header()
	p = p.withDeprecated(h)
	switch p.Kind {
	case kindTooManyConnections:
		h.Set("Connection", "close")
	case kindUnauthenticated:
		h.Set("WWW-Authenticate", "Bearer")
	}
	if seconds := p.retryAfter(); seconds > 0 {
		h.Set("Retry-After", strconv.Itoa(seconds))
	}

	if wantsText(r) {
		if p.Place != "" {
			h.Set("Permitd-Place", p.Place)
		}
		line := parse.Printable(strings.Join(strings.Fields(p.Error()), " "))
		// A client that has left needs no answer.
		_ = send(w, p.Status, textType, []byte(line+"\n"))
		return
	}
	_ = send(w, p.Status, problemType, encode(p.withDeprecatedLimit()))
}

// responseWriter wraps the http.ResponseWriter of a request. It records what became of the request, for the metrics and
// the log, and carries what the middleware passes on to the handler.
type responseWriter struct {
	http.ResponseWriter
	// who is auth.Nobody until the token has been checked.
	who    *auth.Principal
	status int
	// headerSent is true once the final response has begun. A 1xx status does not count.
	headerSent bool

	// warnings name the unknown query parameters that a GET has ignored. sendJSON adds them to the answer.
	warnings []string

	// buffers limits each user's memory for large bodies and answers. It is nil until the token has been checked.
	buffers *admission.Buffers
	// releaseUpload is nil unless the request has a large body; see awaitUploadSlot.
	releaseUpload func()
	// allowsLargeBody is true if the body is worth reading before a refusal.
	allowsLargeBody bool
	// refusable is true if send may replace the finished answer by an error, because the user has no buffers left. That
	// is safe only for a request that changes nothing.
	refusable bool
	// onWrite is called before each write of the body. It may be nil.
	onWrite func()
}

// NewResponseWriter wraps w for a request whose token has not been checked yet.
func NewResponseWriter(w http.ResponseWriter) *responseWriter {
	return &responseWriter{ResponseWriter: w, status: http.StatusOK, who: auth.Nobody}
}

// Who returns the request's user, which is auth.Nobody until SetWho is called.
func (rw *responseWriter) Who() *auth.Principal { return rw.who }

// SetWho notes whose token the request has.
func (rw *responseWriter) SetWho(who *auth.Principal) { rw.who = who }

// Status returns the status of the answer, which is statusClientLeft after NoteClientLeft.
func (rw *responseWriter) Status() int { return rw.status }

// NoteClientLeft records that there is nobody to answer.
func (rw *responseWriter) NoteClientLeft() { rw.status = statusClientLeft }

// CountBuffers makes a large body count against the user's quota of buffers. With refusable, so does a large answer,
// which an error replaces if the quota is used up. Call endUpload when the handler has returned.
func (rw *responseWriter) CountBuffers(buffers *admission.Buffers, refusable bool) {
	rw.buffers = buffers
	rw.refusable = refusable
}

// AllowLargeBody makes sendProblem read the rest of a large body first. Call it only for an admitted operator: no other
// request may be large, and an unknown user must not keep the server reading.
func (rw *responseWriter) AllowLargeBody() { rw.allowsLargeBody = true }

// OnWrite has f called before each write of the body.
func (rw *responseWriter) OnWrite(f func()) { rw.onWrite = f }

func (rw *responseWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		rw.status = status
		rw.headerSent = true
	}
	rw.ResponseWriter.WriteHeader(status)
}

func (rw *responseWriter) Write(b []byte) (int, error) {
	rw.headerSent = true
	if rw.onWrite != nil {
		rw.onWrite()
	}
	return rw.ResponseWriter.Write(b)
}

// Unwrap is for http.ResponseController.
func (rw *responseWriter) Unwrap() http.ResponseWriter { return rw.ResponseWriter }

// All responses share these header values, so nobody may change them.
var (
	jsonType    = []string{"application/json"}
	problemType = []string{"application/problem+json"}
	textType    = []string{"text/plain; charset=utf-8"}
	wasmType    = []string{"application/wasm"}
	noStore     = []string{"no-store"}
	noSniff     = []string{"nosniff"}
)

// Clients may read a large answer slowly, but not for ever. A small one fits into the socket's buffer.
const (
	largeAnswerBytes   = 4 << 10
	largeAnswerTimeout = time.Minute
)

// send writes a whole response. The error is errClientLeft, or that of Buffers.Reserve.
func send(w http.ResponseWriter, status int, contentType []string, body []byte) error {
	if rw, ok := w.(*responseWriter); ok && rw.refusable && status == http.StatusOK {
		release, err := rw.buffers.Reserve(rw.who.Name, len(body))
		if err != nil {
			return err
		}
		defer release()
	}
	if len(body) > largeAnswerBytes {
		// This fails only without a connection.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(largeAnswerTimeout))
	}
	h := w.Header()
	h["Content-Type"] = contentType
	h["Content-Length"] = []string{strconv.Itoa(len(body))}
	w.WriteHeader(status)
	if _, err := w.Write(body); err != nil {
		return errClientLeft
	}
	return nil
}

// encode returns v as a line of JSON that is safe to print on a terminal.
func encode(v any) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // Only a bug in one of this package's types can cause this.
	}
	return append(parse.PrintableJSON(text), '\n')
}

// sendJSON answers with a JSON object. If parameters of a GET were ignored, the object gets the member warnings, so v
// must not have it.
func sendJSON(w http.ResponseWriter, status int, v any) error {
	body := encode(v)
	if rw, ok := w.(*responseWriter); ok && rw.warnings != nil {
		warnings := bytes.TrimSpace(encode(rw.warnings))
		unclosed := bytes.TrimSuffix(body, []byte("}\n"))
		body = fmt.Appendf(unclosed, `,"warnings":%s}`+"\n", warnings)
	}
	return send(w, status, jsonType, body)
}

// sendText answers with a line of text, for scripts.
func sendText(w http.ResponseWriter, format string, args ...any) error {
	return send(w, http.StatusOK, textType, fmt.Appendf(nil, format+"\n", args...))
}
