package engine

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestATryThatIsCancelledWhileTheLeaderGathersIsNotMade(t *testing.T) {
	withThreeReplicas(t, func(t *testing.T, w *world, leader, b, c *replica) {
		for _, hadLine := range []client{
			requestLease(b.Engine, mutexRequest("db", time.Hour), true),
			requestLease(b.Engine, mutexRequest("db", time.Hour), true),
		} {
			hadLine.Cancel()
		}
		time.Sleep(time.Second)
		w.freeze(c) // the next leader gathers until it gives up on this follower
		leader.Close()
		time.Sleep(peersConnectWithin / 2)
		cancelled := requestLease(b.Engine, mutexRequest("db", 0), false)
		time.Sleep(reconnectElsewhere)
		synctest.Wait()
		if len(cancelled.events) > 0 {
			t.Fatalf("the try was not held back: %+v", <-cancelled.events)
		}
		cancelled.Cancel()
		requestLease(b.Engine, mutexRequest("db", 0), false).awaitGrant(t)
		if sem, err := b.Semaphore(t.Context(), "db"); err != nil || sem.Status.GrantedTotal != 1 {
			t.Errorf("%d grants, %v; want only that of the second try", sem.Status.GrantedTotal, err)
		}
	})
}
