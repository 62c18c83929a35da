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
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// network connects the replicas of a test.
type network struct {
	mu       sync.Mutex
	replicas map[string]*Engine
	open     map[*pipe][2]string // who is at the ends
	muted    sync.Map            // by name: whether a replica's messages are held up
}

func newNetwork() *network {
	return &network{replicas: map[string]*Engine{}, open: map[*pipe][2]string{}}
}

// pipe is one end of a connection in memory.
type pipe struct {
	in, out chan []byte
	done    chan struct{} // of both ends
	close   *sync.Once
}

// newPipes returns the two ends of a connection.
func newPipes() (near, far *pipe) {
	near = &pipe{in: make(chan []byte, 100), out: make(chan []byte, 100), done: make(chan struct{}), close: &sync.Once{}}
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

// dial returns the Dial of a replica.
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
		e := n.replicas[to]
		if e == nil {
			return nil, syscall.ECONNREFUSED
		}
		near, far := newPipes()
		n.open[near] = [2]string{from, to}
		go func() { _ = e.Serve(route{pipe: far, network: n, from: to, to: from}, from) }()
		return route{pipe: near, network: n, from: from, to: to}, nil
	}
}

// route is a pipe between two replicas.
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

// awaitUnmuted waits until neither replica is muted. It returns false if done is closed before that.
func (n *network) awaitUnmuted(from, to string, done <-chan struct{}) bool {
	for {
		a, _ := n.muted.Load(from)
		if b, _ := n.muted.Load(to); a != true && b != true {
			return true
		}
		select {
		case <-done:
			return false
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// cut breaks the connections of a replica, and lets nobody reach it any more.
func (n *network) cut(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.replicas, name)
	for p, ends := range n.open {
		if ends[0] == name || ends[1] == name {
			_ = p.Close()
			delete(n.open, p)
		}
	}
}

// start opens a replica.
func (n *network) start(t *testing.T, name string, nodes []Node, cfg Config) *Engine {
	t.Helper()
	cfg.Nodes, cfg.Announce, cfg.Dial = nodes, name, n.dial(name)
	e := open(t, cfg)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.replicas[name] = e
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

func TestClientsOfOtherReplicasNoticeOnlyAPauseWhenTheLeaderStops(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(3)
		now := newTestClock()
		a := n.start(t, "a", nodes, Config{Now: now})
		b := n.start(t, "b", nodes, Config{Now: now})
		if leader, _ := b.Leader(); leader.Announce != "a" {
			t.Fatalf("%+v leads, want replica a", leader)
		}
		holder := requestLease(b, mutexRequest("db", 0), true)
		lease := holder.awaitGrant(t)
		first := requestLease(b, mutexRequest("db", time.Hour), true)
		second := requestLease(a, mutexRequest("db", time.Hour), true)
		time.Sleep(time.Second)
		n.mu.Lock()
		delete(n.replicas, "a")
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

// countingLink is a link that counts its commands.
type countingLink struct{ commands atomic.Int32 }

func (s *countingLink) command(command) { s.commands.Add(1) }

func TestALateConnectionToAnEarlierLeaderIsNotUsed(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var c clients
		c.open(newTestClock(), func() string { return "" })
		defer c.close()
		earlier, present := &countingLink{}, &countingLink{}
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
func TestWhatIsQueuedForAReplicaIsCutIntoMessages(t *testing.T) {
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
