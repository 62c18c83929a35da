package engine

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// connectServer connects a follower that sends nothing.
func connectServer(e *Engine, name string) {
	_, far := newPipes()
	go func() { _ = e.Serve(far, name) }() // It fails when the connection ends.
	synctest.Wait()
}

// A follower reconnects, and an acquire from its old connection arrives late. The follower may have cancelled it over
// the new connection, so nobody would release the permit.
func TestTheOldConnectionOfAServerIsCutAndItsCommandsAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		testenv.NoError(t, errorOfPair(e.Put(t.Context(), "db", Definition{Limit: 1}, Condition{}, "")))
		var cut atomic.Bool
		old := &connectedServer{serverID: "b", send: func([]answer) {}, disconnect: func() { cut.Store(true) }}
		leaderOf(e).addServer(old)
		late := onePermit("db", noWait)
		late.ID = newID()

		connectServer(e, "b")
		leaderOf(e).enqueue(old, command{N: 1, Acquire: &late})

		assertFree(t, e, "db")
		if !cut.Load() {
			t.Error("the old connection is open, want it cut")
		}
	})
}

// A large request and many small ones behind it wait through a follower, which dies. A grant to any of them would idle
// until its TTL is over. They get none either when the limit is raised.
func TestTheWaitersOfADeadFollowerGetNoPermits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 200
		e := open(t, Config{})
		testenv.NoError(t, errorOfPair(e.Put(t.Context(), "db", Definition{Limit: limit}, Condition{}, "")))
		follower := &connectedServer{serverID: "b", send: func([]answer) {}, disconnect: func() {}}
		leaderOf(e).addServer(follower)
		ask := func(permits int) {
			a := onePermit("db", time.Minute)
			a.ID = newID()
			a.Wants[0].Permits = permits
			leaderOf(e).enqueue(follower, command{N: 1, Acquire: &a})
		}
		ask(1) // This request is granted.
		ask(limit)
		for range limit {
			ask(1)
		}

		leaderOf(e).removeServer(follower)
		testenv.NoError(t, errorOfPair(e.Put(t.Context(), "db", Definition{Limit: 3 * limit}, Condition{}, "")))

		db, err := e.Semaphore(t.Context(), "db")
		testenv.NoError(t, err)
		if got := db.Status; got.InUse != 1 || got.Waiting != limit+1 {
			t.Errorf("got %d permits in use and %d waiters, want 1 and %d", got.InUse, got.Waiting, limit+1)
		}
	})
}

// Somebody authenticates as a server with a leaked secret, just before that secret is replaced.
func TestAServerThatWasAuthenticatedInAnEarlierTermIsNotServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		before, _ := e.Leader()
		testenv.NoError(t, e.RotateSecret(t.Context()))
		_, conn := newPipes()

		if err := e.ServeTerm(conn, "b", before.Term); !errors.Is(err, ErrNotLeader) {
			t.Errorf("got %v, want ErrNotLeader", err)
		}
	})
}

// A user's requests pass a follower and the leader, and only one of the two is short of memory. That server "freezes"
// the user, who may then take no more memory.
func TestEitherServerWithLowMemoryRefusesItsFrozenUser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(1)
		cfg := Config{Now: newTestClock(), MaxBytes: 1 << 20}
		leader, follower := n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg)
		for range 250 { // These waiters take about half of MaxBytes, so only the freeze can refuse the next one.
			requestAsUser(follower, "bug", mutexRequest("bug", time.Hour))
		}

		for name, short := range map[string]*Engine{"leader": leader, "follower": follower} {
			short.FreezeMemory("bug")
			_, event := requestAsUser(follower, "bug", mutexRequest("bug", time.Hour))
			short.FreezeMemory("")

			if !errors.Is(event.Failed, semaphore.ErrOverloaded) {
				t.Errorf("with low memory on the %s: got %+v, want ErrOverloaded", name, event)
			}
		}
	})
}
