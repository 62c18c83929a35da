package engine

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// In each of these tests, something changes between two steps of an operation.

// A lease expires while the leader is busy, and its permit is due to a waiter. A delete would break the waiter's new
// lease. So the Guard, which decides whether the caller may break a lease, must be asked about the new lease.
func TestTheGuardOfADeleteSeesALeaseThatIsGrantedInTheSameRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		request := mutexRequest("db", noWait)
		request.TTL = time.Second
		expiring := requestLease(e, request, notRenewed).awaitGrant(t)
		requestLease(e, mutexRequest("db", time.Hour), notRenewed)
		leaderOf(e).push(inboxItem{step: func(time.Duration) { time.Sleep(2 * request.TTL) }}) // This blocks the loop.
		synctest.Wait()
		forbidden := errors.New("forbidden")

		err := e.DeleteIf(t.Context(), "db", Condition{}, true /* breaking */, func(l *semaphore.Lease) error {
			if l.ID == expiring.ID {
				return nil
			}
			return forbidden
		})

		if !errors.Is(err, forbidden) {
			t.Errorf("got %v, want the guard's error", err)
		}
	})
}

// Callers that share a key take a lease from each other, by acquires and by attaches. In whatever order these reach one
// round of the leader, the last caller must hold the lease. If all were told that it has moved, nobody would release it.
func TestTheLastOfSeveralTakeoversInOneRoundHoldsTheLease(t *testing.T) {
	for _, order := range []string{
		"acquire acquire", "acquire attach", "attach acquire", "attach attach",
		"acquire acquire attach", "acquire attach acquire", "acquire attach attach",
		"attach acquire acquire", "attach acquire attach", "attach attach acquire",
	} {
		t.Run(order, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := open(t, Config{})
				request := mutexRequest("db", noWait)
				request.Key = "job"
				callers := []client{requestLease(e, request, autoRenewed)}
				lease := callers[0].awaitGrant(t)
				leaderOf(e).push(inboxItem{step: func(time.Duration) { time.Sleep(time.Millisecond) }}) // This blocks the loop.
				synctest.Wait()

				for command := range strings.FieldsSeq(order) {
					if command == "attach" {
						callers = append(callers, attachAs(e, lease.Secret, Call{}))
					} else {
						callers = append(callers, requestLease(e, request, autoRenewed))
					}
				}
				time.Sleep(time.Second)

				last := len(callers) - 1
				for i, earlier := range callers[:last] {
					if event := earlier.lastEvent(); event.Lost != semaphore.EndMoved {
						t.Errorf("caller %d: got %+v, want the lease moved", i, event)
					}
				}
				if event := callers[last].lastEvent(); event.Granted == nil {
					t.Errorf("the last caller: got %+v, want the lease", event)
				}
				callers[last].Cancel()
				assertFree(t, e, "db")
			})
		})
	}
}

// A follower dies while the policy of its request runs. Nobody would release that request's permit.
func TestARequestWhoseServerLeavesWhileItsPolicyRunsHoldsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openWithPolicy(t, func(a Acquire, _ []Semaphore) (Acquire, error) {
			time.Sleep(time.Second)
			return a, nil
		})
		follower := &connectedServer{serverID: "b", send: func([]answer) {}, disconnect: func() {}}
		leaderOf(e).addServer(follower)
		request := onePermit("db", time.Minute)
		request.ID = newID()
		leaderOf(e).enqueue(follower, command{N: 1, Acquire: &request})

		leaderOf(e).removeServer(follower)
		time.Sleep(2 * time.Second)

		assertFree(t, e, "db")
	})
}

// A lease has moved to another server, and is revoked there. The old server has missed the move. If it adopted the
// new Attach number from the revocation, its client could release the permit while the new holder still works.
func TestARevocationForALaterAttachmentIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		old := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		moved := old.awaitGrant(t).Lease
		moved.Attach++
		moved.Revoked = true

		e.clients.handleAnswers(e.clients.term, []answer{{Revoked: &moved}})

		if event := old.lastEvent(); event.Revoked != nil {
			t.Errorf("got %+v, want no event", event)
		}
	})
}

// A revoked lease is no longer renewed, and is broken while its server hears nothing. Its permit is free from then
// on, so the server must ask about the lease when it reconnects.
func TestTheHolderOfARevokedLeaseHearsOfABreakThatItsServerMissed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		request := mutexRequest("db", noWait)
		request.TTL = 3 * renewAllWithin
		holder := requestLease(e, request, autoRenewed)
		lease := holder.awaitGrant(t)
		testenv.NoError(t, errorOf(e.RevokeIf(t.Context(), "db", lease.ID, "", unguarded)))
		time.Sleep(request.TTL / 2) // The last scheduled renewal passes.
		// Have the leader report the break to a server that drops all answers, and not to the holder's server.
		l := leaderOf(e)
		deaf := &connectedServer{serverID: "deaf", send: func([]answer) {}, disconnect: func() {}}
		l.addServer(deaf)
		l.push(inboxItem{step: func(time.Duration) { l.renewers[lease.ID] = deaf }})
		testenv.NoError(t, errorOf(e.BreakIf(t.Context(), "db", lease.ID, "", unguarded)))

		e.clients.connect(e.clients.leaderConn, e.clients.term)
		time.Sleep(renewAllWithin)

		if event := holder.lastEvent(); event.Lost != semaphore.EndBroken {
			t.Errorf("got %+v, want the lease broken", event)
		}
	})
}

// A holder attaches its lease after a reconnect, and a newer request then supersedes it. The lease must be revoked,
// which lets the holder stop first. A break would free the permit at once.
func TestAnAttachedHolderThatIsSupersededGetsTimeToStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		request := mutexRequest("db", time.Minute)
		request.Supersede = "deploy"
		request.SupersedeHolders = true
		holder := attachAs(e, requestLease(e, request, autoRenewed).awaitGrant(t).Secret, Call{})
		holder.awaitGrant(t)
		time.Sleep(time.Second)

		requestLease(e, request, autoRenewed)

		if event := holder.lastEvent(); event.Revoked == nil {
			t.Errorf("got %+v, want the lease revoked", event)
		}
	})
}

// A release fails in an outage, and takes effect afterwards. A second answer could block the engine, because the
// caller has gone.
func TestAReleaseThatOutlastsAnOutageIsAnsweredOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		lease := requestLease(e, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		toLeader := e.clients.leaderConn
		connectFakeLeader(e) // The fake leader never answers.
		var answers atomic.Int32
		countAnswer := func(Released, error) { answers.Add(1) }
		e.ReleaseCallThen("db", lease.Secret, "" /* callID */, 0 /* keepPermits */, Usage{}, countAnswer)
		time.Sleep(noLeaderTimeout + 2*time.Second)

		e.clients.connect(toLeader, e.clients.term)
		synctest.Wait()

		if got := answers.Load(); got != 1 {
			t.Errorf("got %d answers, want 1", got)
		}
	})
}

// The signing secret is rotated while a server checks a signature against its earlier copy of the secrets, a keyring.
// The signature may have been made with the new secret, so a mismatch must not be final.
func TestAKeyringThatWasReadBeforeARotationIsOutdated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		before := e.keyring()

		testenv.NoError(t, e.RotateSecret(t.Context()))

		if old, present := e.mayBeOutdated(before), e.mayBeOutdated(e.keyring()); !old || present {
			t.Errorf("got %t for the old keyring and %t for the present one, want true and false", old, present)
		}
	})
}
