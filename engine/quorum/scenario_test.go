package quorum_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// This file lets a test fix the order of events in a cluster of three nodes. The test can start each election, and
// hold, deliver or drop the messages between each server and each node. Time passes only in sleeps. The embedded types
// cluster and server, from quorum_test.go, are the in-memory nodes and a quorum.Server with a channel of
// its leaderships.

// These are the indexes of the three nodes.
const a, b, c = 0, 1, 2

var all = []int{a, b, c}

// scenario is a test with its three nodes, and the servers that it has started.
type scenario struct {
	*testing.T
	*cluster
	term    int64 // term is the term of the last election that the test started.
	servers []*scriptedServer
}

// runScenario runs a schedule on a new cluster, in virtual time.
func runScenario(t *testing.T, schedule func(*scenario)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &scenario{T: t, cluster: newCluster(t, 3), term: time.Now().Unix()}
		defer func() {
			for _, p := range s.servers {
				p.crash()
			}
		}()
		schedule(s)
	})
}

// scriptedServer is a server whose messages to the nodes the test controls.
type scriptedServer struct {
	*server
	s              *scenario
	gates          []*gate            // gates has one gate for each node.
	lastLeadership *quorum.Leadership // lastLeadership is its latest leadership, as of the last call of isLeading.
	stopped        bool
}

// startManualServer starts a server that campaigns only in elect, and writes no heartbeats. When no quorum of the
// nodes is intact, this server does not wait the usual second for other servers.
func (s *scenario) startManualServer(name string) *scriptedServer {
	return s.openServer(name, quorum.OpenByHand, func(cfg *quorum.Config) { cfg.SkipColdStartWait = true })
}

// startServer starts a server that holds elections by itself, and gives it the time to lead or to see the leader.
func (s *scenario) startServer(name string) *scriptedServer {
	p := s.openServer(name, quorum.Open)
	time.Sleep(3 * time.Second)
	return p
}

// openServer starts a server with open, and puts a gate between it and each node.
func (s *scenario) openServer(
	name string, open func(quorum.Config) (*quorum.Server, error), options ...func(*quorum.Config),
) *scriptedServer {
	p := &scriptedServer{s: s}
	for range all {
		p.gates = append(p.gates, &gate{held: map[string]*heldMessages{}})
	}
	p.server = s.open(name, open, append(options, func(cfg *quorum.Config) {
		for i := range cfg.Nodes {
			cfg.Nodes[i].(*quorumtest.Wire).Set(p.gates[i].intercept)
		}
	}))
	s.servers = append(s.servers, p)
	synctest.Wait()
	return p
}

// elect has the server hold an election in a new term. It returns when the election is over, or is waiting for a held
// message or for time to pass.
func (p *scriptedServer) elect() {
	p.s.term++
	go p.Elect(p.s.Context(), p.s.term)
	synctest.Wait()
}

// electWithFirstVoter holds an election in which the given node votes before the others. A node that has lost data is
// reloaded, which gives it the leader's whole state, only if its vote arrives before the election is decided.
func (p *scriptedServer) electWithFirstVoter(first int) {
	others := slices.DeleteFunc(slices.Clone(all), func(n int) bool { return n == first })
	p.hold("vote", others...)
	p.elect()
	p.deliverHeld("vote", others...)
}

// isLeading reports whether the server leads, as far as it knows.
func (p *scriptedServer) isLeading() bool {
	for len(p.leaderships) > 0 {
		p.lastLeadership = <-p.leaderships
	}
	if p.lastLeadership == nil {
		return false
	}
	select {
	case <-p.lastLeadership.Done():
		return false
	default:
		return true
	}
}

// write sends a batch. The result becomes true when it is committed.
func (p *scriptedServer) write(entries ...quorum.Entry) (committed *bool) {
	p.s.Helper()
	if !p.isLeading() {
		p.s.Fatalf("%s does not lead: %+v", p.name, p.Nodes())
	}
	committed = new(bool)
	p.lastLeadership.Write(entries, func() { *committed = true })
	synctest.Wait()
	return committed
}

// mustCommit sends a batch, and ends the test unless that is committed at once.
func (p *scriptedServer) mustCommit(entries ...quorum.Entry) {
	p.s.Helper()
	committed := p.write(entries...)
	if !*committed {
		p.s.Fatalf("the batch of %s is not committed, want it to be: %+v", p.name, p.Nodes())
	}
}

// crash stops the server without a handover. Its held messages are lost.
func (p *scriptedServer) crash() {
	if !p.stopped {
		p.stopped = true
		p.disconnect(all...)
		p.Close()
	}
}

// disconnect drops the server's held messages to these nodes, and fails all later ones.
func (p *scriptedServer) disconnect(nodes ...int) {
	for _, n := range nodes {
		p.gates[n].reset(true /* disconnected */)
	}
}

// reconnect is allowReconnect, and then waits until the server is connected.
func (p *scriptedServer) reconnect(nodes ...int) {
	p.allowReconnect(nodes...)
	p.s.awaitReconnects()
}

// allowReconnect undoes disconnect and hold, and lets no time pass. Held messages are dropped.
func (p *scriptedServer) allowReconnect(nodes ...int) {
	for _, n := range nodes {
		p.gates[n].reset(false /* disconnected */)
	}
}

// hold delays the messages of a kind to some nodes until deliverHeld. The kinds are those of quorumtest.Fault, such as
// "vote", "check" for a vote's confirmation, and "put" and "end" for a reload.
func (p *scriptedServer) hold(op string, nodes ...int) {
	for _, n := range nodes {
		p.gates[n].hold(op)
	}
}

// deliverHeld delivers the held messages of a kind, node by node, and holds no more of them.
func (p *scriptedServer) deliverHeld(op string, nodes ...int) {
	for _, n := range nodes {
		held := p.gates[n].stopHolding(op)
		if held != nil { // A disconnect may have dropped them.
			close(held.deliver)
		}
		synctest.Wait()
	}
}

// awaitReconnects gives the servers time to connect again to nodes that they have lost.
func (s *scenario) awaitReconnects() {
	synctest.Sleep(300 * time.Millisecond) // A server dials and polls every 250 ms.
}

// gate passes, holds or drops the messages from one server to one node.
type gate struct {
	mu           sync.Mutex
	disconnected bool
	held         map[string]*heldMessages // by kind of message
}

// heldMessages decides what becomes of the held messages of one kind.
type heldMessages struct {
	deliver chan struct{} // deliver delivers one message for each value, and all when it is closed.
	drop    chan struct{} // drop drops all when it is closed.
}

var errDisconnected = errors.New("connection reset")

// intercept is the gate's quorumtest.Fault. A held message can still be delivered after its sender has timed out.
func (g *gate) intercept(ctx context.Context, op string, deliver func() error) error {
	g.mu.Lock()
	disconnected, held := g.disconnected, g.held[op]
	g.mu.Unlock()
	if disconnected {
		return errDisconnected
	}
	if held == nil {
		return deliver()
	}
	answer := make(chan error, 1)
	go func() {
		select {
		case <-held.deliver:
			answer <- deliver()
		case <-held.drop:
			answer <- errDisconnected
		}
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *gate) hold(op string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held[op] = &heldMessages{deliver: make(chan struct{}), drop: make(chan struct{})}
}

// stopHolding lets later messages of the kind op pass. It returns the messages that are still held, or nil.
func (g *gate) stopHolding(op string) *heldMessages {
	g.mu.Lock()
	defer g.mu.Unlock()
	h := g.held[op]
	delete(g.held, op)
	return h
}

// reset drops the held messages, and sets whether later ones are dropped too.
func (g *gate) reset(disconnected bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.disconnected = disconnected
	for _, held := range g.held {
		close(held.drop)
	}
	clear(g.held)
}

// seedOldValue has a server commit x=old and a longest TTL of 30s on all nodes, and crash.
func (s *scenario) seedOldValue() {
	p := s.startManualServer("before")
	p.elect()
	p.mustCommit(quorum.Entry{"x", "old"}, quorum.Entry{quorum.KeyLongest, "30000"})
	p.crash()
}

// expectNextLeaderHas crashes all servers and elects a new one, which reaches only the given nodes. In its state, the
// key "x" must have the value x.
func (s *scenario) expectNextLeaderHas(x string, nodes ...int) {
	s.Helper()
	for _, p := range s.servers {
		p.crash()
	}
	next := s.startManualServer("next")
	for _, n := range all {
		if !slices.Contains(nodes, n) {
			next.disconnect(n)
		}
	}
	next.elect()
	if !next.isLeading() {
		s.Fatalf("no leader: %+v", next.Nodes())
	}
	if got := next.lastLeadership.State()["x"]; got != x {
		s.Errorf("the next leader has x=%q, want the committed %q", got, x)
	}
}
