package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// The leader a still reaches the nodes, but no server can dial it. In the second case, nobody can dial b either.
// Within 15 s a reachable server must lead, and it must still lead in the same term a minute later.
func TestAServerThatOthersReachReplacesALeaderThatNoneReaches(t *testing.T) {
	for _, unreachable := range [][]string{{"a"}, {"a", "b"}} {
		synctest.Test(t, func(t *testing.T) {
			n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock()}
			servers := []*Engine{n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg), n.start(t, "c", nodes, cfg)}
			lease := requestLease(servers[0], mutexRequest("db", noWait), autoRenewed).awaitGrant(t)
			for _, name := range unreachable {
				n.cut(name)
			}
			time.Sleep(15 * time.Second)
			first, _ := servers[2].Leader()
			for range 2 {
				for i, e := range servers {
					leader, _ := e.Leader()
					if _, err := e.Renew(t.Context(), "db", lease.Secret, 0); err != nil || leader.Term != first.Term {
						t.Errorf("without %v, server %d: the renewal got %v and %+v leads, "+
							"want no error and still %+v",
							unreachable, i, err, leader, first)
					}
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

// Nobody reaches the leader a, and a reaches only the nodes. It keeps renewing a lease whose holder it has lost, which
// is no sign of a caller. Whatever the callers of b do, b must lead from 16 s on.
func TestTheServerThatCallersReachEndsUpLeading(t *testing.T) {
	for name, call := range map[string]func(*testing.T, *Engine, Lease){
		"they acquire": func(_ *testing.T, e *Engine, _ Lease) {
			requestLease(e, mutexRequest("db", noWait), notRenewed)
		},
		"they attach": func(_ *testing.T, e *Engine, l Lease) {
			e.AttachCall("", l.Secret, false, Call{}, func(Event) {})
		},
		"they renew": func(_ *testing.T, e *Engine, l Lease) {
			e.RenewThen("", l.Secret, 0, func(Lease, error) {})
		},
		"they release": func(_ *testing.T, e *Engine, l Lease) {
			e.ReleaseCallThen("", l.Secret, "", 0, Usage{}, func(Released, error) {})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock()}
				a, b := n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg)
				requestLease(a, mutexRequest("stranded", noWait), autoRenewed).awaitGrant(t)
				lease := requestLease(b, mutexRequest("db", noWait), notRenewed).awaitGrant(t)

				n.mute("a", true)

				for elapsed := time.Duration(0); elapsed < time.Minute; elapsed += time.Second {
					if leader, _ := b.Leader(); elapsed >= 16*time.Second && !leader.Self {
						t.Fatalf("after %v, %q leads, want b", elapsed, leader.Announce)
					}
					call(t, b, lease)
					time.Sleep(time.Second)
				}
				n.mute("a", false)
			})
		})
	}
}

// The node restarts from a snapshot while a lease of an hour is held, so grants pause for an hour. An operator ends the
// pause. The follower and all waiters must learn that, and the next leader must not bring the pause back.
func TestResumeEndsThePauseForLaterLeadersToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes, cfg := newNetwork(), newMemoryNodes(1), Config{Now: newTestClock()}
		before := n.start(t, "before", nodes, cfg)
		long := mutexRequest("long", noWait)
		long.TTL = time.Hour
		requestLease(before, long, notRenewed).awaitGrant(t)
		before.Close()
		node := nodes[0].(*quorum.Memory)
		node.Restart(node.Snapshot())
		a := n.start(t, "a", nodes, cfg)
		b := n.start(t, "b", nodes, cfg)
		waiter := requestLease(b, mutexRequest("db", time.Hour), notRenewed)
		heavy := Acquire{Wants: []Want{{Semaphore: "pair", Permits: 2}}, Limit: 2, Wait: time.Hour}
		// The last waiter must get its update because the pause ends, and not because it moves up. A move is reported
		// only if it is a tenth of the position, and one grant among 12 waiters ahead is less.
		for range 12 {
			requestLease(b, heavy, notRenewed)
		}
		behind := requestLease(b, heavy, notRenewed)
		time.Sleep(5 * time.Second)
		if a.RecoveryPause() < 59*time.Minute || b.RecoveryPause() < 59*time.Minute {
			t.Fatalf("the pause is %v, and %v on the other server, want at least 59m on both",
				a.RecoveryPause(), b.RecoveryPause())
		}
		if skipped, err := a.Resume(t.Context()); err != nil || skipped < 59*time.Minute {
			t.Fatalf("Resume skipped %v with the error %v, want at least 59m and no error", skipped, err)
		}
		waiter.awaitGrant(t)
		time.Sleep(2 * time.Second)
		if b.RecoveryPause() != 0 {
			t.Errorf("the other server still reports a pause of %v, want none", b.RecoveryPause())
		}
		var last Event
		for len(behind.events) > 0 {
			last = <-behind.events
		}
		if last.Waiting == nil || last.Waiting.RecoveryPause != 0 {
			t.Errorf("a waiter still counts the pause down: %+v", last.Waiting)
		}
		a.Close()
		requestLease(b, mutexRequest("next", time.Hour), notRenewed).awaitGrant(t)
	})
}

// The nodes lose a lease of an hour, and lose all data again during the resulting pause. The third leader starts after
// the first loss, so it has never seen that lease. It must pause for the hour all the same.
func TestASecondLossOfDataDoesNotEndThePause(t *testing.T) {
	for _, between := range []time.Duration{10 * time.Second, 10 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 1)
			killAndEmptyNodes := func(leader *server) {
				time.Sleep(time.Second) // The other servers poll the nodes meanwhile.
				w.kill(leader)
				for _, node := range w.nodes {
					node.Restart(quorum.Snapshot{})
				}
				time.Sleep(10 * time.Second)
			}
			first, second := w.start("first"), w.start("second")
			long := mutexRequest("long", noWait)
			long.TTL = time.Hour
			requestLease(first.Engine, long, notRenewed).awaitGrant(t)
			killAndEmptyNodes(first)

			third := w.start("third")
			time.Sleep(between)
			// This request makes the leader update its records, among them the longest TTL in use.
			requestLease(third.Engine, mutexRequest("new", time.Hour), notRenewed)
			killAndEmptyNodes(second)
			if leader, _ := third.Leader(); !leader.Self || third.RecoveryPause() < 59*time.Minute {
				t.Errorf("with %v between the losses, the pause is %v, and the leader is %+v",
					between, third.RecoveryPause(), leader)
			}
		})
	}
}

// The leader restarts, and all nodes come back empty. Only the follower knows that a lease of a minute may be held. It
// cannot reach one node, so it cannot win the election, which now needs all nodes. The report that it writes to the
// other two nodes must make the new leader pause.
func TestARestartedLeaderDoesNotGrantAPermitThatOnlyItsFollowerKnowsToBeHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		leader := w.start("leader")
		long := mutexRequest("db", noWait)
		long.TTL = time.Minute
		requestLease(leader.Engine, long, notRenewed).awaitGrant(t)
		follower := w.start("follower")
		w.kill(leader)
		follower.wires[0].Set(quorumtest.Silence)
		for _, node := range w.nodes {
			node.Restart(quorum.Snapshot{})
		}
		began := time.Now()
		restarted := w.start("restarted")
		waiter := requestLease(restarted.Engine, mutexRequest("db", time.Hour), notRenewed)
		time.Sleep(time.Minute - time.Since(began))
		for len(waiter.events) > 0 {
			if event := <-waiter.events; event.Waiting == nil {
				t.Fatalf("within the TTL the waiter got %+v, want it to wait", event)
			}
		}
		waiter.awaitGrant(t)
	})
}

// start opens a server until the end of the test, and gives it the time to lead or to follow.
func (w *world) start(name string) *server {
	r := w.open(name)
	w.t.Cleanup(r.Close)
	time.Sleep(5 * time.Second)
	return r
}
