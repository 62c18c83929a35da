package pagetests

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

// The first server is down. At the second, the acquire and the release each fail once, as they do during a restart.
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
			calls := make(chan string, 100)
			front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				calls <- r.Header.Get("Permitd-Call")
				if requests.Add(1)%2 == 1 {
					fail(w, r, server)
				} else {
					server.ServeHTTP(w, r)
				}
			}))
			defer front.Close()
			script := retryScript(t, "http://"+testenv.Address(t), front.URL)
			out, err := testenv.Command("sh", "-c", script, "retry.sh", "key").Output()
			if want := "importing\nreleased\n"; err != nil || string(out) != want {
				t.Errorf("got %q and %v, want %q", out, err, want)
			}
			if held := s.mustRequest("GET", "leases", ""); !strings.Contains(held, `"items":[]`) {
				t.Errorf("got the leases %s, want none", held)
			}
			first := testenv.Receive(t, "the first attempt", calls)
			second := testenv.Receive(t, "the second attempt", calls)
			if id, numbered := strings.CutSuffix(first, " 2"); !numbered || second != id+" 4" {
				t.Errorf("got the attempts %q and %q, want one id with the numbers 2 and 4", first, second)
			}
		})
	}
}

func TestTheManualsRetryScriptStopsAtABadRequestWithTheServersMessage(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl")
	s := serve(t)
	script := strings.Replace(retryScript(t, s.url, s.url), "ttl=10m", "ttl=soon", 1)

	out, err := testenv.Command("sh", "-c", script, "retry.sh", "key").CombinedOutput()

	if got := string(out); err == nil || strings.Count(got, "ttl must be") != 1 || strings.Contains(got, "importing") {
		t.Errorf("got %q and %v, want a failure with one message about the ttl, and no work", got, err)
	}
}

// retryScript returns the manual's retry.sh for the URLs of two servers.
func retryScript(t *testing.T, first, second string) string {
	urls := strings.NewReplacer("http://127.0.0.1:7707", first, "http://127.0.0.1:7708", second)
	return urls.Replace(restExample(t, "sh retry.sh"))
}

// A poll that fails before the job has started must fail loudly, and leave the job to a later poll. Each case has a
// script that sets the obstacle up and polls, and one that removes the obstacle.
func TestTheManualsPollScriptRunsItsJobOnceAfterAFailedPoll(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const closedToday = `--config "open $(date -u +%u | tr 1234567 4567123) 08:00-09:00"` // It opens in three days.
	for name, c := range map[string]struct{ failedPoll, wantCode, mend string }{
		"the token file is missing": {"PERMITD_TOKEN_FILE=missing sh poll.sh job", "78", ":"},
		"permitd is not found": {
			`mkdir only; ln -s "$(command -v touch)" only; PATH=$PWD/only /bin/sh poll.sh job`, "127", ":",
		},
		"it is outside the opening hours": {
			"permitd policy bind migrations builtin:hours " + closedToday + " >/dev/null; sh poll.sh job", "77",
			`permitd policy bind migrations builtin:hours --config "open 1-7 00:00-24:00"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newPollingReader(t, "echo migrating")

			if said, code := r.run(c.failedPoll); code != c.wantCode || said == "" {
				t.Errorf("the first poll printed %q and ended with %s, want an error and %s", said, code, c.wantCode)
			}
			r.mustRun(0, c.mend)

			if got := r.mustRun(0, "sh poll.sh job && sh poll.sh job"); got != "migrating" {
				t.Errorf("two later polls printed %q, want the job's output once", got)
			}
		})
	}
}

// The job's own exit code can be one that permitd has for a refusal.
func TestTheManualsPollScriptReportsAFailedJobAndDoesNotRepeatIt(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	r := newPollingReader(t, "echo migrating; exit 75")

	got := r.mustRun(0, "sh poll.sh job; echo $?; sh poll.sh job; echo $?")

	if want := "migrating\n75\n0"; got != want {
		t.Errorf("two polls and their exit codes gave %q, want %q", got, want)
	}
}

// newPollingReader returns a shell with a server, the manual's poll.sh, and a migrate.sh that has the text job.
func newPollingReader(t *testing.T, job string) *manualRunner {
	t.Helper()
	r := newReader(t, build(t))
	for _, b := range blocksOf(readPage(t, "../docs/queue.md")) {
		if b.note == "poll.sh" {
			r.follow(b)
		}
	}
	r.follow(block{language: "sh", note: "migrate.sh", text: job})
	r.mustRun(0, "permitd create migrations 1")
	return r
}
