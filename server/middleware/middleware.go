// Package middleware limits an HTTP handler by a permitd semaphore, across any number of processes.
//
//	limiter, err := middleware.New(middleware.Config{Client: c, Semaphore: "reports"})
//	…
//	http.Handle("/reports/", limiter.Handler(reports))
//
// In Echo that is e.Use(echo.WrapMiddleware(limiter.Handler)).
//
// A request waits its turn and holds its permit until the handler returns. If the lease is lost or revoked, the request's context
// ends with a *client.LostError as its cause, and the handler must stop. A response of 429 with Retry-After backs the semaphore off.
package middleware

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/server/client"
)

const (
	bufferMax  = 1 << 20 // bytes: of a request body that is read ahead, and of a response body or event that is searched for usage
	logEvery   = 10 * time.Second
	probeEvery = time.Second // while the local limit applies
)

// Config says what each HTTP request acquires. Zero fields take the default that their comment names.
type Config struct {
	Client    *client.Client // required
	Semaphore string         // required

	// Request is the template of each acquire. Its Wait defaults to one minute. Key, Place and Waiting must be empty. Its Attributes
	// gain method, path, client_address and, if it is known, content_length.
	Request client.Request

	// Headers become attributes, named in lower case. A value is hashed if the name ends in auth, authorization, cookie, key,
	// password, secret or token. SecretHeaders are always hashed.
	Headers, SecretHeaders []string

	// Used says, by budget, where a response has the real cost: "header:X-Tokens", or "json:usage.total_tokens" for a field of a JSON
	// body or of the last server-sent event or NDJSON line that has it. Bodies and events over 1 MiB are not searched.
	Used map[string]string

	MaxWaiting       int           // requests that wait in this process, each with up to 1 MiB of its body; 1,000
	UnavailableAfter time.Duration // how long permitd may be away before a request stops waiting for it; 5 s
	LocalLimit       int           // requests at once in this process while permitd is away; 0: they get 503

	// AbortGrace keeps the permit of an aborted request for so long after the handler has returned, for work elsewhere that has yet
	// to notice. Aborted: cancelled before the response was complete, stalled in its upload, panicked, hijacked, or answered with 502 or 504. 0.
	AbortGrace time.Duration

	Log *slog.Logger // gets failures of permitd, at most every 10 s; slog.Default()
}

// Limiter makes HTTP requests wait for permits. It is safe for concurrent use.
type Limiter struct {
	cfg     Config
	headers []headerAttribute
	used    []usageSource
	waiting chan struct{} // an element for each request that waits
	local   chan struct{} // an element for each request under the local limit
	active  sync.WaitGroup

	down         atomic.Bool // the local limit applies
	probes, logs throttle
}

// New checks a configuration. It does not contact the server.
func New(cfg Config) (*Limiter, error) {
	switch {
	case cfg.Client == nil || cfg.Semaphore == "":
		return nil, errors.New("a client and a semaphore are required")
	case cfg.Request.Key != "" || cfg.Request.Place != "" || cfg.Request.Waiting != nil:
		return nil, errors.New("the request's Key, Place and Waiting must be empty: each HTTP request has its own")
	case cfg.MaxWaiting < 0 || cfg.LocalLimit < 0 || cfg.UnavailableAfter < 0 || cfg.AbortGrace < 0:
		return nil, errors.New("MaxWaiting, LocalLimit, UnavailableAfter and AbortGrace must not be negative")
	}
	cfg.Request.Wait = cmp.Or(cfg.Request.Wait, time.Minute)
	cfg.UnavailableAfter = cmp.Or(cfg.UnavailableAfter, 5*time.Second)
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	l := &Limiter{cfg: cfg, waiting: make(chan struct{}, cmp.Or(cfg.MaxWaiting, 1000)), local: make(chan struct{}, cfg.LocalLimit)}
	var err error
	if l.headers, err = parseHeaders(cfg.Headers, cfg.SecretHeaders); err != nil {
		return nil, err
	}
	if l.used, err = parseUsageSources(cfg.Used); err != nil {
		return nil, err
	}
	return l, nil
}

// Handler calls next while it holds a permit. It answers by itself with 429 if there is none in time, 403 if a policy denies the
// request, 422 if the request can never fit, 400 if its body does not arrive, and 503 if permitd cannot be used.
func (l *Limiter) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.active.Add(1)
		defer l.active.Done()
		ctx, cancel := context.WithCancelCause(r.Context())
		defer cancel(nil)
		r, body := readAhead(ctx, r)
		defer func() { _ = body.Close() }()
		response := &responseWriter{ResponseWriter: w, request: r, body: body}
		lease, err := l.admit(r, body)
		if err != nil {
			l.refuse(response, r, err)
			return
		}
		if lease != nil {
			defer context.AfterFunc(lease.Context(), func() { cancel(context.Cause(lease.Context())) })()
			response.usage = newUsageMeter(l.used, r)
		}
		aborted := true // if next panics
		defer func() { l.release(lease, response, aborted) }()
		if ctx.Err() != nil { // at the moment of the grant
			l.refuse(response, r, ctx.Err())
			return
		}
		next.ServeHTTP(response, r)
		aborted = response.aborted()
	})
}

// Wait returns when all requests, hijacked ones included, have ended and released their permits. Call it after the HTTP server's
// Shutdown and before the client's Close.
func (l *Limiter) Wait() { l.active.Wait() }

// admit waits for a request's turn. No lease and no error means a place under the local limit.
func (l *Limiter) admit(r *http.Request, body *requestBody) (*client.Lease, error) {
	select {
	case l.waiting <- struct{}{}:
		defer func() { <-l.waiting }()
	default:
		return nil, client.ErrOverloaded
	}
	if err := body.start(r); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(l.cfg.Request.Wait)
	if !l.down.Load() {
		lease, err := l.acquire(r)
		if l.cfg.LocalLimit == 0 || !unreachable(err) {
			return lease, err
		}
		if !l.down.Swap(true) {
			l.cfg.Log.Warn("permitd is unavailable; using the local limit", "limit", l.cfg.LocalLimit, "error", err)
		}
	}
	if l.probes.allow(probeEvery) {
		l.active.Go(l.probe)
	}
	return nil, l.acquireLocal(r.Context(), deadline)
}

// unreachable tells an outage from a refusal. A policy that cannot run must not be bypassed.
func unreachable(err error) bool {
	p, _ := errors.AsType[*client.Problem](err)
	return errors.Is(err, client.ErrUnavailable) && (p == nil || p.Kind != "policy_unavailable" && p.Kind != "machine_busy")
}

// acquire waits in permitd's queue, but for permitd itself only as long as UnavailableAfter.
func (l *Limiter) acquire(r *http.Request) (*client.Lease, error) {
	ctx, cancel := context.WithCancelCause(r.Context()) // the lease's context derives from it, so it ends with the request
	timeout := time.AfterFunc(l.cfg.UnavailableAfter, func() { cancel(client.ErrUnavailable) })
	defer timeout.Stop()
	request, reached := l.cfg.Request, false
	request.Attributes = l.attributes(r)
	request.Waiting = func(w client.Waiting) {
		_, answered := errors.AsType[*client.Problem](w.Err)
		switch {
		case w.Err == nil, answered && !unreachable(w.Err):
			reached = true
			timeout.Stop()
		case reached:
			reached = false
			timeout.Reset(l.cfg.UnavailableAfter)
		}
	}
	return l.cfg.Client.Acquire(ctx, l.cfg.Semaphore, request)
}

func (l *Limiter) acquireLocal(ctx context.Context, deadline time.Time) error {
	select {
	case l.local <- struct{}{}: // also when the wait is over
		return nil
	default:
	}
	select {
	case l.local <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Until(deadline)):
		return client.ErrNoPermit
	}
}

// probe ends the local limit if permitd is back.
func (l *Limiter) probe() {
	ctx, cancel := context.WithTimeout(context.Background(), l.cfg.UnavailableAfter)
	defer cancel()
	if l.cfg.Client.Ready(ctx) == nil && l.down.Swap(false) {
		l.cfg.Log.Info("permitd is available again")
	}
}

// release frees a permit in the background: the end of the response is not sent until the handler returns.
func (l *Limiter) release(lease *client.Lease, response *responseWriter, aborted bool) {
	if lease != nil {
		lease.Settle(response.usage.finish(response.Header()))
		if response.status == http.StatusTooManyRequests {
			lease.Backoff(retryAfter(response.Header()))
		}
	}
	l.active.Go(func() {
		if aborted {
			time.Sleep(l.cfg.AbortGrace)
		}
		if lease == nil {
			<-l.local
		} else if err := lease.Release(); err != nil {
			l.warn("a lease did not end cleanly", err)
		}
	})
}

// refuse answers a request that got no permit. What is wrong with permitd or the configuration is logged, and not told to callers.
func (l *Limiter) refuse(w http.ResponseWriter, r *http.Request, err error) {
	p, ok := errors.AsType[*client.Problem](err)
	if !ok {
		p = &client.Problem{Kind: "no_permit", Detail: err.Error()}
	}
	status, kind, detail := p.Status, p.Kind, p.Detail
	switch {
	case errors.Is(err, client.ErrNoPermit), errors.Is(err, client.ErrOverloaded):
		status = http.StatusTooManyRequests
	case errors.Is(err, client.ErrDenied), errors.Is(err, client.ErrSuperseded), status == http.StatusUnprocessableEntity:
	case errors.Is(err, ErrIncompleteBody):
		status, kind = http.StatusBadRequest, "bad_request"
	default:
		status, kind, detail = http.StatusServiceUnavailable, "unavailable", "the concurrency limiter is unavailable"
		if r.Context().Err() == nil {
			l.warn("cannot acquire permits; answering 503", err)
		}
	}
	if status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", strconv.FormatInt(max(1, (p.RetryAfterMS+999)/1000), 10))
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(map[string]any{"title": http.StatusText(status), "status": status, "kind": kind, "detail": detail})
}

func (l *Limiter) warn(message string, err error) {
	if l.logs.allow(logEvery) {
		l.cfg.Log.Warn(message, "semaphore", l.cfg.Semaphore, "error", err)
	}
}

// throttle lets something happen at most once in a period.
type throttle struct{ last atomic.Pointer[time.Time] }

func (t *throttle) allow(period time.Duration) bool {
	last := t.last.Load()
	return (last == nil || time.Since(*last) >= period) && t.last.CompareAndSwap(last, new(time.Now()))
}
