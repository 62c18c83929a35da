package tests

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The acquire and the release each fail once, as they do while a server restarts.
func TestTheManualsRetryScriptLeavesNoPermitTaken(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl")
	testenv.Long(t)
	for name, fail := range map[string]func(w http.ResponseWriter, r *http.Request, server http.Handler){
		"the server drains": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			http.Error(w, "draining: ask another server", http.StatusServiceUnavailable)
		},
		"the answer is lost": func(_ http.ResponseWriter, r *http.Request, server http.Handler) {
			server.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := serve(t)
			target, err := url.Parse(s.url)
			if err != nil {
				t.Fatal(err)
			}
			server := httputil.NewSingleHostReverseProxy(target)
			var requests atomic.Int64
			front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1)%2 == 1 {
					fail(w, r, server)
				} else {
					server.ServeHTTP(w, r)
				}
			}))
			defer front.Close()
			script := strings.ReplaceAll(restExample(t, "sh retry.sh"), "http://127.0.0.1:7707", front.URL)
			out, err := testenv.Command("sh", "-c", script, "retry.sh", "key").Output()
			if want := "importing\nreleased\n"; err != nil || string(out) != want {
				t.Errorf("got %q and %v, want %q", out, err, want)
			}
			if held := s.mustRequest("GET", "leases", ""); !strings.Contains(held, `"items":[]`) {
				t.Errorf("got the leases %s, want none", held)
			}
		})
	}
}
