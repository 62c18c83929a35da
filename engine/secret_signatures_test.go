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

// requestAtPlace is like requestLease for a request that takes up a place in the queue.
func requestAtPlace(e *Engine, a Acquire, place string) client {
	events := make(chan Event, 100)
	return client{e.Ask(a, place, notRenewed, func(event Event) { events <- event }), events}
}

// Everybody who may read sees the ID of a lease. Only the whole lease string may release it or take it over.
func TestANearMissOfALeaseStringReachesNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		other := requestLease(e, mutexRequest("other", noWait), notRenewed).awaitGrant(t)

		for name, c := range map[string]struct{ semaphore, text string }{
			"only the ID":               {"db", lease.ID},
			"a shortened signature":     {"db", lease.Secret[:len(lease.Secret)-1]},
			"another lease's signature": {"db", lease.ID + strings.TrimPrefix(other.Secret, other.ID)},
			"another semaphore":         {"other", lease.Secret},
		} {
			if _, err := e.Release(t.Context(), c.semaphore, c.text, 0); !errors.Is(err, semaphore.ErrUnknownLease) {
				t.Errorf("%s: got %v, want ErrUnknownLease", name, err)
			}
		}
		attachAs(e, lease.ID, Call{}).expectFailure(t, semaphore.ErrUnknownLease)
	})
}

// A client tries to jump the queue with an edited place, with that of another semaphore, and with one whose secret has
// leaked and was replaced.
func TestOnlyAGenuinePlaceOfThePresentSecretGetsAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		requestLease(e, mutexRequest("db", noWait), autoRenewed).awaitGrant(t)
		time.Sleep(time.Second) // An arrival at 0 would stand for no place.
		place := (<-requestLease(e, mutexRequest("db", noWait), notRenewed).events).Refused.Place
		_, withoutArrival, _ := strings.Cut(place, ".")
		time.Sleep(time.Second)
		<-requestLease(e, mutexRequest("db", time.Minute), notRenewed).events

		requestAtPlace(e, mutexRequest("db", noWait), "-1."+withoutArrival).expectFailure(t, semaphore.ErrInvalid)
		requestAtPlace(e, mutexRequest("db2", noWait), place).expectFailure(t, semaphore.ErrInvalid)

		testenv.NoError(t, e.RotateSecret(t.Context()))
		time.Sleep(time.Second)
		event := <-requestAtPlace(e, mutexRequest("db", time.Minute), place).events
		if event.Waiting == nil || event.Waiting.Ahead != 1 {
			t.Errorf("got the place %+v and the error %v, want 1 ahead", event.Waiting, event.Failed)
		}
	})
}

// A server starts while its node is down, so its secret is still empty. Anybody can sign with the empty secret. But
// the server must not call a signature invalid either, because a holder would then give up a good lease.
func TestAServerWithoutTheSecretSignsNothingAndJudgesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		wire.Set(quorumtest.Silence)
		e, err := Open(Config{Nodes: nodes, Now: newTestClock()})
		testenv.NoError(t, err)
		defer e.Close()

		if got := e.Sign("token", nil); got != nil {
			t.Errorf("got the signature %x, want none", got)
		}
		if valid, err := e.Verify("token", nil, sign(nil, "", "token", "")); valid || !errors.Is(err, ErrNoLeader) {
			t.Errorf("Verify = %t, %v, want false and ErrNoLeader", valid, err)
		}
		if !e.SecretMayBeOld() {
			t.Error("SecretMayBeOld is false, want true")
		}
		synctest.Wait() // The server now hangs in a call of the node, so no election can overtake the requests below.
		wire.Set(nil)   // No request may wait for the leader that is elected next.
		if _, err := e.Renew(t.Context(), "", leaseString("", "id"), 0); !errors.Is(err, ErrNoLeader) {
			t.Errorf("Renew: got %v, want ErrNoLeader", err)
		}
		requestAtPlace(e, mutexRequest("db", noWait), "some.place").expectFailure(t, ErrNoLeader)
	})
}

// The node fails while an operator replaces a leaked secret, and is back soon. The old secret is then still valid.
func TestARotationThatWasNotStoredIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire, nodes := newWiredNode()
		e := open(t, Config{Nodes: nodes})
		wire.Set(quorumtest.Silence)
		defer time.AfterFunc(8*time.Second, func() { wire.Set(nil) }).Stop()

		if err := e.RotateSecret(t.Context()); !errors.Is(err, ErrNoLeader) {
			t.Errorf("got %v, want ErrNoLeader", err)
		}
	})
}
