package server

import (
	"bufio"
	"context"
	"errors"
	"net"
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

// The delays of 10,000 clients must be spread over 2.5 s, so that each tenth of a second gets some.
func TestManyClientsAreToldToComeBackAtDifferentTimes(t *testing.T) {
	t.Parallel()
	tenths := map[int64]bool{}
	for range 10_000 {
		tenths[newDraining(10_000).ReconnectAfterMS/100] = true
	}
	if len(tenths) != 25 {
		t.Errorf("they come in %d tenths of a second, want 25", len(tenths))
	}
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

	if code := w.awaitCloseCode(); code != websocket.CloseServiceRestart || s.engine.Leaderless() {
		t.Errorf("got the close code %d with Leaderless %v, want %d before the long wait for a leader is over",
			code, s.engine.Leaderless(), websocket.CloseServiceRestart)
	}
	s.open().awaitCloseCode()
	if took := time.Since(lost); took < 4*time.Second {
		t.Errorf("a client was sent away twice within %v of the cut, want at least 4s", took)
	}
}

// The leader accepts the connection, and never responds. The context is cancelled once the handshake has begun.
func TestADialToAFrozenLeaderEndsWithItsContext(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		if c, err := l.Accept(); err == nil {
			t.Cleanup(func() { _ = c.Close() })
			_, _ = c.Read(make([]byte, 1))
		}
		cancel()
	}()

	if _, err := serve(t).Server.dial(ctx, "http://"+l.Addr().String()); err == nil || isTimeout(err) {
		t.Errorf("got %v, want an error that is no timeout", err)
	}
}

func TestAShutdownWaitsNoLongerThanItIsAllowed(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		const allowed = 50 * time.Millisecond
		s := serveOnVirtualTime(t)
		stuck := make(chan struct{})
		defer close(stuck)
		s.channels.work.Go(func() { <-stuck })
		ctx, cancel := context.WithTimeout(t.Context(), allowed)
		defer cancel()

		began := time.Now()
		err := s.Shutdown(ctx)

		if took := time.Since(began); took < allowed || took > 2*allowed {
			t.Errorf("Shutdown took %v and returned %v, want %v to %v", took, err, allowed, 2*allowed)
		}
	})
}

func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}
