package engine

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// adjustableNode is a node whose clock and memory a test controls.
type adjustableNode struct {
	Node
	hoursAhead atomic.Int64
	full       atomic.Bool
}

type adjustableConn struct {
	quorum.Conn
	node *adjustableNode
}

func (n *adjustableNode) Connect(ctx context.Context) (quorum.Conn, error) {
	c, err := n.Node.Connect(ctx)
	return adjustableConn{c, n}, err
}

func (c adjustableConn) Record(ctx context.Context) (quorum.Record, error) {
	return c.node.adjust(c.Conn.Record(ctx))
}

func (c adjustableConn) RequestVote(ctx context.Context, v quorum.Vote, cluster quorum.Cluster) (quorum.Record, error) {
	return c.node.adjust(c.Conn.RequestVote(ctx, v, cluster))
}

func (n *adjustableNode) adjust(r quorum.Record, err error) (quorum.Record, error) {
	r.Time = r.Time.Add(time.Duration(n.hoursAhead.Load()) * time.Hour)
	r.Full = n.full.Load()
	return r, err
}

// Fences follow the node's clock, which was an hour ahead and is corrected between two leaders.
func TestFencesGrowWhenTheClockOfTheNodeIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &adjustableNode{Node: quorum.NewMemory("memory")}
		node.hoursAhead.Store(1)
		cfg := Config{Nodes: []Node{node}, Now: newTestClock()}
		e := open(t, cfg)
		holder := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		first := holder.awaitGrant(t)
		holder.Cancel()
		e.Close()

		node.hoursAhead.Store(0)
		next := requestLease(open(t, cfg), mutexRequest("db", noWait), notRenewed).awaitGrant(t)

		if next.Fence <= first.Fence {
			t.Errorf("got the fence %d, want more than %d", next.Fence, first.Fence)
		}
	})
}

// A monthly quota is spent. Then the node's clock reaches the next month, while the leader's own clock does not.
func TestTheWindowOfAQuotaFollowsTheClockOfTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &adjustableNode{Node: quorum.NewMemory("memory")}
		e := open(t, Config{Nodes: []Node{node}})
		declareQuota(t, e)
		requestLease(e, consumeRequest("api", 200), notRenewed).awaitGrant(t)

		node.hoursAhead.Store(32 * 24)
		time.Sleep(5 * time.Second)

		requestLease(e, consumeRequest("api", 200), notRenewed).awaitGrant(t)
	})
}

// A user's leases have filled the node. That user gets no more until the node has room again.
func TestAFullNodeRefusesNewLeasesOnlyWhileItIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &adjustableNode{Node: quorum.NewMemory("memory")}
		e := open(t, Config{Nodes: []Node{node}})
		requestLease(e, mutexRequest("first", noWait), autoRenewed).awaitGrant(t)

		node.full.Store(true)
		time.Sleep(5 * time.Second)
		requestLease(e, mutexRequest("db", noWait), notRenewed).expectFailure(t, ErrNodesFull)

		node.full.Store(false)
		time.Sleep(5 * time.Second)
		requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
	})
}

// A snapshot has lost the last fence, and the node's clock was set back too. Only the term still shows how far the
// fences had come.
func TestFencesGrowWhenTheNodeLosesDataAndItsClockIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		memory := quorum.NewMemory("memory")
		node := &adjustableNode{Node: memory}
		cfg := Config{Nodes: []Node{node}, Now: newTestClock()}
		e := open(t, cfg)
		requestLease(e, mutexRequest("other", noWait), notRenewed).awaitGrant(t)
		snapshot := memory.Snapshot()
		first := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		e.Close()

		node.hoursAhead.Store(-1)
		memory.Restart(snapshot)
		e = open(t, cfg)
		testenv.NoError(t, errorOf(e.Resume(t.Context())))
		next := requestLease(e, mutexRequest("db", time.Minute), notRenewed).awaitGrant(t)

		if next.Fence <= first.Fence {
			t.Errorf("got the fence %d, want more than %d", next.Fence, first.Fence)
		}
	})
}
