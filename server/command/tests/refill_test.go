package tests

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestRefillSaysWhenTheServerIsTooOld(t *testing.T) {
	t.Parallel()
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(http.StatusNotFound)
		_, _ = io.WriteString(w, `{"status":404,"kind":"not_found","detail":"path not found"}`)
	}))
	defer old.Close()
	expectRun(t, 64, "upgrade_required: an older release", "", "refill", "api", "--url", old.URL)
}
