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
)

// permitd topup adds an amount to a balance, and with --key it is safe to repeat. The exit code 64 is a usage error.
// expectRun takes the wanted exit code, a text that must be printed, the standard input, and the arguments.

func answerWithProblem(w http.ResponseWriter, status int, problem string) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, problem)
}

// A proxy passes the first attempt on, and drops the connection in place of the response.
func TestATopUpWithAKeyIsRetriedAndAppliedOnceWhenItsAnswerIsLost(t *testing.T) {
	t.Parallel()
	direct := serve(t, "--data", inMemory)
	mustRun(t, "create", "api", "--quota", "tokens=200/month", "--url", direct)
	target, err := url.Parse(direct)
	if err != nil {
		t.Fatal(err)
	}
	forward := httputil.NewSingleHostReverseProxy(target)
	var attempts atomic.Int64
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if attempts.Add(1) > 1 {
			forward.ServeHTTP(w, r)
			return
		}
		forward.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler)
	}))
	defer proxy.Close()

	got := permitd(t, "", "topup", "api", "tokens", "50", "--key", "invoice-1", "--reason", "paid", "--url", proxy.URL)

	got.expectStderr(t, "the top-up", 0, "already applied with the same key")
	expectRun(t, 0, "top_up       tokens=50\n", "", "get", "api", "--url", direct)
	expectRun(t, 0, "tokens: +50, reason: paid", "", "events", "--url", direct)
}

func TestATopUpThatAnOlderLeaderRefusesSaysWhetherItMayHaveBeenApplied(t *testing.T) {
	t.Parallel()
	for name, unanswered := range map[string]int64{"refused at once": 0, "refused after a failover": 1} {
		t.Run(name, func(t *testing.T) {
			var attempts atomic.Int64
			old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				if attempts.Add(1) <= unanswered {
					answerWithProblem(w, 503, `{"status":503,"kind":"no_leader","detail":"the leader did not answer"}`)
					return
				}
				answerWithProblem(w, 400,
					`{"status":400,"kind":"bad_request","field":"key","detail":"unknown field \"key\""}`)
			}))
			defer old.Close()

			got := permitd(t, "", "topup", "api", "tokens", "5", "--key", "k", "--url", old.URL)

			got.expectStderr(t, "the top-up", 64, `too old for this library: it does not know the field "key"`)
			if want := unanswered > 0; strings.Contains(got.stderr, "may have been applied") != want {
				t.Errorf("got %q, want `may have been applied`: %t", got.stderr, want)
			}
		})
	}
}

func TestANegativeTopUpIsToldOfUndo(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for args, want := range map[string]string{
		"api tokens -500":    "--undo",
		"api tokens -1.5k":   "--undo",
		"-- api tokens -500": "--undo",
		"api tokens 5 -x":    "unknown shorthand flag",
		"api tokens 5 --kee": "did you mean --key",
	} {
		expectRun(t, 64, want, "", append([]string{"topup", "--url", url}, strings.Fields(args)...)...)
	}
}

// A tenant whose name has a control character is listed by its hash, which --share must accept.
func TestWhatBalancesListsCanBeToppedUpAndRefilled(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "api", "--share-by", "tenant", "--share-quota", "*:tokens=10/month", "--url", url)
	mustRun(t, "consume", "api", "--attr", "tenant=acme\r", "--cost", "tokens=10", "--url", url)
	listed, _, _ := strings.Cut(mustRun(t, "balances", "api", "--url", url), "\t")
	expectEqual(t, "the listed name", listed, "sha256:"+sha256Hex("acme\r"))

	toppedUp := permitd(t, "", "topup", "api", "tokens", "5", "--share", listed, "--url", url)
	afterTopUp := mustRun(t, "balances", "api", "--url", url)
	refilled := permitd(t, "", "refill", "api", "--share", listed, "--url", url)
	afterRefill := mustRun(t, "balances", "api", "--url", url)

	expectEqual(t, "the warnings", toppedUp.stderr+refilled.stderr, "")
	expectEqual(t, "the list after the top-up", afterTopUp, listed+"\t33%\ttokens=5\ttokens=15\n")
	expectEqual(t, "the list after the refill", afterRefill, listed+"\t100%\ttokens=15\ttokens=15\n")
}
