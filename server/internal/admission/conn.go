package admission

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// Limits of connections.
const (
	defaultConnections = 20_000
	// otherFiles is how many file descriptors the limit of connections leaves free. The Gate's reserve, which admits
	// light users beyond that limit, may take half of them.
	otherFiles = 100
	// SpareMax is how many connections may be open beyond the limit and its reserve.
	SpareMax = 16
)

// Gate limits connections by user. It also counts WebSockets, which net/http no longer tracks. Beyond the limit there
// is a reserve of an eighth, from which the users with the most connections are refused first.
//
// Only a request shows the user of a connection. So beyond the limit, a new connection is spare: it stays open but
// uncounted until Assign admits it. When too many connections are spare, the oldest is closed, so that silent
// connections cannot lock other clients out.
type Gate struct {
	handshakes handshakeQueue

	// mu guards the fields below.
	mu        sync.Mutex
	allowance semaphore.Allowance
	// spare has the oldest connection first.
	spare []*Conn
}

// Conn is a connection of a client.
type Conn struct {
	net.Conn
	gate *Gate
	// broken is set when the connection fails for another reason than a close: see conn_errors.go.
	broken atomic.Bool
	// turn is set while the server computes the handshake: see handshakes.go.
	turn atomic.Pointer[turnTimes]

	// What follows is guarded by gate.mu.

	// user made the last request on the connection.
	user string
	// charge is empty while the connection is spare.
	charge        semaphore.Charge
	spare, closed bool
}

type gatedListener struct {
	net.Listener
	gate *Gate
}

// SetLimit sets the number of connections from which the heaviest users are refused.
func (g *Gate) SetLimit(connections int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.allowance.Limit = connections
	g.allowance.Max = max(connections, fileLimit()-otherFiles/2)
}

// Freeze is for when memory is low. It gives user no more connections, and other users only a few. "" ends the freeze.
func (g *Gate) Freeze(user string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.allowance.Freeze(user)
}

// Listener returns a listener whose connections the gate counts.
func (g *Gate) Listener(l net.Listener) net.Listener {
	return &gatedListener{l, g}
}

func (l *gatedListener) Accept() (net.Conn, error) {
	inner, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	LimitSilence(inner)
	return l.gate.enter(inner), nil
}

func (g *Gate) enter(inner net.Conn) *Conn {
	c := &Conn{Conn: inner, gate: g, user: anonymous}
	var oldest *Conn
	g.mu.Lock()
	if !g.allowance.Full() {
		c.charge = g.allowance.Charge(c.user, 1)
	} else {
		c.spare = true
		g.spare = append(g.spare, c)
	}
	reserveLeft := max(0, g.allowance.Ceiling()-g.allowance.Used())
	if len(g.spare) > SpareMax+reserveLeft {
		oldest = g.spare[0]
	}
	g.mu.Unlock()
	if oldest != nil {
		_ = oldest.Close()
	}
	return c
}

// Assign counts c against user if the allowance admits that or force is set, and reports whether c may be used. Call it
// for each request, since a proxy may use one connection for many users in turn. c may be nil.
func (c *Conn) Assign(user string, force bool) bool {
	if c == nil {
		return true
	}
	g := c.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.closed || (!c.spare && c.user == user) {
		return true
	}
	added := 0
	if c.spare {
		added = 1
	}
	if !force && !g.allowance.Admits(user, added) {
		return false
	}
	g.remove(c)
	c.user = user
	c.charge = g.allowance.Charge(user, 1)
	return true
}

// Status returns the allowance's limit and usage, in connections.
func (g *Gate) Status() semaphore.AllowanceStatus {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.allowance.Status()
}

// remove stops counting c. The caller must hold mu.
func (g *Gate) remove(c *Conn) {
	c.charge.Release()
	if c.spare {
		c.spare = false
		g.spare = slices.DeleteFunc(g.spare, func(other *Conn) bool { return other == c })
	}
}

// Close closes the connection and stops counting it.
func (c *Conn) Close() error {
	c.endTurn()
	c.gate.mu.Lock()
	c.closed = true
	c.gate.remove(c)
	c.gate.mu.Unlock()
	return c.Conn.Close()
}

// CloseWrite closes the sending half. net/http does that when it refuses a request that it has not read whole, such as
// one with oversized headers. Otherwise a reset would end the response, and clients would take that for an outage.
func (c *Conn) CloseWrite() error {
	if inner, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return inner.CloseWrite()
	}
	return errors.ErrUnsupported
}

type connKey struct{}

// WithConn is the function for http.Server.ConnContext. It stores the connection for ConnOf.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	if overTLS, ok := c.(*tls.Conn); ok {
		c = overTLS.NetConn()
	}
	return context.WithValue(ctx, connKey{}, c)
}

// ConnOf returns the connection of a request, or nil in tests that have none.
func ConnOf(r *http.Request) *Conn {
	c, _ := r.Context().Value(connKey{}).(*Conn)
	return c
}

// tcpState says which halves of a connection are still open.
type tcpState int

const (
	tcpOpen tcpState = iota
	// tcpHalfClosed means that the client sends no more. It closed its sending half, or both halves.
	tcpHalfClosed
	tcpClosed
)

// Gone reports whether the client of a waiting request has left. The request's context cannot be used: it ends when a
// client closes only its sending half, and it does not end at all once a second request has come over the same
// connection (golang/go 20617). A client that has left looks like one that has closed its sending half, until something
// is sent to it, which is what probe does. In HTTP/1.0, which nginx uses by default, nothing can be sent before the
// answer, so a client that closes its sending half is taken to have left.
func Gone(r *http.Request, probe func()) bool {
	c := ConnOf(r)
	if c == nil {
		return r.Context().Err() != nil
	}
	switch c.state(r.Context().Err() != nil) {
	case tcpOpen:
		return false
	case tcpClosed:
		return true
	}
	if !r.ProtoAtLeast(1, 1) {
		return true
	}
	probe()
	// Give the client's kernel time to answer the probe, which it does with a reset if the client has left.
	for pause := time.Millisecond; pause < 100*time.Millisecond; pause *= 2 {
		time.Sleep(pause)
		if c.state(true /* cancelled */) == tcpClosed {
			return true
		}
	}
	return false
}

// HalfClosed reports whether the client of a request sends no more. It may have left, or may still wait for its answer.
// It is always false on systems other than Linux.
func HalfClosed(r *http.Request) bool {
	c := ConnOf(r)
	return c != nil && c.state(r.Context().Err() != nil) == tcpHalfClosed
}
