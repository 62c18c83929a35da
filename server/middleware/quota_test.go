package middleware_test

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"strconv"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/middleware"
)

func TestAnExhaustedQuotaStartsABackoffUnlessThatWouldStopOtherKeys(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	_, err := c.PutTemplate(t.Context(), "*", client.Definition{Limit: 5, BackoffMax: "1h"}, 0)
	testenv.NoError(t, err)
	rate := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "100/s"}}}
	_, err = c.PutTemplate(t.Context(), "only a rate*", client.Definition{Limits: rate}, 0)
	testenv.NoError(t, err)
	sent := time.Date(2024, 1, 1, 10, 0, 0, 0, time.UTC) // The backend's clock differs from ours.
	const wait = 20 * time.Minute
	quota := func(remaining string, reset int64) http.Header {
		return http.Header{"X-Ratelimit-Remaining": {remaining}, "X-Ratelimit-Reset": {strconv.FormatInt(reset, 10)}}
	}
	exhausted := quota("0", sent.Add(wait).Unix())
	secret := middleware.Config{Headers: []string{"Authorization"}}
	for name, test := range map[string]struct {
		status int
		header http.Header
		config middleware.Config
		want   time.Duration
	}{
		"403 with Retry-After":    {status: 403, header: http.Header{"Retry-After": {"1200"}}, want: wait},
		"403 with a reset":        {status: 403, header: exhausted, want: wait},
		"429 with a reset":        {status: 429, header: exhausted, want: wait},
		"a plain 403":             {status: 403, header: http.Header{}},
		"403 with calls left":     {status: 403, header: quota("1", sent.Add(wait).Unix())},
		"the last success":        {status: 200, header: exhausted},
		"a reset in milliseconds": {status: 429, header: quota("0", sent.Add(wait).UnixMilli())},
		"a reset that is a delay": {status: 429, header: quota("0", 1200)},
		"several keys":            {status: 403, header: exhausted, config: secret},
		"an overload hold":        {status: 403, header: exhausted, config: middleware.Config{OverloadHold: time.Millisecond}},

		"only a rate, 403 with Retry-After": {status: 403, header: http.Header{"Retry-After": {"1200"}}},
		"only a rate, 403 with a reset":     {status: 403, header: exhausted},
		"only a rate, 429 with a reset":     {status: 429, header: exhausted},
		"only a rate, 429 with Retry-After": {status: 429, header: http.Header{"Retry-After": {"1200"}}, want: time.Minute},
	} {
		cfg := test.config
		cfg.Client, cfg.Semaphore, cfg.Log = c, name, slog.New(slog.DiscardHandler)
		l, err := middleware.New(cfg)
		testenv.NoError(t, err)
		backend := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			maps.Copy(w.Header(), test.header)
			w.Header().Set("Date", sent.Format(http.TimeFormat))
			w.WriteHeader(test.status)
		})

		l.Handler(backend).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))
		l.Wait()

		s, err := c.Semaphore(t.Context(), name)
		testenv.NoError(t, err)
		if got := time.Duration(s.Status.BackoffMS) * time.Millisecond; got > test.want || got <= test.want-testenv.Patience {
			t.Errorf("%s: got a backoff of %v, want %v", name, got, test.want)
		}
	}
}
