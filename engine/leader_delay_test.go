package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// Four requests reach a follower before db is defined, and the first is cancelled. db then gets one permit.
func TestDelayedAcquiresAreDecidedInOrderByTheNewDefinition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defined := make(chan struct{})
		w := newWorld(t, 1)
		w.delayAcquires = func() <-chan struct{} { return defined }
		leader, follower := w.start("leader"), w.start("follower")
		wants := []Want{{Semaphore: "db", Permits: 1}}
		follower.Ask(Acquire{Wants: wants}, "", notRenewed, func(Event) {}).Cancel()
		consume := requestLease(follower.Engine, Acquire{Wants: wants, Consume: true}, notRenewed)
		shortWait := requestLease(follower.Engine, Acquire{Wants: wants, Wait: time.Second}, notRenewed)
		last := requestLease(follower.Engine, Acquire{Wants: wants}, notRenewed)

		time.Sleep(10 * time.Second)
		_, _, err := leader.Put(t.Context(), "db", Definition{Limit: 1}, Condition{}, "")
		testenv.NoError(t, err)
		close(defined)

		consume.awaitGrant(t)
		shortWait.awaitGrant(t)
		if got, _ := last.awaitOutcome(); got.Refused == nil {
			t.Errorf("the last request got %+v, want a refusal", got)
		}
	})
}
