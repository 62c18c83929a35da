package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// network connects the servers of a test.
type network struct {
	mu      sync.Mutex
	servers map[string]*Engine
	open    map[*pipe][2]string // open has the names of the two servers of each connection.
	muted   sync.Map            // muted has true for the names of servers whose messages are held up.
}

func newNetwork() *network {
	return &network{servers: map[string]*Engine{}, open: map[*pipe][2]string{}}
}

// pipe is one end of a connection in memory.
type pipe struct {
	in, out chan []byte
	done    chan struct{} // Both ends share done and close.
	close   *sync.Once
}

// newPipes returns the two ends of a connection.
func newPipes() (near, far *pipe) {
	in, out := make(chan []byte, 100), make(chan []byte, 100)
	near = &pipe{in: in, out: out, done: make(chan struct{}), close: &sync.Once{}}
	far = &pipe{in: near.out, out: near.in, done: near.done, close: near.close}
	return near, far
}

func (p *pipe) Send(message []byte) error {
	select {
	case p.out <- message:
		return nil
	case <-p.done:
		return io.ErrClosedPipe
	}
}

func (p *pipe) Receive() ([]byte, error) {
	select {
	case m := <-p.in:
		return m, nil
	case <-p.done:
		return nil, io.ErrClosedPipe
	}
}

func (p *pipe) Close() error {
	p.close.Do(func() { close(p.done) })
	return nil
}

// dial returns the Config.Dial of the server named from. Each dial takes a random time of up to 100 ms.
func (n *network) dial(from string) Dial {
	return func(ctx context.Context, to string) (Conn, error) {
		select {
		case <-time.After(time.Duration(rand.IntN(100)) * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if !n.awaitUnmuted(from, to, ctx.Done()) {
			return nil, ctx.Err()
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		e := n.servers[to]
		if e == nil {
			return nil, syscall.ECONNREFUSED
		}
		near, far := newPipes()
		n.open[near] = [2]string{from, to}
		go func() { _ = e.Serve(route{pipe: far, network: n, from: to, to: from}, from) }()
		return route{pipe: near, network: n, from: from, to: to}, nil
	}
}

// route is a pipe between two servers, which holds messages up while either server is muted.
type route struct {
	*pipe
	network  *network
	from, to string
}

func (r route) Send(message []byte) error {
	if !r.network.awaitUnmuted(r.from, r.to, r.done) {
		return io.ErrClosedPipe
	}
	return r.pipe.Send(message)
}

func (n *network) mute(name string, muted bool) { n.muted.Store(name, muted) }

// awaitUnmuted waits until neither server is muted. It returns false if done is closed before that.
func (n *network) awaitUnmuted(from, to string, done <-chan struct{}) bool {
	for {
		fromMuted, _ := n.muted.Load(from)
		toMuted, _ := n.muted.Load(to)
		if fromMuted != true && toMuted != true { // The value is nil for a server that was never muted.
			return true
		}
		select {
		case <-done:
			return false
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// cut breaks the connections of a server, and lets nobody reach it any more.
func (n *network) cut(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.servers, name)
	for p, ends := range n.open {
		if ends[0] == name || ends[1] == name {
			_ = p.Close()
			delete(n.open, p)
		}
	}
}

// start opens a server, and waits until it is ready. So the first server that a test starts is the leader.
func (n *network) start(t *testing.T, name string, nodes []Node, cfg Config) *Engine {
	t.Helper()
	cfg.Nodes, cfg.Announce, cfg.Dial = nodes, name, n.dial(name)
	e := open(t, cfg)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.servers[name] = e
	return e
}

// newMemoryNodes returns n empty nodes that are in memory.
func newMemoryNodes(n int) []Node {
	nodes := make([]Node, n)
	for i := range nodes {
		nodes[i] = quorum.NewMemory(fmt.Sprintf("node%d", i+1))
	}
	return nodes
}

// The leader a stops while b has a holder and a waiter. b must take over, and pass the permit on to its waiter.
func TestClientsOfOtherServersNoticeOnlyAPauseWhenTheLeaderStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(3)
		now := newTestClock()
		a := n.start(t, "a", nodes, Config{Now: now})
		b := n.start(t, "b", nodes, Config{Now: now})
		if leader, _ := b.Leader(); leader.Announce != "a" {
			t.Fatalf("%+v leads, want server a", leader)
		}
		holder := requestLease(b, mutexRequest("db", noWait), autoRenewed)
		lease := holder.awaitGrant(t)
		first := requestLease(b, mutexRequest("db", time.Hour), autoRenewed)
		second := requestLease(a, mutexRequest("db", time.Hour), autoRenewed)
		time.Sleep(time.Second)
		n.mu.Lock()
		delete(n.servers, "a")
		n.mu.Unlock()
		second.Cancel()
		a.Close()
		began := time.Now()
		holder.Cancel()
		next := first.awaitGrant(t)
		t.Log("the next grant came after", time.Since(began))
		if next.Fence <= lease.Fence {
			t.Errorf("the next lease has the fence %d, want more than %d", next.Fence, lease.Fence)
		}
	})
}

// countingConn stands in for a leader that never answers. It counts the commands that it is sent.
type countingConn struct{ commands atomic.Int32 }

func (s *countingConn) command(command) { s.commands.Add(1) }

// A slow dial to the leader of term 1 succeeds after the server has connected to the leader of term 2. Neither that
// connection nor its end may replace the newer one. The periodic ping shows where commands go.
func TestALateConnectionToAnEarlierLeaderIsNotUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clients
		c.open(newTestClock(), func() string { return "" })
		defer c.close()
		earlier, present := &countingConn{}, &countingConn{}
		c.connect(present, 2)
		c.connect(earlier, 1)
		c.disconnect(earlier)
		time.Sleep(pingEvery + time.Millisecond)
		if late, right := earlier.commands.Load(), present.commands.Load(); late > 0 || right == 0 {
			t.Errorf("%d commands went to the earlier leader, %d to the present one", late, right)
		}
	})
}

// After a change of leader, all acquires are resent at once. A single message would be larger than the leader accepts.
func TestWhatIsQueuedForAServerIsCutIntoMessages(t *testing.T) {
	p := &pipe{out: make(chan []byte, 11), done: make(chan struct{}), close: &sync.Once{}}
	s := newSender(p)
	defer s.close()
	send(s, make([]command, 10*messageItemsMax+1))
	for sent := 0; sent < 10*messageItemsMax+1; {
		var list []command
		message := testenv.Receive(t, fmt.Sprint("more than ", sent, " are sent"), p.out)
		testenv.NoError(t, json.Unmarshal(message, &list))
		if len(list) > messageItemsMax {
			t.Fatalf("a message has %d entries, want at most %d", len(list), messageItemsMax)
		}
		sent += len(list)
	}
}

func TestAFollowerPassesOnTheRateOfARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock()}
		n.start(t, "a", nodes, cfg)
		follower := n.start(t, "b", nodes, cfg)
		request := mutexRequest("sms", noWait)
		request.Rate = &semaphore.Budget{Amount: 10, Per: time.Hour}

		lease := requestLease(follower, request, notRenewed).awaitGrant(t)

		if lease.Report == nil || len(lease.Report.Budgets) != 1 || lease.Report.Budgets[0].Balance != 9 {
			t.Errorf("got the report %+v, want one budget with the balance 9", lease.Report)
		}
	})
}
