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

// admitTwice has a web request take the only permit of chat/anna, and then pay an estimate of 800.
func admitTwice(t *testing.T, c *client.Client) (first, second *limiter.Admission) {
	t.Helper()
	options := limiter.Options{Rate: "1000/365d", Concurrency: 1, UnavailableAfter: testenv.Patience}
	chats, err := limiter.New(c, "chat", options)
	testenv.NoError(t, err)
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil)
	first, firstPassed := chats.Admit(w, r, "anna")
	second, secondPassed := chats.Admit(w, r, "anna", limiter.Call{Cost: new(int64(800))})
	if !firstPassed || !secondPassed {
		t.Fatalf("got the status %d, want two admissions", w.Code)
	}
	return first, second
}

// A follower forwards a limiter's request with all its fields, whichever of the two servers has been upgraded.
// Without them, the second admission would wait for the permit of the first.
func TestALimiterAdmitsTwiceThroughAFollowerOfTheOtherRelease(t *testing.T) {
	t.Parallel()
	previous := released.Last.NeedProgram(t)
	for name, programs := range map[string]struct{ leader, follower string }{
		"the last release's leader":   {previous, current},
		"the last release's follower": {current, previous},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := addresses(startRedis(t, 1)...)
			leader, follower := newServer(t), newServer(t)
			leader.restart(programs.leader, "--redis", redis, "--advertise", leader.Addr)
			follower.restart(programs.follower, "--redis", redis, "--advertise", follower.Addr)

			first, second := admitTwice(t, connect(t, follower.URL))

			second.Release()
			first.Release()
		})
	}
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
	first, second := admitTwice(t, c)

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
