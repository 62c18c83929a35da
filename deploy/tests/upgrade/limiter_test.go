package upgrade_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
)

// newLimiter returns a limiter that would pass a request if it took a failure for an outage.
func newLimiter(t *testing.T, c *client.Client, name string, concurrency int) *limiter.Limiter {
	options := limiter.Options{Rate: "1000/365d", Concurrency: concurrency, FailOpen: true, UnavailableAfter: testenv.Patience}
	l, err := limiter.New(c, name, options)
	testenv.NoError(t, err)
	return l
}

// The last release does not know what a limiter's request has paid. Until the leader is upgraded, only a plain rate works.
func TestALimiterWithAConcurrencyFailsUnderTheLastReleasesLeader(t *testing.T) {
	t.Parallel()
	previous := released.Last.NeedProgram(t)
	redis := addresses(startRedis(t, 1)...)
	leader, follower := newServer(t), newServer(t)
	leader.restart(previous, "--redis", redis, "--advertise", leader.Addr)
	follower.restart(current, "--redis", redis, "--advertise", follower.Addr)

	check := func(url string, wantWithConcurrency int) {
		t.Helper()
		c := connect(t, url)
		_, err := c.Consume(t.Context(), "ready", client.Request{Rate: "100/s", Wait: testenv.Patience})
		testenv.NoError(t, err)
		for concurrency, want := range []int{http.StatusOK, wantWithConcurrency} {
			l := newLimiter(t, c, []string{"search", "chat"}[concurrency], concurrency)
			response := httptest.NewRecorder()
			if a, ok := l.Admit(response, httptest.NewRequest(http.MethodGet, "/", nil), url); ok {
				a.Release()
			}
			if response.Code != want {
				t.Errorf("%s: got the status %d with the concurrency %d, want %d", url, response.Code, concurrency, want)
			}
		}
	}
	check(leader.URL, http.StatusInternalServerError)
	check(follower.URL, http.StatusInternalServerError)

	leader.restart(current, "--redis", redis, "--advertise", leader.Addr)
	check(leader.URL, http.StatusOK)
	check(follower.URL, http.StatusOK)
}

// The server is rolled back while a request holds a permit, and a lease of weight 0 within it.
func TestTheLastReleaseSettlesALeaseOfWeightZero(t *testing.T) {
	t.Parallel()
	previous := released.Last.NeedProgram(t)
	data := t.TempDir()
	s := newServer(t)
	s.restart(current, "--data", data)
	expect(t, 0, "", "template", "put", "chat/*", "--limit", "1", "--ttl", "10m", "--url", s.URL)
	c := connect(t, s.URL)
	chats := newLimiter(t, c, "chat", 1)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
	first, _ := chats.Admit(w, r, "anna")
	second, ok := chats.Admit(w, r, "anna", limiter.Call{Cost: new(int64(800))})
	if !ok {
		t.Fatalf("got the status %d, want two admissions", w.Code)
	}

	s.restart(previous, "--data", data)
	testenv.NoError(t, second.Settle(100))
	second.Release()
	first.Release()

	testenv.AwaitEqual(t, "the balance", 1000-1-100, func() int64 {
		found, _ := c.Consume(t.Context(), "chat/anna", client.Request{Rate: "1000/365d", Peek: true})
		return found.Budgets["requests"].Remaining
	})
	expect(t, 0, "", "run", "chat/anna", "--url", s.URL, "--", current, "version")
	s.restart(current, "--data", data)
	expect(t, 0, "released", "history", "chat/anna", "--url", s.URL)
}
