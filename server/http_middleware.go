package server

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/cluster"
	"github.com/permitd/permitd/server/internal/eventlog"
	"github.com/permitd/permitd/server/internal/httpio"
)

// This file has the middleware that does not decide on access. routes.go puts it in order.

// chain joins middleware, so that a request passes it in the given order.
func chain(middleware ...echo.MiddlewareFunc) echo.MiddlewareFunc {
	return func(h echo.HandlerFunc) echo.HandlerFunc {
		for _, wrap := range slices.Backward(middleware) {
			h = wrap(h)
		}
		return h
	}
}

func responseWriterOf(c echo.Context) *httpio.ResponseWriter {
	return c.Response().Writer.(*httpio.ResponseWriter)
}

// countInFlight counts the requests that Shutdown waits for.
func (s *Server) countInFlight(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		if r := c.Request(); isHealthCheck(r) || r.URL.Path == cluster.Path {
			return next(c)
		}
		counter := &s.inFlight
		if s.isDraining() {
			counter = &s.inFlightLate
		}
		counter.Add(1)
		defer counter.Add(-1)
		return next(c)
	}
}

// closeWhenStopping tells the client not to use its connection again, once Shutdown has closed the listener.
func (s *Server) closeWhenStopping(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		if s.listening.Err() != nil {
			c.Response().Header().Set("Connection", "close")
		}
		return next(c)
	}
}

// setRequestID gives the answer the id under which the request is logged.
func setRequestID(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		c.Response().Header()["X-Request-Id"] = []string{requestID(c.Request())}
		return next(c)
	}
}

var (
	requestPrefix = strings.ToLower(rand.Text()[:8]) + "-" // It differs between processes.
	requestCount  atomic.Uint64
)

// requestID returns the id that a client or a proxy gave a request, or a new one.
func requestID(r *http.Request) string {
	given := r.Header.Get("X-Request-Id")
	invisible := func(c rune) bool { return c <= ' ' || c > '~' }
	if given != "" && len(given) <= 64 && !strings.ContainsFunc(given, invisible) {
		return given
	}
	return requestPrefix + strconv.FormatUint(requestCount.Add(1), 36)
}

// setSecurityHeaders keeps caches from storing an answer, and browsers from guessing its type.
func setSecurityHeaders(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		h := c.Response().Header()
		h["Cache-Control"] = httpio.NoStore
		h["X-Content-Type-Options"] = httpio.NoSniff
		return next(c)
	}
}

// measureAndLog records a request in the metrics and the log. It needs the final status, so it comes before
// recoverPanics and answerErrors.
func (s *Server) measureAndLog(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		start := time.Now()
		err := next(c)
		s.recordRequest(responseWriterOf(c), c.Request(), time.Since(start))
		return err
	}
}

func (s *Server) recordRequest(rw *httpio.ResponseWriter, r *http.Request, took time.Duration) {
	s.metrics.Request(r, rw.Status(), took)
	if s.cfg.LogRequests && !isHealthCheck(r) {
		path := withoutSecrets(r.URL.EscapedPath())
		s.log.Info("request",
			"method", r.Method, "path", path, "status", rw.Status(), "took", took,
			"by", rw.Who().Name, eventlog.IssuerAttr(rw.Who()),
			"address", s.trustedProxies.AddressOf(r, rw.Who()), "request_id", rw.Header().Get("X-Request-Id"))
	}
}

// recoverPanics answers a panic as an internal error.
func recoverPanics(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		defer func() {
			switch v := recover(); v {
			case nil:
			case http.ErrAbortHandler: // The leader's answer to a forwarded request broke off.
				c.Error(httpio.ErrClientLeft)
			default:
				c.Error(fmt.Errorf("panic: %v\n%s", v, debug.Stack()))
			}
		}()
		return next(c)
	}
}

// answerErrors passes an error to handleError.
func answerErrors(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		if err := next(c); err != nil {
			c.Error(err)
		}
		return nil
	}
}

// handleError is Echo's error handler. It answers with a problem, except that Config.Web serves the unknown paths
// outside /v1/.
func (s *Server) handleError(err error, c echo.Context) {
	w, r := responseWriterOf(c), c.Request()
	switch {
	case errors.Is(err, echo.ErrNotFound) && s.cfg.Web != nil && !strings.HasPrefix(r.URL.Path, "/v1/"):
		s.serveWeb(w, r)
	case errors.Is(err, echo.ErrNotFound):
		s.fail(w, r, api.PathNotFound(r))
	case errors.Is(err, echo.ErrMethodNotAllowed):
		allowed := strings.TrimPrefix(w.Header().Get("Allow"), "OPTIONS, ")
		s.fail(w, r, api.NewProblem(api.KindMethodNotAllowed,
			"method %s is not allowed here, only %s; %s", r.Method, allowed, api.RouteAdvice(r)))
	default:
		s.fail(w, r, api.WithAdvice(r, err))
	}
}

// decodePath copies the route and its parameters into the request, where handlers, metrics and traces read them.
func decodePath(next echo.HandlerFunc) echo.HandlerFunc {
	return func(c echo.Context) error {
		r := c.Request()
		r.Pattern = c.Path()
		for i, name := range c.ParamNames() {
			value, err := pathValue(r, c.ParamValues()[i])
			if err != nil {
				return err
			}
			r.SetPathValue(name, value)
		}
		return next(c)
	}
}

// pathValue decodes a part of the path, unless Echo has. Echo leaves it escaped if the path contains escapes that were
// not necessary, and team:db and team%3Adb would be two semaphores.
func pathValue(r *http.Request, part string) (string, error) {
	if r.URL.RawPath == "" {
		return part, nil
	}
	value, err := url.PathUnescape(part)
	if err != nil {
		return "", api.BadRequest("", "the path has an invalid escape; %% is written %%25")
	}
	return value, nil
}

// fail answers a request with err, and logs the cause of an internal error.
func (s *Server) fail(w *httpio.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, httpio.ErrClientLeft) {
		w.NoteClientLeft()
		return
	}
	p := api.VisibleProblem(s.presenter.ProblemOf(err), s.senderOf(w, r))
	if p.Kind == api.KindInternal {
		p.RequestID = w.Header().Get("X-Request-Id")
		s.log.Error("request failed",
			"request_id", p.RequestID, "method", r.Method, "route", r.Pattern, "error", p.Unwrap())
	}
	if strings.HasPrefix(r.URL.Path, httpio.FleetLockPath) {
		p.Value = cmp.Or(p.Detail, p.Title)
	}
	httpio.SendProblem(w, r, p)
}

// serveWeb passes a request to Config.Web, and adds api.RouteAdvice to a refusal in plain text. That refusal must not
// become a problem, because for the kind not_found, clients suggest that the server is too old.
func (s *Server) serveWeb(w *httpio.ResponseWriter, r *http.Request) {
	s.cfg.Web.ServeHTTP(w, r)
	h := w.Header()
	refused := w.Status() == http.StatusNotFound || w.Status() == http.StatusMethodNotAllowed
	isText := slices.Equal(h["Content-Type"], httpio.TextType)
	canAppend := isText && h.Get("Content-Length") == "" && h.Get("Content-Encoding") == ""
	if refused && canAppend {
		_, _ = fmt.Fprintln(w, api.RouteAdvice(r)) // A client that has left needs no advice.
	}
}
