package compat

import (
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// proxyRefusals has a semaphore for each way to be refused. In the commands of setup, NAME stands for that semaphore.
// The proxy asks for so many permits. detail is the beginning of what its caller reads, or all of it if it ends
// with a newline.
var proxyRefusals = []struct {
	name, setup, permits string
	status               int
	detail               string
}{
	{"full", "create NAME 1; acquire NAME --ttl 1h", "1", 429, "1 of 1 permits of full are in use, 0 requests wait"},
	{"paused", "create NAME 1; pause NAME", "1", 429, "0 of 1 permits of paused are in use, 0 requests wait; the sem"},
	{"disabled", "create NAME --slots a --disabled-slots a", "1", 429, "0 of 1 permits of disabled are in use"},
	{"spent", "create NAME --rate 1/300d; consume NAME", "1", 429, "spent has too little left in its budget"},
	{"heavy", "create NAME 1", "2", 422, "heavy has the limit 1, and the request takes 2 permits\n"},
	{"big", "create NAME 1; " + multiplyBy + "3", "1", 422, "big has the limit 1, and the request takes 3 permits\n"},
	{"denied", "create NAME 1; " + multiplyBy + "0", "1", 403, `the policy "builtin:weights" denies it`},
}

// multiplyBy is a command that lacks its factor. The configuration has tabs, because a space ends an argument.
const multiplyBy = "policy bind NAME builtin:weights --config attribute\ttier\n*\t"

// A proxy shows permitd's refusals to end users, without the last clause if that has a command. The last release's
// proxy must give the same statuses and beginnings in front of today's server as in front of its own, and so must
// today's proxy.
func TestAProxyShowsEndUsersNoCommandAndTheSameStatuses(t *testing.T) {
	t.Parallel()
	old := released.Last.NeedProgram(t)
	upstream := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(upstream.Close)
	for name, programs := range map[string]struct{ proxy, server string }{
		"the last release":            {old, old},
		"its proxy at today's server": {old, current},
		"today":                       {current, current},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := start(t, programs.server, "--data=:memory:").url
			for _, c := range proxyRefusals {
				for line := range strings.SplitSeq(strings.ReplaceAll(c.setup, "NAME", c.name), "; ") {
					run(t, 0, programs.server, append(strings.Split(line, " "), "--url", url)...)
				}
				process := launch.Start(t, exec.Command(programs.proxy, "proxy", c.name+"="+c.permits, "--wait", "0",
					"--listen", "127.0.0.1:0", "--upstream", upstream.URL, "--url", url))
				proxy := &server{t: t, url: process.AwaitLog(`proxy on (http://[\d.:]+)`)}

				detail := proxy.expect(c.status, "GET /", "").text("detail")

				if !strings.HasPrefix(detail+"\n", c.detail) || strings.Contains(detail, "permitd") {
					t.Errorf("%s: got %q, want %q at its beginning, and no command", c.name, detail, c.detail)
				}
				process.Kill()
			}
		})
	}
}

// The upstream answers each request with 429 and a Retry-After. Whatever the releases of the proxy and the server, that
// closes a semaphore with backoff_max, and leaves a plain limit open.
func TestAProxysBackoffClosesNoPlainLimit(t *testing.T) {
	t.Parallel()
	old := released.Last.NeedProgram(t)
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "600")
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = w.Write([]byte("{}")) // The test sees a missing body.
	}))
	t.Cleanup(upstream.Close)
	for name, programs := range map[string]struct{ proxy, server string }{
		"the last release's proxy at today's server": {old, current},
		"today's proxy at the last release's server": {current, old},
		"today": {current, current},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t, programs.server, "--data=:memory:")
			run(t, 0, programs.server, "create", "plain", "1", "--url", s.url)
			run(t, 0, programs.server, "create", "expecting", "1", "--backoff-max", "1h", "--url", s.url)
			for semaphore, want := range map[string]bool{"plain": false, "expecting": true} {
				process := launch.Start(t, exec.Command(programs.proxy, "proxy", semaphore,
					"--listen", "127.0.0.1:0", "--upstream", upstream.URL, "--url", s.url))
				proxy := &server{t: t, url: process.AwaitLog(`proxy on (http://[\d.:]+)`)}

				proxy.expect(http.StatusTooManyRequests, "GET /", "")

				if backoff := backoffAfterRelease(s, semaphore); (backoff > 0) != want {
					t.Errorf("%s: got a backoff of %v ms, want one: %v", semaphore, backoff, want)
				}
				process.Kill()
			}
		})
	}
}

// The upstream reports an exhausted quota. Whatever the releases of the proxy's server and the leader, that closes a
// semaphore with backoff_max, and leaves a plain rate open.
func TestAnExhaustedQuotaClosesNoPlainRate(t *testing.T) {
	t.Parallel()
	old := released.Last.NeedProgram(t)
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "600")
		w.WriteHeader(http.StatusForbidden)
		_, _ = w.Write([]byte("{}")) // The test sees a missing body.
	}))
	t.Cleanup(upstream.Close)
	for name, c := range map[string]struct{ leader, follower string }{
		"the last release's follower": {current, old},
		"the last release's leader":   {old, current},
		"today":                       {current, current},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			data := newStore(t, "redis")
			leader := start(t, c.leader, data.flags()...)
			run(t, 0, c.leader, "create", "rate", "--rate", "100/s", "--url", leader.url)
			run(t, 0, c.leader, "create", "expecting", "1", "--backoff-max", "1h", "--url", leader.url)
			follower := start(t, c.follower, data.flags()...)
			for semaphore, want := range map[string]bool{"rate": false, "expecting": true} {
				process := launch.Start(t, exec.Command(current, "proxy", semaphore,
					"--listen", "127.0.0.1:0", "--upstream", upstream.URL, "--url", follower.url))
				proxy := &server{t: t, url: process.AwaitLog(`proxy on (http://[\d.:]+)`)}

				proxy.expect(http.StatusForbidden, "GET /", "")

				if backoff := backoffAfterRelease(leader, semaphore); (backoff > 0) != want {
					t.Errorf("%s: got a backoff of %v ms, want one: %v", semaphore, backoff, want)
				}
				process.Kill()
			}
		})
	}
}

// backoffAfterRelease waits until a semaphore has no holder, and returns the milliseconds that are left of its backoff.
func backoffAfterRelease(s *server, semaphore string) float64 {
	return testenv.Await(s.t, "the backoff after the release", func() (float64, bool) {
		got := s.expect(http.StatusOK, "GET /v1/semaphores/"+semaphore, "")
		return got.number("status.backoff_ms"), got.text("status.in_use") == "0"
	})
}
