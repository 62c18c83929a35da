package why

import (
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func polling(key string) func(*engine.Acquire) {
	return func(a *engine.Acquire) {
		a.Key = key
		a.Wait = 0
		a.Stay = 2 * time.Minute
	}
}

// In each case the holder cron polls for db while that is taken. Then db gets free, and worker waits behind cron.
func TestPollersAndTheirUncollectedLeasesAreExplained(t *testing.T) {
	t.Parallel()
	const (
		uncollected = "cron polls, and has not collected its lease yet. Unless it asks again, the lease ends in 2m."
		newKeys     = "it must send the same key with each poll"
	)
	for name, c := range map[string]struct {
		limit         int
		keys          []string // These are the keys of cron's calls.
		question      string
		want, wantNot string
	}{
		"one job":                    {1, []string{"a", "a"}, "worker", uncollected, newKeys},
		"a revoke needs no holder":   {1, []string{"a"}, "worker", "permitd revoke db id2", "no connection"},
		"the poller's own view":      {1, []string{"a"}, "cron", "It must collect that lease within 2m.", "has held"},
		"a poller in the queue":      {1, []string{"a", "b", "b"}, "cron", "must ask again within 2m.", newKeys},
		"new keys, several leases":   {3, []string{"a", "b", "c"}, "worker", "left 3 requests", "waiting itself"},
		"new keys, one lease so far": {1, []string{"a", "b", "c"}, "worker", newKeys, "waiting itself"},
		"two jobs that both poll":    {2, []string{"a", "b", "a", "b"}, "worker", "1 more lease is", newKeys},
	} {
		s := newScene(t)
		s.put("db", engine.Definition{Limit: c.limit, MinHold: time.Second})
		first := s.acquire("first", "db", func(a *engine.Acquire) { a.Wants[0].Permits = c.limit })
		s.advance(time.Second)
		for _, key := range c.keys {
			s.acquire("cron", "db", polling(key))
		}
		s.release(first)
		s.acquire("worker", "db")

		got := textOf(s.why(c.question))

		if !strings.Contains(got, c.want) || strings.Contains(got, c.wantNot) {
			t.Errorf("%s: got %q, want %q and not %q", name, got, c.want, c.wantNot)
		}
	}
}

// The holder cron has an uncollected lease of db, and waits for gpu. Its holder waits for db. That is no deadlock,
// because cron does not work under that lease, and the lease ends by itself.
func TestAnUncollectedLeaseIsNoPartOfADeadlock(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.put("db", engine.Definition{Limit: 1})
	s.put("gpu", engine.Definition{Limit: 1})
	first := s.acquire("first", "db")
	s.acquire("cron", "db", polling("a"))
	s.release(first)
	s.acquire("train", "gpu")
	s.advance(time.Second)
	s.acquire("cron", "gpu")
	s.acquire("train", "db")

	if answer := s.why("train"); answer.Items[0].Cycle {
		t.Errorf("got %q, want no deadlock", textOf(answer))
	}
}
