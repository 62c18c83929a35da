package engine

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// narrowTunnel loses a message of over 1,400 bytes. As in TCP, all later messages are stuck behind that one.
type narrowTunnel struct {
	Conn
	stuck bool
}

func (n *narrowTunnel) Send(message []byte) error {
	n.stuck = n.stuck || len(message) > 1400
	if n.stuck {
		return nil
	}
	return n.Conn.Send(message)
}

// Every new connection to the leader works until the follower resends a request of over 2,000 bytes. Reconnecting must
// not restart the 10 s of noLeaderTimeout, or that request would block the follower for ever.
func TestARequestThatNeverReachesTheLeaderFailsAndTheFollowerRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(3)
		n.start(t, "a", nodes, Config{})
		dial := func(ctx context.Context, to string) (Conn, error) {
			conn, err := n.dial("b")(ctx, to)
			return &narrowTunnel{Conn: conn}, err
		}
		follower := open(t, Config{Nodes: nodes, Announce: "b", Dial: dial})
		time.Sleep(time.Second)
		large := mutexRequest("db", 2*time.Second)
		large.Attributes = map[string]string{}
		for _, name := range "abcdefghij" {
			large.Attributes[string(name)] = strings.Repeat("x", 200)
		}

		began := time.Now()
		event := testenv.Receive(t, "the request ends", requestLease(follower, large, notRenewed).events)

		took := time.Since(began)
		if !errors.Is(event.Failed, ErrNoLeader) || took < 9*time.Second || took > 11*time.Second {
			t.Errorf("got %+v after %v, want ErrNoLeader after about 10s", event, took)
		}
		time.Sleep(3 * time.Second)
		requestLease(follower, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
	})
}

// One thing happens each second for 12 s, which is longer than noLeaderTimeout. Only signs of progress may keep the
// server from giving up. A new connection to the same leader is no such sign, nor is the answer to its first ping.
func TestAFollowerGivesUpOnlyOnALeaderThatAnswersNothing(t *testing.T) {
	const term = 1 << 40 // It is later than the engine's own term, so the test's connection replaces the real one.
	receive := func(a answer) func(*clients) {
		return func(c *clients) { c.handleAnswers(c.term, []answer{a}) }
	}
	for name, test := range map[string]struct {
		everySecond    func(*clients)
		wantLeaderless bool
	}{
		"silence":                     {func(*clients) {}, true},
		"new connections":             {func(c *clients) { c.connect(&countingConn{}, term) }, true},
		"answers to the opening ping": {receive(answer{Clock: time.Hour}), true},
		"answers to a command":        {receive(answer{N: 1000, Clock: time.Hour}), false},
		"a leader that still loads":   {receive(answer{}), false},
		"new leaders":                 {func(c *clients) { c.connect(&countingConn{}, c.term+1) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := open(t, Config{})
				e.clients.connect(&countingConn{}, term)

				for range 12 {
					test.everySecond(&e.clients)
					time.Sleep(time.Second)
				}

				if got := e.Leaderless(); got != test.wantLeaderless {
					t.Errorf("Leaderless() = %t, want %t", got, test.wantLeaderless)
				}
				if err := e.Ready(t.Context()); (err != nil) != test.wantLeaderless {
					t.Errorf("Ready() = %v, want an error: %t", err, test.wantLeaderless)
				}
			})
		})
	}
}

// The leader is silent for 4 s before its connection ends, and then nobody leads for 8 s. Together that is more than
// the 10 s of noLeaderTimeout, but the election must get the whole 10 s.
func TestTheTimeToFindALeaderCountsFromTheEndOfTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const term = 1 << 40 // As above, this term replaces the engine's own.
		e := open(t, Config{})
		silent := &countingConn{}
		e.clients.connect(silent, term)

		time.Sleep(4 * time.Second)
		e.clients.disconnect(silent)
		time.Sleep(8 * time.Second)

		if e.Leaderless() {
			t.Error("the server has given up 8s after its connection ended, want it to wait for 10s")
		}
	})
}

// A waiter gets no grant for a minute, and its follower's clock jumps by another minute. Neither may count as silence
// of the leader, which would fail the request.
func TestAWaiterOutlastsALongWaitAndASuspendOfItsFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var suspended atomic.Int64
		awake := newTestClock()
		n, nodes := newNetwork(), newMemoryNodes(3)
		leader := n.start(t, "a", nodes, Config{})
		follower := n.start(t, "b", nodes, Config{Now: func() time.Duration {
			return awake() + time.Duration(suspended.Load())
		}})
		holder := requestLease(leader, mutexRequest("db", noWait), autoRenewed)
		holder.awaitGrant(t)
		waiter := requestLease(follower, mutexRequest("db", time.Hour), autoRenewed)

		time.Sleep(30 * time.Second)
		suspended.Store(int64(time.Minute))
		time.Sleep(30 * time.Second)
		holder.Cancel()

		waiter.awaitGrant(t)
	})
}

// A release fails with ErrNoLeader. It must still reach the next leader, or the permit would stay taken for an hour.
func TestAReleaseDuringALongOutageTakesEffectAfterwards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		request := mutexRequest("db", noWait)
		request.TTL = time.Hour
		lease := requestLease(e, request, notRenewed).awaitGrant(t)
		wire.Set(quorumtest.Silence)
		time.Sleep(6 * time.Second) // The leadership ends, so no leader sees the release.

		if _, err := e.Release(t.Context(), "db", lease.Secret, 0); !errors.Is(err, ErrNoLeader) {
			t.Fatalf("Release during the outage: got %v, want ErrNoLeader", err)
		}
		wire.Set(nil)
		time.Sleep(10 * time.Second)

		requestLease(e, request, notRenewed).awaitGrant(t)
	})
}

// A move locks the leader out for good. Its callers should go on at a server with the new nodes, and not wait here for
// the 10 s of noLeaderTimeout.
func TestRequestsEndAtOnceWhenTheClusterHasMovedAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := newMemoryNodes(2)
		e := open(t, Config{Nodes: nodes[:1]})
		lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		testenv.NoError(t, quorum.Move(t.Context(), quorum.MoveConfig{From: nodes[:1], To: nodes[1:]}))

		for _, when := range []string{"before the server has noticed", "afterwards"} {
			began := time.Now()
			_, err := e.Release(t.Context(), "db", lease.Secret, 0)
			if took := time.Since(began); !errors.Is(err, ErrNoLeader) || took > time.Second {
				t.Errorf("Release %s: got %v after %v, want ErrNoLeader within 1s", when, err, took)
			}
		}
	})
}
