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

// A leader of the last release knows neither the cost of a peek nor the refill of an operator's rate. Until it is
// upgraded, a further admit must fail instead of passing unchecked, and a reset must not fail a login.
func TestALimiterAdmitsNoUncheckedCostUnderTheLastReleasesLeader(t *testing.T) {
	t.Parallel()
	previous := released.Last.NeedProgram(t)
	redis := addresses(startRedis(t, 1)...)
	leader, follower := newServer(t), newServer(t)
	leader.restart(previous, "--redis", redis, "--advertise", leader.Addr)
	follower.restart(current, "--redis", redis, "--advertise", follower.Addr)
	expect(t, 0, "", "template", "put", "chat/*", "--rate", "1000/365d", "--url", leader.URL)

	// The first admit of each request pays 1, and the second one 999.
	check := func(url, user string, wantStatus int, wantLeftAfterReset int64) {
		t.Helper()
		c, err := client.New(client.Config{URL: url})
		testenv.NoError(t, err)
		defer c.Close()
		l, err := limiter.New(c, "chat", limiter.Options{Concurrency: 1, UnavailableAfter: testenv.Patience})
		testenv.NoError(t, err)
		_, err = c.Consume(t.Context(), "chat/"+user, client.Request{Wait: testenv.Patience})
		testenv.NoError(t, err)
		userOf := func(*http.Request) string { return user }
		route := l.Handler(userOf, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if further, ok := l.Admit(w, r, user, limiter.Call{Cost: new(int64(999))}); ok {
				further.Release()
			}
		}))

		response := httptest.NewRecorder()
		route.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/", nil))
		testenv.NoError(t, l.Reset(t.Context(), user))
		testenv.NoError(t, l.Reset(t.Context(), user, limiter.Call{Rate: "5/h"}))
		balances, err := l.Balances(t.Context(), user)
		testenv.NoError(t, err)

		if left := balances["requests"].Remaining; response.Code != wantStatus || left != wantLeftAfterReset {
			t.Errorf("%s: got the status %d and %d left after a reset, want %d and %d",
				user, response.Code, left, wantStatus, wantLeftAfterReset)
		}
	}
	check(leader.URL, "old-leader", http.StatusInternalServerError, 998)
	check(follower.URL, "new-follower", http.StatusInternalServerError, 998)

	leader.restart(current, "--redis", redis, "--advertise", leader.Addr)
	check(leader.URL, "upgraded", http.StatusTooManyRequests, 1000)
	check(follower.URL, "other", http.StatusTooManyRequests, 1000)
}
