package channel

import (
	"net"
	"sync/atomic"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
)

// stallingListener accepts connections whose writes block until resume is closed, once stalls is set.
type stallingListener struct {
	net.Listener
	stalls, stalled atomic.Bool
	resume          chan struct{}
}

func (l *stallingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return stallingConn{conn, l}, err
}

type stallingConn struct {
	net.Conn
	listener *stallingListener
}

func (c stallingConn) Write(b []byte) (int, error) {
	if c.listener.stalls.Load() {
		c.listener.stalled.Store(true)
		<-c.listener.resume
	}
	return c.Conn.Write(b)
}

// A client has stopped reading, so the writer is blocked. The reader must give up its pong, or it would not serve the
// release behind the ping. Package websocket does that only if the blocked write is one of its own.
func TestAReleaseBehindAPingIsServedWhileAWriteIsBlocked(t *testing.T) {
	t.Parallel()
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(t, err)
	listener := &stallingListener{Listener: tcp, resume: make(chan struct{})}
	defer close(listener.resume)
	h := newTestHubAt(t, listener, nil)
	w := h.dial()
	w.Send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"10m"}`)
	lease := w.Expect("granted")["lease"]
	listener.stalls.Store(true)
	w.Send(`{"type":"renew","ref":"2","lease":"%s"}`, lease)
	testenv.AwaitEqual(t, "a write is blocked", true, listener.stalled.Load)

	testenv.NoError(t, w.WriteMessage(websocket.PingMessage, nil))
	w.Send(`{"type":"release","ref":"3","lease":"%s"}`, lease)

	testenv.AwaitEqual(t, "permits in use", 0, func() int { return h.status().InUse })
}
