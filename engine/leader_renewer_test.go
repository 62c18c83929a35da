package engine

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// keptLease is a lease of db that the follower was granted. Its keeper is the server that renews it.
type keptLease struct {
	network *network
	leader  *Engine
	lease   Lease
	acquire *Acquire // acquire is the request that got the lease.
	holder  client   // holder has the events of the present keeper.

	bystander         *connectedServer // bystander is a further server, which does not renew the lease.
	bystanderNotified atomic.Bool
}

func newKeptLease(t *testing.T) *keptLease {
	t.Helper()
	k := &keptLease{network: newNetwork()}
	nodes, cfg := newMemoryNodes(3), Config{Now: newTestClock()}
	k.leader = k.network.start(t, "leader", nodes, cfg)
	follower := k.network.start(t, "follower", nodes, cfg)
	k.bystander = &connectedServer{serverID: "bystander", send: func(answers []answer) {
		if slices.ContainsFunc(answers, func(a answer) bool { return a.Lost != nil }) {
			k.bystanderNotified.Store(true)
		}
	}}
	leaderOf(k.leader).addServer(k.bystander)
	k.holder = requestLease(follower, mutexRequest("db", noWait), autoRenewed)
	k.lease = k.holder.awaitGrant(t)
	k.acquire = k.holder.acquire
	return k
}

// attachAtLeader makes the leader itself the keeper.
func (k *keptLease) attachAtLeader(t *testing.T) {
	t.Helper()
	events := make(chan Event, 10)
	request := k.leader.AttachCall("", k.lease.Secret, false, Call{}, func(e Event) { events <- e })
	k.holder = client{Request: request, events: events}
	k.holder.awaitGrant(t)
}

// An operator breaks a lease. The leader notifies only the keeper if it knows which server that is, and all servers
// otherwise. If it notified the wrong one, the holder would go on working until its next renewal.
func TestTheEndOfALeaseReachesItsKeeperAtOnce(t *testing.T) {
	for _, test := range []struct {
		name  string
		setUp func(*testing.T, *keptLease)
		// mayBroadcast is set if the leader no longer knows the keeper, and so notifies all servers.
		mayBroadcast bool
	}{
		{name: "as granted", setUp: func(*testing.T, *keptLease) {}},
		{name: "reconnected", mayBroadcast: true, setUp: func(_ *testing.T, k *keptLease) {
			k.network.cut("follower")
			time.Sleep(time.Second)
		}},
		{name: "attached elsewhere", mayBroadcast: true, setUp: func(t *testing.T, k *keptLease) {
			k.attachAtLeader(t)
		}},
		{name: "attached before a replay", mayBroadcast: true, setUp: func(t *testing.T, k *keptLease) {
			k.attachAtLeader(t)
			// The original acquire arrives again, from another server. That must not make its sender the keeper.
			leaderOf(k.leader).enqueue(k.bystander, command{N: 1, Acquire: k.acquire})
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := newKeptLease(t)
				test.setUp(t, k)

				began := time.Now()
				_, err := k.leader.BreakIf(t.Context(), "db", k.lease.ID, "", unguarded)
				testenv.NoError(t, err)

				if e := <-k.holder.events; e.Lost != "broken" || time.Since(began) > 0 {
					t.Errorf("the holder got %+v after %v, want its lease broken at once", e, time.Since(began))
				}
				synctest.Wait()
				if k.bystanderNotified.Load() && !test.mayBroadcast {
					t.Error("another server was notified, want only the keeper")
				}
				if renewers := leaderOf(k.leader).renewers; len(renewers) > 0 {
					t.Errorf("the leader still remembers %d keepers, want none", len(renewers))
				}
			})
		})
	}
}
