package engine

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// The leader's clock gains 0.9 ms a second, just under the drift that is allowed for. If the follower's estimate fell
// behind, holders would trust their leases for too long. Steps of 330 ms sample it at many points between two pings.
func TestAFollowerNeverUnderestimatesALeadersClockThatRunsFast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, nodes := newNetwork(), newMemoryNodes(3)
		now := newTestClock()
		leader := n.start(t, "a", nodes, Config{Now: func() time.Duration { return now() + now()*9/10_000 }})
		follower := n.start(t, "b", nodes, Config{Now: now})
		time.Sleep(2 * time.Second)

		for range 20 {
			time.Sleep(330 * time.Millisecond)
			got, want := follower.Clock(), leaderOf(leader).leadership.Clock()
			if got < want || got > want+time.Millisecond {
				t.Fatalf("Clock() = %v, want the leader's %v or up to 1ms more", got, want)
			}
		}
	})
}

// The follower's VM is paused for a second. The first answer after that is to a request that has waited for ten
// minutes. If the follower's estimate of the leader's clock jumped ten minutes ahead, its clients would give up all
// their leases.
func TestALongWaitDoesNotInflateTheEstimateOfTheLeadersClock(t *testing.T) {
	const ahead, pause = time.Hour, time.Second
	const asked, pinged, granted = time.Second, 600 * time.Second, 601 * time.Second
	var bound leaderClockBound
	bound.update(pinged, pinged, pinged+ahead) // A ping is answered at once, with the leader's time.

	want := granted + ahead + pause
	bound.update(asked, granted, want)

	if got := bound.latest(granted); got < want || got > want+time.Second {
		t.Errorf("got the estimate %v, want %v or up to 1s more", got, want)
	}
}

// Timers stand still while a laptop sleeps, but the clock by which leases expire goes on. A TTL of 30 s is renewed
// after 10 s. So the renewal is due at once after a suspend of 12 s, and in 4 s after one of 6 s.
func TestTheTimeOfASuspendCountsTowardsARenewal(t *testing.T) {
	for suspend, want := range map[time.Duration]time.Duration{12 * time.Second: 0, 6 * time.Second: 4 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var suspended atomic.Int64
			awake := newTestClock()
			e := open(t, Config{Now: func() time.Duration { return awake() + time.Duration(suspended.Load()) }})
			request := mutexRequest("db", noWait)
			request.TTL = 30 * time.Second
			holder := requestLease(e, request, autoRenewed)
			holder.awaitGrant(t)

			suspended.Store(int64(suspend))
			woke := time.Now()
			event := testenv.Receive(t, "the lease is renewed", holder.events)

			if got := time.Since(woke); event.Renewed == nil || (got-want).Abs() > 100*time.Millisecond {
				t.Errorf("got %+v at %v after a suspend of %v, want a renewal at %v", event, got, suspend, want)
			}
		})
	}
}
