package clitests

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests put a faulty proxy between a command and its server. No command may take the proxy's response for a
// success, and each error must name the cause. "a.b" is a made-up lease string.

// inFrontOf starts a reverse proxy for a server. It passes on the requests that intercept has not answered.
func inFrontOf(t *testing.T, server string, intercept func(http.ResponseWriter, *http.Request) (answered bool)) string {
	pass := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: strings.TrimPrefix(server, "http://")})
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !intercept(w, r) {
			pass.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(front.Close)
	return front.URL
}

// expectAt runs a command line against a URL, and checks its exit code and a part of its stderr.
func expectAt(t *testing.T, url, line string, code int, text string) {
	t.Helper()
	r := permitd(t, "semaphores:\n  db: {limit: 9}\n", append(strings.Fields(line), "--url", url)...)
	if r.code != code || !strings.Contains(r.stderr, text) {
		t.Errorf("%s: got exit %d and %q, want %d and %q", line, r.code, r.stderr, code, text)
	}
}

var changingCommands = []string{
	"acquire db --wait 0 --ttl 1s", "pause db", "resume db", "resize db 3", "import -",
	"policy put p " + guests + "c/size.wasm", "create other 1",
	"delete other --yes",
}

// After a 301, 302 or 303, an HTTP client would repeat a change as a GET. 307 and 308 keep the method and the body.
func TestARedirectThatWouldDropAChangeFailsAndNamesTheNewAddress(t *testing.T) {
	server := serve(t, "--data", inMemory)
	mustRun(t, "create", "db", "2", "--url", server)
	for _, status := range []int{301, 302, 303, 307, 308} {
		front := inFrontOf(t, server, func(w http.ResponseWriter, r *http.Request) bool {
			http.Redirect(w, r, server+r.RequestURI, status)
			return true
		})
		for _, line := range []string{"ls", "get db", "export", "health"} {
			expectAt(t, front, line, 0, "")
		}
		for _, line := range changingCommands {
			if status >= 307 {
				expectAt(t, front, line, 0, "")
			} else {
				expectAt(t, front, strings.Replace(line, "delete other", "delete db", 1), cli.ExitUsage,
					"redirected to "+server+"/v1/")
			}
		}
	}
}

func TestNoCommandTakesASignInPageForSuccess(t *testing.T) {
	for _, page := range []string{"<html>Sign in</html>", "", "null", "{}", `{"message":"sign in"}`} {
		front := inFrontOf(t, "", func(w http.ResponseWriter, _ *http.Request) bool {
			_, _ = io.WriteString(w, page)
			return true
		})
		for _, line := range append([]string{
			"ls", "get db", "export", "health", "nodes", "renew a.b", "backup -",
		}, changingCommands...) {
			expectAt(t, front, line, cli.ExitUnavailable, "not permitd's answer")
		}
	}
}

func TestASignInPageIsNotRetried(t *testing.T) {
	for _, line := range []string{"acquire db", "release a.b"} {
		var requests atomic.Int64
		front := inFrontOf(t, "", func(w http.ResponseWriter, _ *http.Request) bool {
			requests.Add(1)
			_, _ = io.WriteString(w, "<html>Sign in</html>")
			return true
		})
		expectAt(t, front, line, cli.ExitUnavailable, "not permitd's answer")
		if got := requests.Load(); got != 1 {
			t.Errorf("%s: got %d requests, want 1", line, got)
		}
	}
}

func TestAFailureAfterARedirectNamesTheNewAddress(t *testing.T) {
	for code, answer := range map[int]http.HandlerFunc{
		cli.ExitUnavailable: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
		cli.ExitUsage: func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, r.RequestURI, http.StatusPermanentRedirect)
		},
		// A token does not follow a redirect to another host.
		cli.ExitForbidden: func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, `{"kind":"unauthenticated"}`, http.StatusUnauthorized)
		},
	} {
		moved := httptest.NewServer(answer)
		t.Cleanup(moved.Close)
		front := inFrontOf(t, "", func(w http.ResponseWriter, r *http.Request) bool {
			http.Redirect(w, r, moved.URL+r.RequestURI, http.StatusPermanentRedirect)
			return true
		})
		for _, line := range []string{"pause db", "import -", "acquire db --wait 0"} {
			expectAt(t, front, line, code, "redirected to "+moved.URL+"/v1/")
		}
	}
}

func TestTheAnswerToAnotherRequestIsNoSuccess(t *testing.T) {
	server := serve(t, "--data", inMemory)
	front := inFrontOf(t, server, func(w http.ResponseWriter, r *http.Request) bool {
		http.Redirect(w, r, server+"/v1/semaphores", http.StatusFound)
		return true
	})
	expectAt(t, front, "ps", cli.ExitUnavailable, "redirected to "+server+"/v1/semaphores")
	expectAt(t, front, "ls ci", cli.ExitUnavailable, "not permitd's answer") // The query is lost.
}

func TestErrorsNameAProxyThatRewritesOrRefusesAnEscapedSlash(t *testing.T) {
	server := serve(t, "--data", inMemory)
	mustRun(t, "create", "ci/linux", "2", "--url", server)
	rewriting := inFrontOf(t, server, func(_ http.ResponseWriter, r *http.Request) bool {
		r.URL.RawPath = ""
		return false
	})
	refusing := inFrontOf(t, server, func(w http.ResponseWriter, r *http.Request) bool {
		refused := strings.Contains(r.URL.RawPath, "%2F")
		if refused {
			http.NotFound(w, r)
		}
		return refused
	})
	const cause = "a proxy rewrites or refuses the %2F"
	for _, front := range []string{rewriting, refusing} {
		for _, line := range []string{
			"create ci/mac 2", "create ci/acquire 2", "get ci/linux", "pause ci/linux", "acquire ci/linux",
			"refill ci/linux", "balances ci/linux",
			"delete ci/linux --yes", "template put ci/* --limit 1", "import - --prune",
		} {
			expectAt(t, front, line, cli.ExitUsage, cause)
		}
	}
	if r := permitd(t, "", "get", "ci/none", "--url", server); strings.Contains(r.stderr, cause) {
		t.Errorf("without a proxy: got %q, want no word of one", r.stderr)
	}
}

func TestErrorsNameAProxyThatDoesNotPassWebSocketsOn(t *testing.T) {
	front := inFrontOf(t, serve(t, "--data", inMemory), func(_ http.ResponseWriter, r *http.Request) bool {
		r.Header.Del("Upgrade")
		return false
	})
	expectAt(t, front, "consume api", cli.ExitUsage, "make it pass WebSockets on")
}

func TestReleaseAndAcquireOutlastARestartButRenewDoesNot(t *testing.T) {
	testenv.Long(t)
	server := serve(t, "--data", inMemory)
	const dropConnection = 0
	// restarting starts a proxy that answers its first requests with these statuses, and passes later ones on.
	restarting := func(statuses ...int) string {
		var requests atomic.Int64
		return inFrontOf(t, server, func(w http.ResponseWriter, _ *http.Request) bool {
			n := int(requests.Add(1))
			if n > len(statuses) {
				return false
			}
			if statuses[n-1] == dropConnection {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(statuses[n-1])
			return true
		})
	}
	expectAt(t, restarting(404), "acquire db --limit 1 --wait 1h", cli.ExitUsage, "404")
	for _, status := range []int{dropConnection, 502, 404} {
		lease := mustRun(t, "acquire", "db", "--limit", "1", "--ttl", "1h", "--wait", "0", "--url", server)
		expectAt(t, restarting(502), "renew "+lease, cli.ExitUnavailable, "502")
		expectAt(t, restarting(403), "release "+lease, cli.ExitForbidden, "403")
		expectAt(t, restarting(status), "release "+lease, 0, "")
	}
	expectAt(t, restarting(502, 404), "acquire db --limit 1 --wait 1m", 0, "")
}

// The proxy fails a number of requests. release retries twice a second, by default for 20 seconds.
func TestReleaseRetriesUntilItsTimeout(t *testing.T) {
	t.Parallel()
	server := serve(t, "--data", inMemory)
	for _, test := range []struct {
		flags          string
		failures, code int
		took           time.Duration
	}{
		{failures: 16, took: 8 * time.Second},
		{failures: 1000, code: cli.ExitUnavailable, took: 20 * time.Second},
		{flags: "--timeout 2s", failures: 1000, code: cli.ExitUnavailable, took: 2 * time.Second},
		{flags: "--timeout 1m", failures: 100, took: 50 * time.Second},
		{flags: "--timeout 0", code: cli.ExitUsage},
	} {
		lease := mustRun(t, "acquire", "db", "--limit", "9", "--ttl", "1h", "--url", server)
		var requests atomic.Int64
		front := inFrontOf(t, server, func(w http.ResponseWriter, _ *http.Request) bool {
			w.Header().Set("Connection", "close") // Virtual time stands still while a connection is open.
			failed := requests.Add(1) <= int64(test.failures)
			if failed {
				w.WriteHeader(http.StatusBadGateway)
			}
			return failed
		})
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			r := permitd(t, "", strings.Fields("release "+lease+" --url "+front+" "+test.flags)...)
			if took := time.Since(began); r.code != test.code || took != test.took {
				t.Errorf("%q with %d failures: got %+v after %v, want exit code %d after %v",
					test.flags, test.failures, r, took, test.code, test.took)
			}
			if test.code == cli.ExitUnavailable {
				expectContains(t, "the error", r.stderr, "502", "may still be taken", "safe to repeat")
			}
		})
	}
}

func TestCommandsSendTheHeadersOfTheEnvironment(t *testing.T) {
	t.Setenv("PERMITD_HEADERS", "Access-Id: ci\r\n\r\n access-secret:s3c, a: b\n")
	front := inFrontOf(t, serve(t, "--data", inMemory), func(w http.ResponseWriter, r *http.Request) bool {
		refused := r.Header.Get("Access-Id") != "ci" || r.Header.Get("Access-Secret") != "s3c, a: b"
		if refused {
			w.WriteHeader(http.StatusForbidden)
		}
		return refused
	})
	for _, line := range []string{"health", "create api --rate 10/s", "consume api"} {
		expectAt(t, front, line, 0, "")
	}
	expectAt(t, front, "ls --headers Access-Id:other", cli.ExitForbidden, "PERMITD_HEADERS")
	for _, wrong := range []string{"s3c", "Access-Secret: s3c\xff"} {
		t.Setenv("PERMITD_HEADERS", wrong)
		r := permitd(t, "", "ls", "--url", front)
		if r.code != cli.ExitConfiguration || strings.Contains(r.stderr, "s3c") {
			t.Errorf("%q: got exit %d and %q, want %d and no secret", wrong, r.code, r.stderr, cli.ExitConfiguration)
		}
	}
}

func TestNoCommandTakesA204ForAResult(t *testing.T) {
	front := inFrontOf(t, "", func(w http.ResponseWriter, _ *http.Request) bool {
		w.WriteHeader(http.StatusNoContent)
		return true
	})
	for _, line := range []string{
		"ls", "get db", "export", "health", "nodes", "renew a.b", "release a.b", "backup -", "acquire db", "pause db",
		"import -", "create db 1",
	} {
		expectAt(t, front, line, cli.ExitUnavailable, "not permitd's answer")
	}
}
