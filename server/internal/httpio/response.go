// Package httpio reads HTTP requests and writes their answers, in the same way for all handlers of the server.
//
// A handler is a [Handler]. It calls [Decode] for its parameters, and then [SendJSON], or it returns an error.
//
//	request.go    parameters and bodies, with their limits
//	caller.go     the token and the address of a request
//	accept.go     the format that a client prefers
//	response.go   answers and problems
//	guest.go      the redaction of what a guest reads
//	pages.go      lists that come in pages
//	writer.go     the http.ResponseWriter that the middleware passes to a handler
//	websocket.go  the upgrade to a WebSocket, for clients and other servers
package httpio

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/parse"
	"github.com/permitd/permitd/server/internal/ratelimit"
)

// Handler serves a request, and who is its user. An error that it returns is sent as a problem, the JSON of RFC 9457.
type Handler func(w http.ResponseWriter, r *http.Request, who *auth.Principal) error

const (
	// WriteTimeout is the longest time from the end of a request's header to the end of its answer.
	WriteTimeout = api.WaitMax + time.Minute
	// StreamWriteTimeout is how long the client of a stream or a lease channel has to read what is written to it.
	StreamWriteTimeout = 10 * time.Second
	// AliveAfter is the longest time for which the server sends nothing over a lease channel or a stream.
	AliveAfter = 15 * time.Second
)

// ErrClientLeft is returned when there is nobody to answer.
var ErrClientLeft = errors.New("the client disconnected")

// StatusClientLeft is the status in metrics of a request whose client has left. nginx uses the same number.
const StatusClientLeft = 499

// SendProblem answers with p, either as JSON (RFC 9457) or as one line of text. It does nothing if another answer has
// begun.
func SendProblem(w *ResponseWriter, r *http.Request, p *api.Problem) {
	if w.headerSent {
		return
	}
	if w.allowsLargeBody {
		discardBody(w, r)
	}

	h := w.Header()
	switch p.Kind {
	case api.KindTooManyConnections:
		h.Set("Connection", "close")
	case api.KindUnauthenticated:
		h.Set("WWW-Authenticate", "Bearer")
	}
	if seconds := p.RetryAfter(); seconds > 0 {
		ratelimit.SetRetryAfter(h, 1000*int64(seconds))
	}

	if WantsText(r) {
		if p.Place != "" {
			h.Set("Permitd-Place", p.Place)
		}
		line := parse.Printable(strings.Join(strings.Fields(p.Error()), " "))
		// A client that has left needs no answer.
		_ = Send(w, p.Status, TextType, []byte(line+"\n"))
		return
	}
	_ = Send(w, p.Status, problemType, api.Encode(p))
}

// All responses share these header values, so nobody may change them.
var (
	JSONType    = []string{"application/json"}
	problemType = []string{"application/problem+json"}
	TextType    = []string{"text/plain; charset=utf-8"}
	WasmType    = []string{"application/wasm"}
	NoStore     = []string{"no-store"}
	NoSniff     = []string{"nosniff"}
)

// Clients may read a large answer slowly, but not for ever. A small one fits into the socket's buffer.
const (
	largeAnswerBytes   = 4 << 10
	largeAnswerTimeout = time.Minute
)

// Send writes a whole response. The error is ErrClientLeft, or that of Buffers.Reserve.
func Send(w http.ResponseWriter, status int, contentType []string, body []byte) error {
	if rw, ok := w.(*ResponseWriter); ok && rw.refusable && status == http.StatusOK {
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
		return ErrClientLeft
	}
	return nil
}

// SendJSON answers with a JSON object. If parameters of a GET were ignored, the object gets the member warnings, so v
// must not have it.
func SendJSON(w http.ResponseWriter, status int, v any) error {
	body := api.Encode(v)
	if rw, ok := w.(*ResponseWriter); ok && rw.warnings != nil {
		warnings := bytes.TrimSpace(api.Encode(rw.warnings))
		unclosed := bytes.TrimSuffix(body, []byte("}\n"))
		body = fmt.Appendf(unclosed, `,"warnings":%s}`+"\n", warnings)
	}
	return Send(w, status, JSONType, body)
}

// SendText answers with a line of text, for scripts.
func SendText(w http.ResponseWriter, format string, args ...any) error {
	return Send(w, http.StatusOK, TextType, fmt.Appendf(nil, format+"\n", args...))
}
