package engine

import (
	"testing"
	"testing/synctest"
	"time"
)

// The leader revokes a lease, and stops before the holder's server has heard of that. The next leader must tell the
// holder. This holder never releases and may still be working, so the waiter must get the permit only after the TTL.
func TestARevokedHolderIsToldOnceAndKeepsItsPermitThroughAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes, now := newNetwork(), newMemoryNodes(3), newTestClock()
		a := n.start(t, "a", nodes, Config{Now: now})
		b := n.start(t, "b", nodes, Config{Now: now})
		holder := requestLease(b, mutexRequest("db", noWait), autoRenewed)
		lease, began := holder.awaitGrant(t), time.Now()
		waiter := requestLease(b, mutexRequest("db", time.Hour), autoRenewed)
		n.cut("a") // So b misses the revocation.
		if _, err := a.RevokeIf(t.Context(), "db", lease.ID, "stuck", unguarded); err != nil {
			t.Fatal(err)
		}
		a.Close()
		e := <-holder.events
		if e.Revoked == nil || e.Revoked.RevokeReason != "stuck" || time.Since(began) > time.Second {
			t.Fatalf("the holder got %+v after %v, want a revocation with the reason `stuck` within 1s",
				e, time.Since(began))
		}
		waiter.awaitGrant(t)
		if time.Since(began) < lease.TTL {
			t.Errorf("the permit was free after %v, want at least the TTL of %v", time.Since(began), lease.TTL)
		}
		if e := <-holder.events; e.Lost != "expired" {
			t.Errorf("%+v, want the lease to expire", e)
		}
	})
}
