package middleware_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/middleware"
)

func TestRequestsPassASemaphoreThatOnlyObserves(t *testing.T) {
	c := permitdtest.Start(t).Client
	limits := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "1/24h"}}}
	if _, err := c.Put(t.Context(), "api", client.Definition{Limits: limits, ObserveOnly: true}, 0); err != nil {
		t.Fatal(err)
	}
	limiter, err := middleware.New(middleware.Config{Client: c, Semaphore: "api"})
	if err != nil {
		t.Fatal(err)
	}
	handler := limiter.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
	}))
	for i := range 3 {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
		if w.Code != http.StatusNoContent {
			t.Errorf("request %d got %d, want 204: %s", i, w.Code, w.Body)
		}
	}
	if s, err := c.Semaphore(t.Context(), "api"); err != nil || s.Status.Observed.OverLimit != 2 {
		t.Errorf("observed %+v, %v, want 2 requests over the limit and no error", s.Status.Observed, err)
	}
}
