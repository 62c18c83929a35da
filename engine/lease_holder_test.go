package engine

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// attachAs calls Engine.AttachCall for a revocable holder, and collects the events.
func attachAs(e *Engine, secret string, call Call) client {
	events := make(chan Event, 100)
	return client{e.AttachCall("", secret, true, call, func(event Event) { events <- event }), events}
}

// lastEvent returns the latest of the events that have come, or an empty one.
func (c client) lastEvent() (last Event) {
	synctest.Wait()
	for len(c.events) > 0 {
		last = <-c.events
	}
	return last
}

// A holder must stop before the leader gives its permit away, even if its clock is slow and the grant came late.
func TestAHolderTrustsALeaseForLessThanItsTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		request := mutexRequest("db", noWait)
		request.TTL = 100 * time.Second

		lease := requestLease(open(t, Config{}), request, notRenewed).awaitGrant(t)

		if want := 94750 * time.Millisecond; lease.Validity > want { // That is 100 s, less 5 % and 250 ms.
			t.Errorf("got a validity of %v, want at most %v", lease.Validity, want)
		}
	})
}

// The nodes are replaced by those of a cluster whose clock is an hour ahead. With the old estimate, holders would trust
// their leases for an hour too long.
func TestTheEstimateOfTheLeadersClockFollowsAClusterThatIsFurther(t *testing.T) {
	var bound leaderClockBound
	bound.update(time.Second, time.Second, time.Minute)

	bound.update(2*time.Second, 2*time.Second, time.Hour)

	if got := bound.latest(2 * time.Second); got < time.Hour {
		t.Errorf("got %v, want at least 1h", got)
	}
}

// A client moves its lease to a new connection. The old connection ends before its server has heard of the move.
func TestTheEndOfAnOldConnectionDoesNotReleaseALeaseThatHasMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		old := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		lease := old.awaitGrant(t)
		resume := stallNode(wire)

		moved := attachAs(e, lease.Secret, Call{})
		old.Cancel()
		resume()

		moved.awaitGrant(t)
		if _, err := e.Renew(t.Context(), "", lease.Secret, 0); err != nil {
			t.Errorf("got %v, want the lease to be held", err)
		}
	})
}

// A lease moves to a new request on the same server, and then the old request is cancelled. Both have the same lease
// ID, but the cancel must not remove the new request from clients.renewing, where notices of the leader find it.
func TestAHolderHearsOfABreakAfterItsOldRequestWasCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		old := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		lease := old.awaitGrant(t)
		moved := attachAs(e, lease.Secret, Call{})
		moved.awaitGrant(t)

		old.Cancel()
		testenv.NoError(t, errorOf(e.BreakIf(t.Context(), "db", lease.ID, "", unguarded)))

		if event := moved.lastEvent(); event.Lost != semaphore.EndBroken {
			t.Errorf("got %+v, want the lease broken", event)
		}
	})
}

// The client still works under an abandoned lease, and is about to attach it elsewhere.
func TestWithdrawingAnAbandonedRequestLeavesItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		holder := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		lease := holder.awaitGrant(t)

		holder.Abandon()
		holder.Withdraw()

		attachAs(e, lease.Secret, Call{}).awaitGrant(t)
	})
}

// A client gives up just as it is granted the whole quota. It has used nothing, so the next client gets the quota.
func TestAWithdrawnGrantIsRefunded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		declareQuota(t, e)
		request := onePermit("api", noWait)
		request.Cost = map[string]int64{"tokens": 200}
		request.Key = "first"
		request.Call = Call{ID: "first", Attempt: 1}
		first := requestLease(e, request, autoRenewed)
		first.awaitGrant(t)

		first.Withdraw()

		requestLease(e, consumeRequest("api", 200), notRenewed).awaitGrant(t)
	})
}

// Two runs of a job know one lease string. The run that does not have the exclusive key must leave the lease alone.
func TestAnotherCallCannotAttachOrReleaseALeaseWithAnExclusiveKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		request := workerRequest(noWait)
		request.ExclusiveKey = true
		request.Call = Call{ID: "owner", Attempt: 1}
		lease := requestLease(e, request, autoRenewed).awaitGrant(t)

		attachAs(e, lease.Secret, Call{ID: "other", Attempt: 1}).expectFailure(t, semaphore.ErrMoved)
		attachAs(e, lease.Secret, Call{Attempt: 1}).expectFailure(t, semaphore.ErrInvalid)

		released := make(chan error, 1)
		e.ReleaseCallThen("db", lease.Secret, "other", 0, Usage{}, func(_ Released, err error) { released <- err })
		if err := <-released; !errors.Is(err, semaphore.ErrMoved) {
			t.Errorf("the release got %v, want ErrMoved", err)
		}
	})
}

// An operator revokes a lease while its holder is between two connections.
func TestAHolderThatAttachesARevokedLeaseIsToldToStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		request := mutexRequest("db", noWait)
		request.Revocable = true
		old := requestLease(e, request, autoRenewed)
		lease := old.awaitGrant(t)
		old.Abandon()
		testenv.NoError(t, errorOf(e.RevokeIf(t.Context(), "db", lease.ID, "", unguarded)))

		if event := attachAs(e, lease.Secret, Call{}).lastEvent(); event.Revoked == nil {
			t.Errorf("got %+v, want the lease revoked", event)
		}
	})
}

// A closed engine renews and grants nothing. Its clients must hear that, so that they can turn to another server.
func TestCloseEndsHoldersWaitersAndLaterRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		holder := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		holder.awaitGrant(t)
		waiter := requestLease(e, mutexRequest("db", time.Hour), autoRenewed)

		e.Close()
		late := requestLease(e, mutexRequest("db", noWait), autoRenewed)

		for name, c := range map[string]client{"holder": holder, "waiter": waiter, "late request": late} {
			if event := c.lastEvent(); !errors.Is(event.Failed, ErrClosed) {
				t.Errorf("the %s got %+v, want ErrClosed", name, event)
			}
		}
	})
}

// A renewal fails during an outage. If the next leader got it, it would extend a lease whose holder has given up.
func TestARenewalThatFailedInAnOutageIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		wire.Set(quorumtest.Silence)
		time.Sleep(5 * time.Second) // The leadership ends.

		if _, err := e.Renew(t.Context(), "", lease.Secret, time.Hour); !errors.Is(err, ErrNoLeader) {
			t.Fatalf("got %v, want ErrNoLeader", err)
		}
		wire.Set(nil)
		time.Sleep(2 * lease.TTL)

		requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		if got := e.clients.inflightAllowance.Used(); got != 0 {
			t.Errorf("got %d commands that count as under way, want none", got)
		}
	})
}
