package chaos

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/deploy/internal/latency"
)

// way carries connections from a replica to a node, or to a replica from the others or from clients.
type way struct {
	name        string
	there, back sync.RWMutex // held for writing while that direction is silent
	isSlow      atomic.Bool

	mu    sync.Mutex // guards what follows
	to    string
	isCut bool
	conns map[net.Conn]bool
}

// fromClients begins the names of the ways that clients take.
const fromClients = "clients-"

func (w *world) newWay(name, to string) *way {
	x := &way{name: name, to: to, conns: map[net.Conn]bool{}}
	w.ways = append(w.ways, x)
	return x
}

// entrance returns an address from which connections take the way that pick chooses by the first bytes that come.
func (w *world) entrance(pick func(first []byte) *way) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		w.t.Fatal(err)
	}
	var work sync.WaitGroup
	work.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			work.Go(func() {
				defer func() { _ = conn.Close() }()
				first := make([]byte, 1<<10)
				if n, err := conn.Read(first); err == nil {
					pick(first[:n]).carry(conn, first[:n])
				}
			})
		}
	})
	w.t.Cleanup(func() {
		_ = l.Close()
		for _, x := range w.ways {
			x.cut()
		}
		work.Wait()
	})
	return l.Addr().String()
}

// carry connects one connection with the other end, until either side closes it or the way is cut.
func (x *way) carry(from net.Conn, first []byte) {
	x.mu.Lock()
	addr, isCut := x.to, x.isCut
	x.mu.Unlock()
	if isCut {
		return
	}
	to, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer func() { _ = to.Close() }()
	x.mu.Lock()
	if x.isCut {
		x.mu.Unlock()
		return
	}
	x.conns[from], x.conns[to] = true, true
	x.mu.Unlock()
	if write(to, first, &x.there) == nil {
		var back sync.WaitGroup
		back.Go(func() { x.copy(from, to, &x.back) })
		x.copy(to, from, &x.there)
		back.Wait()
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.conns, from)
	delete(x.conns, to)
}

// copy closes both connections at the end of one.
func (x *way) copy(to, from net.Conn, flow *sync.RWMutex) {
	latency.Copy(func(data []byte) error { return write(to, data, flow) }, from, func() time.Duration {
		if x.isSlow.Load() {
			return (*rtt + congestion) / 2
		}
		return *rtt / 2
	})
	_ = to.Close()
}

func write(to net.Conn, data []byte, flow *sync.RWMutex) error {
	flow.RLock()
	defer flow.RUnlock()
	_, err := to.Write(data)
	return err
}

// redirect makes new connections go to the address to, if the way has led to the address from.
func (x *way) redirect(from, to string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.to == from {
		x.to = to
	}
}

// cut ends all connections and refuses new ones.
func (x *way) cut() (undo func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.isCut = true
	for c := range x.conns {
		_ = c.Close()
	}
	return func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.isCut = false
	}
}

// silence lets nothing through, and loses nothing either.
func (x *way) silence() (undo func()) {
	x.there.Lock()
	x.back.Lock()
	return func() {
		x.there.Unlock()
		x.back.Unlock()
	}
}

// stallRequests delivers requests late, also after their sender has left, while answers pass.
func (x *way) stallRequests() (undo func()) {
	x.there.Lock()
	return x.there.Unlock
}

// loseAnswers lets requests pass, and resets the connections before their answers get through.
func (x *way) loseAnswers() (undo func()) {
	x.back.Lock()
	return func() {
		x.cut()()
		x.back.Unlock()
	}
}

const congestion = 150 * time.Millisecond

// slow adds congestion to the round-trip time.
func (x *way) slow() (undo func()) {
	x.isSlow.Store(true)
	return func() { x.isSlow.Store(false) }
}
