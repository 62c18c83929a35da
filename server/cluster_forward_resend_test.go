package server

import (
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// Go's HTTP client resends a request with an idempotency header when its connection breaks. These changes ignore that
// header, so the leader would apply them twice. s.forward sends a request on to a leader, here a stub.
func TestAFollowerSendsAChangeOnlyOnceWhenItsConnectionBreaks(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for _, test := range []struct{ name, method, target, header string }{
		{"refill", "POST", db + "/refill", "Idempotency-Key"},
		{"relative limit", "PATCH", db + "?limit=%2B2", "Idempotency-Key"},
		{"the header's other name", "POST", db + "/refill", "X-Idempotency-Key"},
	} {
		t.Run(test.name, func(t *testing.T) {
			// This leader answers reads. It receives each change, and then breaks the connection.
			var changes atomic.Int32
			leader := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet {
					return
				}
				changes.Add(1)
				if got := r.Header.Get(test.header); got != "nightly" {
					t.Errorf("the leader got the key %q, want nightly", got)
				}
				panic(http.ErrAbortHandler)
			}))
			defer leader.Close()
			forward := func(method, target string) int {
				w := httptest.NewRecorder()
				r := httptest.NewRequest(method, target, nil)
				r.Header.Set(test.header, "nightly")
				err := s.forward(httpio.NewResponseWriter(w), r, auth.Everyone,
					engine.Leader{ID: "stub", Announce: leader.URL}, nil)
				if err != nil {
					return s.presenter.ProblemOf(err).Status
				}
				return w.Code
			}
			forward("GET", db) // net/http resends only after a failure on a connection that it has used before.

			status := forward(test.method, test.target)

			if got := changes.Load(); got != 1 {
				t.Errorf("the leader got the change %d times, want once", got)
			}
			if status != http.StatusServiceUnavailable {
				t.Errorf("got the status %d, want 503", status)
			}
		})
	}
}
