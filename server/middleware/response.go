package middleware

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"mime"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	usedMax    = 1 << 53   // the largest amount of a budget
	backoffMax = time.Hour // the server cuts it further, to the semaphore's backoff_max
)

// responseWriter watches a response pass. It delays nothing.
type responseWriter struct {
	http.ResponseWriter
	request *http.Request
	body    *requestBody
	usage   usageMeter
	status  int
	written int64
}

func (w *responseWriter) WriteHeader(status int) {
	if status >= http.StatusOK {
		w.begin(status)
	}
	w.ResponseWriter.WriteHeader(status)
}

// begin notes the final status, before the headers are sent.
func (w *responseWriter) begin(status int) {
	if w.status != 0 {
		return
	}
	w.status = status
	w.body.allowPauses()
	w.usage.begin(w.Header().Get("Content-Type"))
	if w.request.ProtoMajor == 1 && !w.body.complete() { // or net/http would first wait for the rest of the body, and discard it
		w.Header().Set("Connection", "close")
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.begin(http.StatusOK)
	n, err := w.ResponseWriter.Write(p)
	w.written += int64(n)
	w.usage.write(p)
	return n, err
}

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	w.begin(http.StatusOK)
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.status = http.StatusSwitchingProtocols
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// aborted reports whether the work behind the response may still go on. A caller that leaves after the last byte aborts nothing.
func (w *responseWriter) aborted() bool {
	switch w.status {
	case http.StatusSwitchingProtocols, http.StatusBadGateway, http.StatusGatewayTimeout:
		return true
	}
	return w.body.timedOut() || w.request.Context().Err() != nil && w.Header().Get("Content-Length") != strconv.FormatInt(w.written, 10)
}

// retryAfter reads Retry-After, in seconds or as a date. 0: there is no valid one.
func retryAfter(h http.Header) time.Duration {
	value := h.Get("Retry-After")
	if seconds, err := strconv.ParseFloat(value, 64); err == nil && seconds > 0 {
		return time.Duration(min(seconds, backoffMax.Seconds()) * float64(time.Second))
	}
	until, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(h.Get("Date")) // the sender's clock may differ from ours
	if err != nil {
		now = time.Now()
	}
	return min(max(0, until.Sub(now)), backoffMax)
}

// usageSource says where a response has the real cost in a budget: in a header, or in a JSON field.
type usageSource struct {
	budget, header string
	field          []string
}

func parseUsageSources(used map[string]string) (sources []usageSource, err error) {
	for budget, source := range used {
		kind, name, _ := strings.Cut(source, ":")
		switch field := strings.Split(name, "."); {
		case budget != "" && kind == "header" && headerName.MatchString(name):
			sources = append(sources, usageSource{budget: budget, header: http.CanonicalHeaderKey(name)})
		case budget != "" && kind == "json" && !slices.Contains(field, ""):
			sources = append(sources, usageSource{budget: budget, field: field})
		default:
			return nil, fmt.Errorf("invalid source of usage %q: write it like tokens=header:X-Tokens or tokens=json:usage.total_tokens", budget+"="+source)
		}
	}
	return sources, nil
}

// framing is how a response body divides into JSON documents.
type framing int

const (
	framingNone framing = iota // it is not searched
	framingWhole
	framingLines
	framingEvents
)

// usageMeter finds the real cost in a response. The zero value finds none.
type usageMeter struct {
	sources     []usageSource
	searchBody  bool
	framing     framing
	line, event []byte // so far; longer than bufferMax if they were cut
	afterCR     bool
	used        map[string]int64
}

// newUsageMeter also asks for an uncompressed response to r, if its body is to be searched.
func newUsageMeter(sources []usageSource, r *http.Request) usageMeter {
	m := usageMeter{sources: sources, used: map[string]int64{}}
	if m.searchBody = slices.ContainsFunc(sources, func(s usageSource) bool { return s.field != nil }); m.searchBody {
		r.Header = r.Header.Clone()
		r.Header.Set("Accept-Encoding", "identity")
	}
	return m
}

func (m *usageMeter) begin(contentType string) {
	if !m.searchBody {
		return
	}
	switch mediaType, _, _ := mime.ParseMediaType(contentType); mediaType {
	case "text/event-stream":
		m.framing = framingEvents
	case "application/x-ndjson", "application/ndjson", "application/jsonl":
		m.framing = framingLines
	default:
		m.framing = framingWhole
	}
}

func (m *usageMeter) write(p []byte) {
	if m.framing == framingWhole {
		m.line = appendBounded(m.line, p)
		return
	}
	for m.framing != framingNone && len(p) > 0 {
		end := bytes.IndexAny(p, "\r\n")
		if end < 0 {
			m.line, m.afterCR = appendBounded(m.line, p), false
			return
		}
		if !m.afterCR || p[0] != '\n' { // CR LF ends one line
			m.line = appendBounded(m.line, p[:end])
			m.endLine()
		}
		m.afterCR, p = p[end] == '\r', p[end+1:]
	}
}

func appendBounded(buffer, p []byte) []byte {
	return append(buffer, p[:min(len(p), bufferMax+1-len(buffer))]...)
}

func (m *usageMeter) endLine() {
	switch data, isData := bytes.CutPrefix(m.line, []byte("data:")); {
	case m.framing != framingEvents:
		m.search(m.line)
	case isData:
		m.event = appendBounded(appendBounded(m.event, data), []byte("\n"))
	case len(m.line) == 0:
		m.search(m.event)
		m.event = m.event[:0]
	}
	m.line = m.line[:0]
}

func (m *usageMeter) search(document []byte) {
	for _, s := range m.sources {
		if s.field == nil || len(document) > bufferMax || !bytes.Contains(document, []byte(s.field[len(s.field)-1])) {
			continue // most events are not parsed
		}
		value := document
		for _, name := range s.field {
			var object map[string]json.RawMessage
			_ = json.Unmarshal(value, &object) // what is no object has no fields
			value = object[name]
		}
		m.note(s.budget, strings.Trim(string(value), `"`))
	}
}

// note takes an amount if it is valid, rounded up.
func (m *usageMeter) note(budget, amount string) {
	if n, err := strconv.ParseFloat(amount, 64); err == nil && n >= 0 && n <= usedMax {
		m.used[budget] = int64(math.Ceil(n))
	}
}

// finish returns the amounts found, by budget. h has the response's headers and trailers.
func (m *usageMeter) finish(h http.Header) map[string]int64 {
	m.endLine()
	m.search(m.event)
	for _, s := range m.sources {
		if s.header != "" {
			m.note(s.budget, cmp.Or(h.Get(http.TrailerPrefix+s.header), h.Get(s.header)))
		}
	}
	return m.used
}
