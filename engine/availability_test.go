package engine

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

func TestAReplicaThatOthersReachReplacesALeaderThatNoneReaches(t *testing.T) {
	for _, unreachable := range [][]string{{"a"}, {"a", "b"}} {
		testenv.VirtualTime(t, func(t *testing.T) {
			n, nodes, cfg := newNetwork(), newMemoryNodes(3), Config{Now: newTestClock()}
			replicas := []*Engine{n.start(t, "a", nodes, cfg), n.start(t, "b", nodes, cfg), n.start(t, "c", nodes, cfg)}
			lease := requestLease(replicas[0], mutexRequest("db", 0), true).awaitGrant(t)
			for _, name := range unreachable {
				n.cut(name)
			}
			time.Sleep(15 * time.Second)
			first, _ := replicas[2].Leader()
			for range 2 {
				for i, e := range replicas {
					leader, _ := e.Leader()
					if _, err := e.Renew(t.Context(), "db", lease.Secret, 0); err != nil || leader.Term != first.Term {
						t.Errorf("without %v, replica %d: the renewal got %v and %+v leads, want no error and still %+v",
							unreachable, i, err, leader, first)
					}
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

func TestResumeEndsThePauseForLaterLeadersToo(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n, nodes, cfg := newNetwork(), newMemoryNodes(1), Config{Now: newTestClock()}
		before := n.start(t, "before", nodes, cfg)
		long := mutexRequest("long", 0)
		long.TTL = time.Hour
		requestLease(before, long, false).awaitGrant(t)
		before.Close()
		node := nodes[0].(*quorum.Memory)
		node.Restart(node.Snapshot())
		a := n.start(t, "a", nodes, cfg)
		b := n.start(t, "b", nodes, cfg)
		waiter := requestLease(b, mutexRequest("db", time.Hour), false)
		heavy := Acquire{Wants: []Want{{Semaphore: "pair", Permits: 2}}, Limit: 2, Wait: time.Hour}
		for range 12 { // so that the last one's position hardly changes
			requestLease(b, heavy, false)
		}
		behind := requestLease(b, heavy, false)
		time.Sleep(5 * time.Second)
		if a.Resting() < 59*time.Minute || b.Resting() < 59*time.Minute {
			t.Fatalf("the pause is %v, and %v on the other replica, want at least 59m on both",
				a.Resting(), b.Resting())
		}
		if skipped, err := a.Resume(t.Context()); err != nil || skipped < 59*time.Minute {
			t.Fatalf("Resume skipped %v with the error %v, want at least 59m and no error", skipped, err)
		}
		waiter.awaitGrant(t)
		time.Sleep(2 * time.Second)
		if b.Resting() != 0 {
			t.Errorf("the other replica still reports a pause of %v, want none", b.Resting())
		}
		var last Event
		for len(behind.events) > 0 {
			last = <-behind.events
		}
		if last.Waiting == nil || last.Waiting.Resting != 0 {
			t.Errorf("a waiter still counts the pause down: %+v", last.Waiting)
		}
		a.Close()
		requestLease(b, mutexRequest("next", time.Hour), false).awaitGrant(t)
	})
}

// The third leader has never seen the forgotten lease: it starts after the first loss.
func TestASecondLossOfDataDoesNotEndThePause(t *testing.T) {
	for _, between := range []time.Duration{10 * time.Second, 10 * time.Minute} {
		testenv.VirtualTime(t, func(t *testing.T) {
			w := newWorld(t, 1)
			loseAllAnd := func(leader *replica) {
				time.Sleep(time.Second) // for the others to poll the nodes
				w.kill(leader)
				for _, node := range w.nodes {
					node.Restart(quorum.Snapshot{})
				}
				time.Sleep(10 * time.Second)
			}
			first, second := w.start("first"), w.start("second")
			long := mutexRequest("long", 0)
			long.TTL = time.Hour
			requestLease(first.Engine, long, false).awaitGrant(t)
			loseAllAnd(first)

			third := w.start("third")
			time.Sleep(between)
			// This is a change, with which the leader brings all its records up to date.
			requestLease(third.Engine, mutexRequest("new", time.Hour), false)
			loseAllAnd(second)
			if leader, _ := third.Leader(); !leader.Self || third.Resting() < 59*time.Minute {
				t.Errorf("with %v between the losses, the pause is %v, and the leader is %+v", between, third.Resting(), leader)
			}
		})
	}
}

// The leader and the nodes restart together, and the follower reaches too few nodes to win.
func TestARestartedLeaderDoesNotGrantAPermitThatOnlyItsFollowerKnowsToBeHeld(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		w := newWorld(t, 1)
		leader := w.start("leader")
		long := mutexRequest("db", 0)
		long.TTL = time.Minute
		requestLease(leader.Engine, long, false).awaitGrant(t)
		follower := w.start("follower")
		w.kill(leader)
		follower.wires[0].Set(quorumtest.Silence)
		for _, node := range w.nodes {
			node.Restart(quorum.Snapshot{})
		}
		began := time.Now()
		restarted := w.start("restarted")
		waiter := requestLease(restarted.Engine, mutexRequest("db", time.Hour), false)
		time.Sleep(time.Minute - time.Since(began))
		for len(waiter.events) > 0 {
			if event := <-waiter.events; event.Waiting == nil {
				t.Fatalf("within the TTL the waiter got %+v, want it to wait", event)
			}
		}
		waiter.awaitGrant(t)
	})
}

// start opens a replica until the end of the test, and gives it the time to lead or to follow.
func (w *world) start(name string) *replica {
	r := w.open(name)
	w.t.Cleanup(r.Close)
	time.Sleep(5 * time.Second)
	return r
}
