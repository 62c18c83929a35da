package echolimiter_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/limiter"
	"github.com/permitd/permitd/server/limiter/echolimiter"
)

// The application's error handler answers 418 to everything. Its outer middleware signs the user in, recovers from
// panics, and notes the status as a logger would. A permit that leaked would keep the next request waiting.
func TestErrorsAndPanicsPassButARefusalStays429(t *testing.T) {
	t.Parallel()
	options := limiter.Options{Rate: "3/24h", Concurrency: 1, Wait: testenv.Patience, UnavailableAfter: testenv.Patience}
	l, err := limiter.New(permitdtest.Start(t).Client, "search", options)
	testenv.NoError(t, err)
	failure := errors.New("the route fails")
	var handled error
	var logged int
	e := echo.New()
	e.HTTPErrorHandler = func(err error, c echo.Context) {
		handled = errors.Join(err, c.Request().Context().Err(), c.NoContent(http.StatusTeapot))
	}
	e.Use(func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			defer func() {
				if reason := recover(); reason != nil {
					c.Error(reason.(error))
				}
				logged = c.Response().Status
			}()
			c.Set("user", "anna")
			if err := next(c); err != nil {
				c.Error(err)
			}
			return nil
		}
	})
	userOf := func(c echo.Context) string { return c.Get("user").(string) }
	limit := echolimiter.Middleware(l, userOf)
	e.GET("/error", func(echo.Context) error { return failure }, limit)
	e.GET("/panic", func(echo.Context) error { panic(failure) }, limit)
	created := func(c echo.Context) error { return c.NoContent(http.StatusCreated) }
	e.GET("/twice", created, limit, limit)
	e.GET("/refused", created, echolimiter.Middleware(l, userOf, limiter.Call{Wait: client.NoWait}))

	for _, step := range []struct {
		path       string
		wantStatus int
	}{
		{"/error", http.StatusTeapot},
		{"/panic", http.StatusTeapot},
		{"/twice", http.StatusCreated},
		{"/refused", http.StatusTooManyRequests},
	} {
		handled = nil
		w := httptest.NewRecorder()

		e.ServeHTTP(w, httptest.NewRequest(http.MethodGet, step.path, nil))

		if w.Code != step.wantStatus || logged != step.wantStatus || w.Header().Get("RateLimit") == "" {
			t.Errorf("%s: got the status %d, logged as %d, and the headers %v; want %d with RateLimit",
				step.path, w.Code, logged, w.Header(), step.wantStatus)
		}
		if step.wantStatus == http.StatusTeapot && handled.Error() != failure.Error() {
			t.Errorf("%s: the error handler got %q, want only the route's error", step.path, handled)
		}
	}
}
