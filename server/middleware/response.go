package middleware

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"github.com/permitd/permitd/server/internal/exchange"
	"github.com/permitd/permitd/server/internal/usage"
)

const (
	// backoffMax is the longest backoff to ask for. The server cuts it further, to the semaphore's backoff_max.
	backoffMax = time.Hour
	// statusOverloaded is what Anthropic's API answers when it is overloaded.
	statusOverloaded = 529
	// overloadBodyMax is how many bytes of an overload response are searched for its cause and a retry delay.
	overloadBodyMax = 16 << 10
)

// retryDelayField matches the delay in a google.rpc.RetryInfo, which Gemini sends in place of Retry-After.
var retryDelayField = regexp.MustCompile(`"retryDelay"\s*:\s*"([0-9.]+)s"`)

func isOverload(status int) bool {
	return status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable || status == statusOverloaded
}

// responseWriter passes the handler's response on, and records its status, its real cost and any retry delay.
type responseWriter struct {
	http.ResponseWriter
	state   *requestState
	sources []usage.Source
	// countsTokens means that some budget counts a model's tokens.
	countsTokens bool
	// meter is nil until the final status is written.
	meter    *usage.Meter
	written  int64
	hijacked bool
	// brokenAt is when a write to the caller first failed, or zero.
	brokenAt time.Time

	// overloadBody has the start of the body, if the status reports an overload.
	overloadBody []byte
	// outerEncoding is the Content-Encoding of an outer middleware, which compresses what has passed here.
	outerEncoding string

	// begun is closed when the following fields are set.
	begun   chan struct{}
	status  int
	backoff time.Duration
}

func (w *responseWriter) WriteHeader(status int) {
	// The first read of the body makes net/http send 100 Continue too, and the caller must get only one.
	if status == http.StatusContinue && w.state.body.expectsContinue() {
		w.state.body.startAfter(func() { w.ResponseWriter.WriteHeader(status) })
		return
	}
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
	if isOverload(status) {
		w.backoff = retryAfter(w.Header())
	}
	// Close begun last, because keepThenRelease may then set s.request and s.body to nil.
	defer close(w.begun)
	s := w.state
	s.body.allowPauses()
	w.meter = usage.NewMeter(w.ResponseWriter, w.Header(), w.outerEncoding, w.sources, s.hideUsage)
	w.updateAwaitsCost()
	// Without this, net/http would first wait for the rest of the body, and discard it.
	if s.request.ProtoMajor == 1 && !s.body.complete() {
		w.Header().Set("Connection", "close")
	}
}

func (w *responseWriter) Write(p []byte) (int, error) {
	w.begin(http.StatusOK)
	if isOverload(w.status) {
		w.overloadBody = append(w.overloadBody, p[:min(len(p), overloadBodyMax-len(w.overloadBody))]...)
	}
	n, err := w.meter.Write(p)
	w.written += int64(n)
	w.updateAwaitsCost()
	if err := w.hideDisconnect(err); err != nil {
		return n, err
	}
	return len(p), nil
}

// updateAwaitsCost sets Exchange.AwaitsCost. The end of an error response matters too, since only a complete error
// pays no tokens.
func (w *responseWriter) updateAwaitsCost() {
	mayBeFree := w.countsTokens && w.status >= http.StatusMultipleChoices
	w.state.exchange.AwaitsCost.Store(mayBeFree || w.meter.CostAtEnd())
}

// hideDisconnect takes the result of a write to the caller, and returns what the handler is told. A handler stops at
// its first error, and a model's reply states its usage last. So while the cost is awaited, a broken connection stays
// hidden for up to exchange.Linger.
func (w *responseWriter) hideDisconnect(err error) error {
	switch {
	case err == nil:
		return nil
	case w.hijacked, errors.Is(err, http.ErrNotSupported),
		errors.Is(err, http.ErrBodyNotAllowed), errors.Is(err, http.ErrContentLength):
		return err // This is the handler's own mistake.
	case w.brokenAt.IsZero():
		w.brokenAt = time.Now()
	}
	if w.state.exchange.AwaitsCost.Load() && time.Since(w.brokenAt) < exchange.Linger {
		return nil
	}
	return err
}

// broken reports whether a write to the caller has failed.
func (w *responseWriter) broken() bool { return !w.brokenAt.IsZero() }

func (w *responseWriter) Flush() { _ = w.FlushError() }

func (w *responseWriter) FlushError() error {
	w.begin(http.StatusOK)
	return w.hideDisconnect(http.NewResponseController(w.ResponseWriter).Flush())
}

func (w *responseWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	w.hijacked = true
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

func (w *responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// CloseNotify is for frameworks that assert http.CloseNotifier, as Gin does for streams.
func (w *responseWriter) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(w.state.request.Context(), func() { closed <- true })
	return closed
}

// cutShort reports whether the request was aborted before its response was complete. A caller that leaves after the
// last byte, or after the last event of a model's stream, has not aborted its request.
func (w *responseWriter) cutShort(panicked bool) bool {
	switch s := w.state; {
	case s.exchange.Result != exchange.Unknown:
		return s.exchange.Result == exchange.Failed
	case w.meter != nil && w.meter.Final():
		return false
	case panicked, s.body.timedOut():
		return true
	default:
		cancelled := s.request.Context().Err() != nil
		return cancelled && w.Header().Get("Content-Length") != strconv.FormatInt(w.written, 10)
	}
}

// responseSummary is what a response that has ended reports in its headers and its body.
type responseSummary struct {
	// used has the costs, by budget, and roundedUp lists the budgets whose amount was between 0 and 1.
	used      map[string]int64
	roundedUp []string
	// leastTokens is a lower bound of the call's tokens, in case the model's reply reports no usage.
	leastTokens usage.Tokens
	// modelFailed means that the model's reply has ended in an error.
	modelFailed bool
	// workDone means that the backend has probably incurred a cost, even if the request was aborted.
	workDone bool
	// cause and retryDelay describe a refusal. Until Limiter.settle, the delay leaves out responseWriter.backoff.
	cause      usage.Cause
	retryDelay time.Duration
}

// finish ends the response, and returns what it reports.
func (w *responseWriter) finish() (r responseSummary) {
	meter := w.meter
	if meter == nil {
		meter = usage.NewMeter(w.ResponseWriter, w.Header(), w.outerEncoding, w.sources, false /* hideUsage */)
	}
	seen := meter.Seen()
	r.leastTokens = usage.Tokens{Input: max(w.state.estimatedInput, seen.Input), Output: seen.Output}
	r.modelFailed = meter.Failed()
	r.cause, r.retryDelay = readRefusal(w.overloadBody)
	if !w.state.showsEarlierCall() {
		cause, delay := meter.Refusal()
		if cause != usage.CauseNone && w.status == http.StatusOK {
			delay = cmp.Or(retryAfter(w.Header()), delay) // Azure names the delay in the head of the stream.
		}
		r.cause = max(r.cause, cause)
		r.retryDelay = cmp.Or(r.retryDelay, min(delay, backoffMax))
	}
	callerLeft := w.broken() || w.state.body.source.Context().Err() != nil
	replyBrokeOff := w.status == http.StatusOK && meter.CostAtEnd() && !meter.WholeObject()
	r.workDone = seen.Output > 0 || replyBrokeOff || (callerLeft && w.state.body.complete())
	// An error may only report that the handler was cancelled, which does not make the call free.
	onlyUndelivered := callerLeft && meter.WholeObject() && !meter.Failed()
	r.used = meter.Finish(w.Header(), w.state.aborted && !onlyUndelivered)
	r.roundedUp = meter.RoundedUp()
	return r
}

// readRefusal reads the cause and the delay in the start of a body, which may be compressed with gzip. The delay is 0
// if there is none.
func readRefusal(body []byte) (usage.Cause, time.Duration) {
	if len(body) == 0 {
		return usage.CauseNone, 0
	}
	if unzipped, err := gzip.NewReader(bytes.NewReader(body)); err == nil {
		body, _ = io.ReadAll(io.LimitReader(unzipped, overloadBodyMax)) // The start of a truncated body will do.
	}
	cause, delay := usage.ReadError(body)
	if match := retryDelayField.FindSubmatch(body); match != nil {
		delay = retryAfter(http.Header{"Retry-After": {string(match[1])}})
	}
	return cause, min(delay, backoffMax)
}

// retryAfter reads Retry-After-Ms, or Retry-After in seconds or as a date. It returns 0 if neither is valid.
func retryAfter(h http.Header) time.Duration {
	if ms, err := strconv.ParseFloat(h.Get("Retry-After-Ms"), 64); err == nil && ms > 0 {
		return time.Duration(min(ms*float64(time.Millisecond), float64(backoffMax)))
	}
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
