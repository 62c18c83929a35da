package engine

import (
	"testing"
	"testing/synctest"
	"time"
)

// While a new leader gathers the waiters of the last one, it holds back tries, which are acquires without a wait. A
// client cancels its try in that time. If the leader applied the try afterwards, nobody would release its permit.
func TestATryThatIsCancelledWhileTheLeaderGathersIsNotMade(t *testing.T) {
	withThreeServers(t, func(t *testing.T, w *world, leader, b, c *server) {
		// db must have had a queue, because only such semaphores are held back.
		for _, earlier := range []client{
			requestLease(b.Engine, mutexRequest("db", time.Hour), autoRenewed),
			requestLease(b.Engine, mutexRequest("db", time.Hour), autoRenewed),
		} {
			earlier.Cancel()
		}
		time.Sleep(time.Second)
		w.freeze(c) // The next leader, b, waits serversConnectWithin for this follower.
		leader.Close()
		time.Sleep(serversConnectWithin / 2)
		cancelled := requestLease(b.Engine, mutexRequest("db", noWait), notRenewed)
		synctest.Sleep(reconnectElsewhere)
		if len(cancelled.events) > 0 {
			t.Fatalf("the try was not held back: %+v", <-cancelled.events)
		}
		cancelled.Cancel()
		requestLease(b.Engine, mutexRequest("db", noWait), notRenewed).awaitGrant(t)
		if sem, err := b.Semaphore(t.Context(), "db"); err != nil || sem.Status.GrantedTotal != 1 {
			t.Errorf("%d grants, %v; want only that of the second try", sem.Status.GrantedTotal, err)
		}
	})
}
