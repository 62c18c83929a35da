//go:build unix

package clitests

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// A balancer with a configuration from deploy/ has a stopped server, and a mock that fails its readiness check.
// Each POST must reach the mock exactly once, also if the mock drops the connection, since a retry could acquire twice.
func TestTheShippedBalancersReachTheOnlyRunningServerOnceEvenIfItIsNotReady(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "nginx", "haproxy")
	for _, test := range []struct {
		name, file string
		// checks replaces the timing of HAProxy's health checks.
		checks string
	}{
		{"nginx", "nginx.conf", ""},
		{"HAProxy before a check has failed", "haproxy.cfg", "no-check"},
		{"HAProxy after all checks have failed", "haproxy.cfg", "check inter 50ms"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var checks, posts atomic.Int32
			mock := startMockProxy(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/readyz" {
					checks.Add(1)
					w.WriteHeader(http.StatusServiceUnavailable)
				}
				if r.Method == http.MethodPost {
					posts.Add(1)
				}
				if strings.HasPrefix(r.URL.Path, "/crash") {
					panic(http.ErrAbortHandler)
				}
			})
			running := strings.TrimPrefix(mock, "http://")
			stopped := testenv.Address(t)
			config := readFile(t, "../../../deploy/"+test.file)
			config = strings.NewReplacer("10.0.0.1:7707", stopped, "check inter 1s", test.checks).Replace(config)
			if test.checks == "no-check" { // HAProxy cannot track a server that it does not check.
				config = strings.ReplaceAll(config, "track permitd/", "# ")
			}
			var url string
			if test.file == "nginx.conf" {
				url = startNginx(t, config, running)
			} else {
				url = startProxyProgram(t, "haproxy -f", withConsumeSlots(config), running)
			}
			testenv.Await(t, "the balancer listens, and has made its checks", func() (string, bool) {
				status, err := statusOnNewConnection(http.MethodGet, url)
				checked := checks.Load() >= 3 || !strings.HasPrefix(test.checks, "check")
				return fmt.Sprint(status, err, checks.Load()), err == nil && checked
			})

			for path, want := range map[string]int{
				"/": http.StatusOK, "/crash": http.StatusBadGateway,
				"/consume": http.StatusOK, "/crash/consume": http.StatusBadGateway,
			} {
				for range 2 {
					got, err := statusOnNewConnection(http.MethodPost, url+path)
					if arrived := posts.Swap(0); got != want || arrived != 1 {
						t.Fatalf("%s: got %d (%v), sent %d times; want %d, sent once", path, got, err, arrived, want)
					}
				}
			}
		})
	}
}

// The server refuses the upload without reading it. If nginx sent "Connection: close", the server would then reset the
// connection at once, and nginx would often answer 502.
func TestNginxPassesOnTheRefusalOfALargeUpload(t *testing.T) {
	t.Parallel()
	forEachNginx(t, func(t *testing.T, start func(server string) string) {
		tokens := testenv.TempFile(t, "- {name: anna, sha256: "+strings.Repeat("a", 64)+", scopes: [operate]}")
		url := start(serve(t, "--data", inMemory, "--tokens", tokens))

		for range 5 {
			module := bytes.NewReader(make([]byte, 5<<20))
			request, err := http.NewRequest(http.MethodPut, url+"/v1/policies/large", module)
			testenv.NoError(t, err)
			request.Header.Set("Authorization", "Bearer wrong")
			response, err := testenv.HTTP.Do(request)
			testenv.NoError(t, err)
			testenv.NoError(t, response.Body.Close())
			if response.StatusCode != http.StatusUnauthorized {
				t.Fatalf("got %s, want 401", response.Status)
			}
		}
	})
}

// If the server got the caller's "Connection: close", nginx would need a new connection for each call.
func TestNginxDoesNotPassOnACallersConnectionClose(t *testing.T) {
	t.Parallel()
	forEachNginx(t, func(t *testing.T, start func(server string) string) {
		url := start(startMockProxy(t, func(_ http.ResponseWriter, r *http.Request) {
			if r.Close {
				t.Errorf("%s: the server got Connection: close, want no such header", r.URL)
			}
		}))

		if status, err := statusOnNewConnection(http.MethodPost, url+"/v1/release"); status != http.StatusOK {
			t.Errorf("got %d (%v), want 200", status, err)
		}
	})
}

// forEachNginx runs a subtest for the shipped file and for the manual's block. start takes the URL of a server, and
// returns that of nginx once nginx listens.
func forEachNginx(t *testing.T, test func(t *testing.T, start func(server string) string)) {
	testenv.Need(t, "nginx")
	for name, startProxy := range map[string]func(*testing.T, string) string{
		"nginx.conf": startShippedNginx, "operating.md": startNginxOfTheManual,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, func(server string) string {
				url := startProxy(t, strings.TrimPrefix(server, "http://"))
				awaitBalancer(t, url)
				return url
			})
		})
	}
}

func awaitBalancer(t *testing.T, url string) {
	testenv.Await(t, "the balancer listens", func() (any, bool) {
		_, err := statusOnNewConnection(http.MethodGet, url+"/healthz")
		return err, err == nil
	})
}

func statusOnNewConnection(method, url string) (int, error) {
	request, err := http.NewRequest(method, url, nil)
	if err != nil {
		return 0, err
	}
	request.Close = true
	response, err := testenv.HTTP.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}
