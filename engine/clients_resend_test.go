package engine

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// recordingConn stands in for a leader. It keeps the acquires that it is sent, and answers nothing by itself.
type recordingConn chan command

func (l recordingConn) command(c command) {
	if c.Acquire != nil {
		l <- c
	}
}

// connectFakeLeader makes a server resend its commands to a new recordingConn, and send its later ones there.
func connectFakeLeader(e *Engine) recordingConn {
	l := make(recordingConn, 10)
	e.clients.connect(l, e.clients.term)
	return l
}

// A request may wait 5 s, and is resent every 2 s. Each leader runs its policy, and returns the request with the wait
// that was left then. No time may be taken off twice, and the request must not become one that never queues.
func TestAResentAcquireHasTheRestOfItsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		connectFakeLeader(e)
		requestLease(e, mutexRequest("db", 5*time.Second), notRenewed)

		for _, want := range []time.Duration{3 * time.Second, time.Second, time.Nanosecond} {
			time.Sleep(2 * time.Second)
			resent := <-connectFakeLeader(e)

			if got := resent.Acquire.Wait; got != want {
				t.Errorf("got a wait of %v, want %v", got, want)
			}
			e.clients.handleAnswers(e.clients.term, []answer{{N: resent.N, Waiting: &semaphore.Waiting{}, Weighed: resent.Acquire}})
		}
	})
}

// After a loss of data, the leader tells a server to repeat an acquire under a new ID, with a minute of its wait left.
// The original wait of an hour must not begin again.
func TestAnAcquireThatIsMadeAnewWaitsOnlyForWhatIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		leader := connectFakeLeader(e)
		requestLease(e, mutexRequest("db", time.Hour), notRenewed)

		e.clients.handleAnswers(e.clients.term, []answer{{N: (<-leader).N, Refused: &semaphore.Refusal{}, WaitLeft: time.Minute}})

		if got := (<-leader).Acquire.Wait; got != time.Minute {
			t.Errorf("got a wait of %v, want 1m", got)
		}
	})
}

// The leader answers the cancel, but never the acquire. If the next leader got that acquire, it would grant a permit
// that nobody releases.
func TestACancelledWaiterIsNotResentToTheNextLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		requestLease(e, mutexRequest("db", noWait), autoRenewed).awaitGrant(t)
		requestLease(e, mutexRequest("db", time.Hour), autoRenewed).Cancel()
		synctest.Wait()

		if got := len(connectFakeLeader(e)); got != 0 {
			t.Errorf("got %d resent acquires, want none", got)
		}
	})
}

// A client attaches its lease again and again while the leader is silent. The server must not queue all of that.
func TestAttachmentsCountTowardsTheBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		connectFakeLeader(e)
		e.clients.inflightAllowance.Charge(lease.ID, inflightMax-1)
		attachAs(e, lease.Secret, Call{})

		if event := attachAs(e, lease.Secret, Call{}).lastEvent(); !errors.Is(event.Failed, semaphore.ErrOverloaded) {
			t.Errorf("got %+v, want ErrOverloaded", event)
		}
	})
}

// The commit takes so long that the lease cannot be trusted, although it has not expired yet. Its client is told to
// retry, so the cost must not stay charged.
func TestAGrantThatCameTooLateIsRefunded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		declareQuota(t, e)
		request := onePermit("api", noWait)
		request.Cost = map[string]int64{"tokens": 200}
		request.TTL = time.Second
		request.Key = "first"
		request.Call = Call{ID: "first", Attempt: 1}
		time.AfterFunc(800*time.Millisecond, stallNode(wire)) // A TTL of 1 s can be trusted for only 700 ms.

		requestLease(e, request, autoRenewed).expectFailure(t, semaphore.ErrExpired)

		requestLease(e, consumeRequest("api", 200), notRenewed).awaitGrant(t)
	})
}

// A follower has lost the leader and the nodes. Its waiter must not hang, because another server could serve it.
func TestAFollowerWithoutALeaderStopsResending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(1)
		cfg := Config{Now: newTestClock()}
		wire := quorumtest.NewWire(nodes[0])
		n.start(t, "a", nodes, cfg)
		follower := n.start(t, "b", []Node{wire}, cfg)
		wire.Set(quorumtest.Silence)
		n.cut("a")
		synctest.Wait()

		waiter := requestLease(follower, mutexRequest("db", time.Hour), notRenewed)
		time.Sleep(noLeaderTimeout + time.Second)

		if event := waiter.lastEvent(); !errors.Is(event.Failed, ErrNoLeader) {
			t.Errorf("got %+v, want ErrNoLeader", event)
		}
	})
}

// The stored followers tell the next leader whose waiters to expect. A follower that is slow to reconnect must stay
// among them, but only until this leader has given up on it.
func TestAMissingFollowerStaysStoredWhileTheLeaderWaitsForItsCommands(t *testing.T) {
	withThreeServers(t, func(t *testing.T, w *world, leader, b, c *server) {
		time.Sleep(time.Second)
		w.freeze(c)
		leader.Close()
		time.Sleep(serversConnectWithin / 2)
		for range 2 { // Another server connects and reconnects, which makes the leader store its followers.
			connectServer(b.Engine, "new")
		}

		// The first check is before the end of serversConnectWithin, and the second after it.
		for _, want := range []bool{true, false} {
			stored, err := b.Snapshot(t.Context())
			testenv.NoError(t, err)
			if got := strings.Contains(stored.State[followersKey], c.id); got != want {
				t.Errorf("the frozen follower is stored: got %t, want %t", got, want)
			}
			time.Sleep(serversConnectWithin * 3 / 4)
		}
	})
}
