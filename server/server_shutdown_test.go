package server

import (
	"bufio"
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests cover how a server sends its clients away, when it stops or loses its nodes. s.open opens a lease
// channel, and awaitCloseCode reads it until the server closes it.

// A try is an acquire that does not wait. One is half sent when the server stops, and must still be granted. Neither a
// silent connection nor a channel whose client does not hang up may delay the shutdown.
func TestAStoppingServerAnswersTriesAndWaitsForNoIdleConnection(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveOnVirtualTime(t)
		try, _ := s.dialContext(t.Context(), "", "")
		_, _ = s.dialContext(t.Context(), "", "") // This connection stays silent.
		channel := s.open()
		const head = "POST /v1/semaphores/db/acquire?wait=0 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 7\r\n\r\n"
		_, _ = try.Write([]byte(head + "lim"))
		synctest.Wait()

		began := time.Now()
		stopped := make(chan error)
		go func() { stopped <- s.Shutdown(t.Context()) }()
		channel.expect("draining")
		channel.awaitCloseCode()
		_, _ = try.Write([]byte("it=1"))

		response, err := http.ReadResponse(bufio.NewReader(try), nil)
		if err != nil || response.StatusCode != http.StatusOK {
			t.Errorf("the try got %v, %v; want the status 200", response, err)
		}
		if err := <-stopped; err != nil || time.Since(began) > 250*time.Millisecond {
			t.Errorf("stopped after %v with %v, want at most 250ms and no error", time.Since(began), err)
		}
	})
}

// The leader is cut off from all nodes, while a second server still reaches them. After about three seconds the leader
// closes its channel, so that the client tries another server. A client that comes back is not sent away again
// immediately.
func TestALeaderThatLostTheNodesSendsItsClientsAwayAtIntervals(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	nodes := []engine.Node{quorum.NewMemory("a"), quorum.NewMemory("b"), quorum.NewMemory("c")}
	var wires []engine.Node
	for _, node := range nodes {
		wires = append(wires, quorumtest.NewWire(node))
	}
	s := serveOn(t, wires)
	serveOn(t, nodes).mustAcquire("db", "limit=1")
	w := s.open()

	for _, wire := range wires {
		wire.(*quorumtest.Wire).Set(quorumtest.Silence)
	}
	lost := time.Now()

	if code := w.awaitCloseCode(); code != websocket.CloseServiceRestart || s.Engine().Leaderless() {
		t.Errorf("got the close code %d with Leaderless %v, want %d before the long wait for a leader is over",
			code, s.Engine().Leaderless(), websocket.CloseServiceRestart)
	}
	s.open().awaitCloseCode()
	if took := time.Since(lost); took < 4*time.Second {
		t.Errorf("a client was sent away twice within %v of the cut, want at least 4s", took)
	}
}

func TestAShutdownWaitsNoLongerThanItIsAllowed(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		const allowed = 50 * time.Millisecond
		s := serveOnVirtualTime(t)
		s.open() // This client reads nothing, so the server cannot write its close frame.
		ctx, cancel := context.WithTimeout(t.Context(), allowed)
		defer cancel()

		began := time.Now()
		err := s.Shutdown(ctx)

		if took := time.Since(began); took < allowed || took > 2*allowed {
			t.Errorf("Shutdown took %v and returned %v, want %v to %v", took, err, allowed, 2*allowed)
		}
	})
}
