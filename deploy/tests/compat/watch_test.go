package compat

import (
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// watch watches a topic. The function that it returns waits for a message that has a value at a path.
func (s *server) watch(topic string) (await func(path, want string)) {
	conn, _, err := websocket.DefaultDialer.Dial("ws"+strings.TrimPrefix(s.url, "http")+"/v1/ws", nil)
	testenv.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	testenv.NoError(s.t, conn.WriteJSON(map[string]string{"type": "watch", "ref": "w", "topic": topic}))
	return func(path, want string) {
		s.t.Helper()
		testenv.NoError(s.t, conn.SetReadDeadline(time.Now().Add(waitTimeout)))
		for last := (document{}); last.text(path) != want; {
			_, text, err := conn.ReadMessage()
			if err != nil {
				s.t.Fatalf("got %v after %v, want %s=%s", err, last, path, want)
			}
			last = flatten(string(text))
		}
	}
}

func TestAWatchWorksInAClusterWithRelease013(t *testing.T) {
	t.Parallel()
	old := released.V13.NeedProgram(t)
	for name, programs := range map[string]struct{ leader, follower string }{
		"old leader":   {old, current},
		"old follower": {current, old},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			flags := newStore(t, "redis").flags()
			leader := start(t, programs.leader, flags...)
			follower := start(t, programs.follower, flags...)
			await := follower.watch("semaphore:db")
			await("full", "true")

			leader.expect(200, "POST "+semaphores+"db/acquire", "limit=1&holder=anna&ttl=10m")
			await("leases.0.holder", "anna")

			leader.kill()
			follower.expect(200, "PATCH "+semaphores+"db", "limit=2")
			await("semaphores.0.definition.limit", "2")
		})
	}
}
