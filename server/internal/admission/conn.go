package admission

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	rules "github.com/permitd/permitd/engine/semaphore"
)

// Limits of connections.
const (
	connectionsUsual = 20_000
	// filesAside is how many open files the limit of connections leaves. Its reserve may take half of them.
	filesAside = 100
	// SpareMax is how many connections may be open beyond the limit and its reserve.
	SpareMax = 16
)

// Gate counts connections by user, those of lease channels included, which net/http no longer knows. Beyond the limit a
// new connection is spare until a request shows whose it is. When there are too many of these, the oldest is closed, so
// that silent connections cannot lock others out.
type Gate struct {
	// mu guards the fields below.
	mu    sync.Mutex
	quota rules.Quota
	// spare has the oldest connection first.
	spare []*Conn
}

// Conn is a connection of a client.
type Conn struct {
	net.Conn
	gate *Gate
	// broken is set by an error that a close does not explain.
	broken atomic.Bool

	// What follows is guarded by gate.mu.

	// user made the last request on the connection.
	user string
	// charge is empty while the connection is spare.
	charge        rules.Charge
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
	g.quota.Limit = connections
	g.quota.Max = max(connections, fileLimit()-filesAside/2)
}

// Freeze gives a user no more connections, and others only a few; "" ends that.
func (g *Gate) Freeze(user string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.quota.Freeze(user)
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
	if !g.quota.Full() {
		c.charge = g.quota.Charge(c.user, 1)
	} else {
		c.spare = true
		g.spare = append(g.spare, c)
	}
	if len(g.spare) > SpareMax+max(0, g.quota.Ceiling()-g.quota.Used()) {
		oldest = g.spare[0]
	}
	g.mu.Unlock()
	if oldest != nil {
		_ = oldest.Close()
	}
	return c
}

// Assign counts c for a user, and reports whether the quota admits that; with force it does. A proxy may use one
// connection for many users in turn. c may be nil.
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
	if !force && !g.quota.Admits(user, added) {
		return false
	}
	g.remove(c)
	c.user = user
	c.charge = g.quota.Charge(user, 1)
	return true
}

// Status returns the use, in connections.
func (g *Gate) Status() rules.QuotaStatus {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.quota.Status()
}

// remove stops counting c. mu is held.
func (g *Gate) remove(c *Conn) {
	c.charge.Release()
	if c.spare {
		c.spare = false
		g.spare = slices.DeleteFunc(g.spare, func(other *Conn) bool { return other == c })
	}
}

// Close closes the connection and stops counting it.
func (c *Conn) Close() error {
	c.gate.mu.Lock()
	c.closed = true
	c.gate.remove(c)
	c.gate.mu.Unlock()
	return c.Conn.Close()
}

type connKey struct{}

// WithConn is http.Server.ConnContext: requests know their connection.
func WithConn(ctx context.Context, c net.Conn) context.Context {
	if overTLS, ok := c.(*tls.Conn); ok {
		c = overTLS.NetConn()
	}
	return context.WithValue(ctx, connKey{}, c)
}

// ConnOf returns the connection of a request; nil in tests without one.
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
	for pause := time.Millisecond; pause < 100*time.Millisecond; pause *= 2 { // until the client's kernel has answered
		time.Sleep(pause)
		if c.state(true) == tcpClosed {
			return true
		}
	}
	return false
}
