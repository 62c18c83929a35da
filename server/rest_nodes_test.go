package server

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/testio"
)

// A former leader misses a change. Then the only node loses its data, and that server leads again with what it has in
// memory. Operators must be warned that this data is outdated.
func TestOutdatedDataIsToldInTheLogAnEventAndForADayWithTheNodes(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		began := time.Now()
		node := quorum.NewMemory("memory")
		var log testio.Buffer
		// start starts a server, and also returns its link to the node, which quorumtest.Silence cuts.
		start := func() (*replica, *quorumtest.Wire) {
			wire := quorumtest.NewWire(node)
			l := listenOnPipe()
			s := serveAt(t, l, l.Dial, []engine.Node{wire}, func(c *Config) {
				c.Engine.Now = func() time.Duration { return time.Since(began) + time.Second }
				c.Log = log.Logger()
			})
			return s, wire
		}

		// The first leader is cut off, and a second one lowers the limit.
		first, firstWire := start()
		first.expectStatus(201, "PUT", "/v1/semaphores/db", "limit=50")
		firstWire.Set(quorumtest.Silence)
		time.Sleep(5 * time.Second)
		second, secondWire := start()
		second.expectStatus(200, "PUT", "/v1/semaphores/db", "limit=2")

		// The first server reaches the node again. It takes over when the second is cut off and the node is emptied.
		firstWire.Set(nil)
		time.Sleep(time.Minute)
		secondWire.Set(quorumtest.Silence)
		node.Forget()
		time.Sleep(10 * time.Second)

		// Virtual time begins on 2000-01-01, and the first server's data is from its first seconds.
		want := regexp.MustCompile(`outdated data from about 2000-01-01T00:00:0\dZ.*import your definitions again`)
		expectWarning := func(where, got string) {
			t.Helper()
			if !want.MatchString(got) {
				t.Errorf("%s: got %s, want %s", where, got, want)
			}
		}
		expectWarning("the log", log.String())
		expectWarning("the nodes", first.expectStatus(200, "GET", "/v1/nodes", ""))

		// The warning survives another failover.
		firstWire.Set(quorumtest.Silence)
		third, thirdWire := start()
		time.Sleep(3 * time.Second)
		expectWarning("the nodes after a failover", third.expectStatus(200, "GET", "/v1/nodes", ""))
		expectWarning("the events after a failover", third.expectStatus(200, "GET", "/v1/events", ""))

		// The warning ends after a day. A day of heartbeats is slow even in virtual time, so the stored events are
		// backdated for the next leader.
		stored, err := third.Engine().Read(t.Context(), engine.ActsPrefix)
		testenv.NoError(t, err)
		testenv.NoError(t, third.Engine().Change(t.Context(), func(func(string) string) (older []engine.Entry, _ error) {
			for key, value := range stored {
				older = append(older, engine.Entry{Key: key, Value: strings.Replace(value, `"at":"2000-01-01`, `"at":"1999-12-31`, 1)})
			}
			return older, nil
		}))
		thirdWire.Set(quorumtest.Silence)
		fourth, _ := start()
		time.Sleep(3 * time.Second)
		expectWarning("the events a day later", fourth.expectStatus(200, "GET", "/v1/events", ""))
		if got := fourth.expectStatus(200, "GET", "/v1/nodes", ""); strings.Contains(got, "warning") {
			t.Errorf("a day later: got %s, want no warning", got)
		}
	})
}
