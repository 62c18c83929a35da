package engine

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// requestAsUser makes a request for user, with a TTL of 10 minutes, and waits for its first event.
func requestAsUser(e *Engine, user string, a Acquire) (client, Event) {
	a.Holder.Principal, a.TTL = user, 10*time.Minute
	c := requestLease(e, a, notRenewed)
	return c, <-c.events
}

// The user "bug" floods the cluster with 200 leases, waiters or new semaphores, which is more than MaxBytes or
// MaxSemaphores allows. Before and after a failover, that user must be refused, while other users and renewals are
// served. The tightest limit is 40 semaphores, so at least 39 requests must be admitted after the first.
func TestOneUserCannotTakeTheServiceFromOthersUnderAnyLeader(t *testing.T) {
	for name, test := range map[string]struct {
		request func(i int) Acquire
		want    error
	}{
		"leases": {func(int) Acquire {
			a := mutexRequest("bug", noWait)
			a.Limit = 9999 // All requests fit, so none waits.
			return a
		}, semaphore.ErrOverloaded},
		"waiters": {func(int) Acquire {
			a := mutexRequest("bug", time.Minute)
			a.Attributes = map[string]string{"a": strings.Repeat("x", 1000)}
			return a
		}, semaphore.ErrOverloaded},
		"semaphores": {func(i int) Acquire { return mutexRequest(fmt.Sprint("bug", i), noWait) }, semaphore.ErrTooMany},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				now, skip := newSkippableClock()
				n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: now, MaxBytes: 200_000, MaxSemaphores: 40}
				leader, follower := n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg)
				_, first := requestAsUser(follower, "bug", test.request(0))
				var admitted []client
				for i := 1; i < 200; i++ {
					if c, e := requestAsUser(follower, "bug", test.request(i)); e.Failed == nil {
						admitted = append(admitted, c)
					}
				}
				check := func(when string) {
					_, e := requestAsUser(follower, "bug", test.request(200))
					if !errors.Is(e.Failed, test.want) || len(admitted) < 39 {
						t.Errorf("%s, after %d requests: got %+v, want %v after at least 39",
							when, len(admitted), e, test.want)
					}
					if _, e := requestAsUser(follower, "other", mutexRequest(when, noWait)); e.Granted == nil {
						t.Errorf("%s, another user got %+v, want a grant", when, e)
					}
					if _, err := follower.Renew(t.Context(), "", first.Granted.Secret, 0); err != nil {
						t.Error(when, err)
					}
				}
				check("before")
				leader.Close()
				time.Sleep(10 * time.Second)
				check("after")
				for _, c := range admitted {
					for len(c.events) > 0 {
						if e := <-c.events; e.Waiting == nil {
							t.Fatalf("a waiter lost its place: %+v", e)
						}
					}
				}
				skip(75 * time.Minute) // The leases expire, and then the unused semaphores are dropped.
				q := follower.Allowances(t.Context())
				usedByClients := follower.clients.memoryAllowance.Used() + follower.clients.inflightAllowance.Used()
				if q["memory"].Used+q["semaphores"].Used+usedByClients != 0 {
					t.Errorf("still charged when all has expired: %+v", q)
				}
			})
		})
	}
}

// A client floods a server whose leader is silent. An acquire counts as just over 2,000 bytes, so fewer than 50 fit
// into MaxBytes, and each adds a cancel. 40 renewals fill inflightAllowance. The renewal of another lease must still be
// admitted, from the reserve that an allowance has beyond its limit.
func TestAServerQueuesOnlySoMuchForALeaderThatDoesNotAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{MaxBytes: 100_000})
		flooded := requestLease(e, mutexRequest("a", noWait), notRenewed).awaitGrant(t)
		other := requestLease(e, mutexRequest("b", noWait), notRenewed).awaitGrant(t)
		e.clients.inflightAllowance.Limit = 40
		working, stalled := e.clients.leaderConn, &countingConn{}
		e.clients.connect(stalled, e.clients.term)
		for range 200 {
			requestLease(e, mutexRequest("a", time.Minute), autoRenewed).Cancel()
			e.RenewThen("", flooded.Secret, 0, func(Lease, error) {})
		}
		if n := stalled.commands.Load(); n > 2*50+40 {
			t.Errorf("%d commands are queued, want at most 140", n)
		}
		renewed := make(chan error, 1)
		e.RenewThen("", other.Secret, 0, func(_ Lease, err error) { renewed <- err })
		e.clients.connect(working, e.clients.term)
		if err := <-renewed; err != nil {
			t.Errorf("renewing another lease: got %v, want no error", err)
		}
		synctest.Wait()
		if e.clients.memoryAllowance.Used()+e.clients.inflightAllowance.Used() != 0 {
			t.Error("answered commands are still charged")
		}
	})
}

// Nobody reads the pipe. The sender hangs in its first list of answers, the next lists fill its queue up to
// unsentAnswersMax, and one more must close the connection.
func TestAServerThatDoesNotReadItsAnswersIsCutOff(t *testing.T) {
	synctest.Test(t, func(*testing.T) {
		p := &pipe{done: make(chan struct{}), close: &sync.Once{}}
		s, answers := newSender(p), make([]answer, 1000)
		defer s.close()
		for range unsentAnswersMax/len(answers) + 2 {
			s.answer(answers)
			synctest.Wait()
		}
		<-p.done // If the pipe stays open, the test fails as a deadlock.
	})
}

// The 250 waiters of the user "bug" take about half of MaxBytes. The follower runs short of memory, stops that user
// from taking more, and then becomes the leader. The resent waiters must leave room for other users.
func TestWaitersThatReturnToALeaderWithLowMemoryLeaveRoomForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock(), MaxBytes: 1 << 20}
		leader, follower := n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg)
		for range 250 {
			requestAsUser(follower, "bug", mutexRequest("bug", time.Hour))
		}
		follower.FreezeMemory("bug")
		leader.Close()
		time.Sleep(10 * time.Second)
		if _, e := requestAsUser(follower, "other", mutexRequest("db", noWait)); e.Granted == nil {
			t.Errorf("after the failover another user got %v, want a grant", e.Failed)
		}
		_, e := requestAsUser(follower, "bug", mutexRequest("bug", time.Hour))
		if !errors.Is(e.Failed, semaphore.ErrOverloaded) {
			t.Errorf("after the failover the frozen user got %+v, want ErrOverloaded", e)
		}
	})
}
