package engine

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// A supervisor restarts a server that is Hung. That helps only if the loop itself is stuck, and otherwise costs the
// server its memory of the leases.

// occupyLoop makes the leader's next round take so long.
func occupyLoop(e *Engine, lasts time.Duration) {
	leaderOf(e).push(inboxItem{step: func(time.Duration) { time.Sleep(lasts) }})
}

// expectNotHung looks at e ten times a second for so long.
func expectNotHung(t *testing.T, e *Engine, during time.Duration) {
	t.Helper()
	for began := time.Now(); time.Since(began) < during; time.Sleep(100 * time.Millisecond) {
		if e.Hung() {
			t.Fatalf("after %v: got Hung, want a healthy engine for %v", time.Since(began), during)
		}
	}
}

// The leader is replaced meanwhile, because nobody reaches it. It still hangs, and could never lead again.
func TestAnEngineIsHungFromThirtySecondsInOneRoundUntilThatRoundEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock()}
		a, b := n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg)

		occupyLoop(a, time.Minute)
		n.cut("a")

		expectNotHung(t, a, 30*time.Second)
		time.Sleep(1100 * time.Millisecond)
		if !a.Hung() || b.Hung() {
			t.Errorf("after 31 s: got Hung = %t for a and %t for b, want true and false", a.Hung(), b.Hung())
		}
		time.Sleep(30 * time.Second)
		expectNotHung(t, a, time.Second)
	})
}

// The loop is woken once a second, and a round may begin at any time between two wake-ups.
func TestARoundOfJustUnderThirtySecondsIsNoHang(t *testing.T) {
	for _, delay := range []time.Duration{250 * time.Millisecond, 750 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			e := open(t, Config{})
			time.Sleep(delay)

			occupyLoop(e, 30*time.Second-time.Millisecond)

			expectNotHung(t, e, 32*time.Second)
		})
	}
}

func TestAnEngineIsNotHungWhileItGetsNoCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})

		e.clients.disconnect(e.clients.leaderConn)

		expectNotHung(t, e, time.Minute)
	})
}

func TestAnEngineIsNotHungInAnOutageOfTheNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire := quorumtest.NewWire(quorum.NewMemory("memory"))
		e := open(t, Config{Nodes: []Node{wire}})

		wire.Set(quorumtest.Silence)
		requestLease(e, mutexRequest("db", time.Hour), autoRenewed)

		expectNotHung(t, e, time.Minute)
	})
}

func TestAnEngineIsNotHungInARecoveryPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := quorum.NewMemory("memory")
		cfg := Config{Nodes: []Node{node}, Now: newTestClock()}
		before := open(t, cfg)
		long := mutexRequest("long", noWait)
		long.TTL = time.Hour
		requestLease(before, long, notRenewed).awaitGrant(t)
		before.Close()

		node.Restart(node.Snapshot())
		e := open(t, cfg)
		requestLease(e, mutexRequest("db", time.Hour), autoRenewed)

		expectNotHung(t, e, time.Minute)
		if e.RecoveryPause() == 0 {
			t.Error("got no recovery pause, want one")
		}
	})
}

func TestAnEngineIsNotHungWhileItLoadsTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The leader calls DelayAcquires as a part of its load.
		slowLoad := func() <-chan struct{} {
			time.Sleep(time.Minute)
			return nil
		}
		e, err := Open(Config{Nodes: newMemoryNodes(1), Now: newTestClock(), DelayAcquires: slowLoad})
		testenv.NoError(t, err)
		defer e.Close()
		requestLease(e, mutexRequest("db", time.Hour), autoRenewed)

		expectNotHung(t, e, 70*time.Second)

		requestLease(e, mutexRequest("next", noWait), notRenewed).awaitGrant(t)
	})
}

// Each round takes 20 s, and the work for the next one is already waiting.
func TestAnEngineIsNotHungInAnOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		occupyLoop(e, 20*time.Second)
		expectNotHung(t, e, 10*time.Second)

		for range 4 {
			occupyLoop(e, 20*time.Second)
			expectNotHung(t, e, 20*time.Second)
		}
		expectNotHung(t, e, 11*time.Second)
	})
}

// The machine is suspended for an hour in the middle of a round. Config.Now counts that time, but no timer fires in it.
func TestAnEngineIsNotHungAfterASuspend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var suspended atomic.Int64
		awake := newTestClock()
		e := open(t, Config{Now: func() time.Duration { return awake() + time.Duration(suspended.Load()) }})
		occupyLoop(e, 2*time.Second)
		time.Sleep(time.Second)

		suspended.Store(int64(time.Hour))

		expectNotHung(t, e, time.Minute)
	})
}
