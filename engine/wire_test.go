package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// A follower of the last release sends an acquire with a rate as "acquire_rated". The rate allows one consume an hour.
func TestALeaderAppliesARateUnderEitherNameOfTheCommand(t *testing.T) {
	for _, name := range []string{"acquire", "acquire_rated", "acquire_named"} {
		synctest.Test(t, func(t *testing.T) {
			n := newNetwork()
			n.start(t, "leader", newMemoryNodes(1), Config{})
			conn, err := n.dial("follower")(t.Context(), "leader")
			testenv.NoError(t, err)
			const consume = `[{"n":%d,%q:{"id":"r%[1]d","wants":[{"semaphore":"sms","permits":1}],"consume":true,` +
				`"rate":{"amount":1,"per":3600000000000}}}]`
			for i, wantGrant := range []bool{true, false} {
				testenv.NoError(t, conn.Send(fmt.Appendf(nil, consume, i+1, name)))
				var got []answer
				testenv.NoError(t, receive(conn, &got))
				if granted := got[0].Lease != nil; granted != wantGrant || got[0].Failed != nil {
					t.Errorf("%s %d: got %+v, want granted %t", name, i+1, got[0], wantGrant)
				}
			}
		})
	}
}

// A leader of the last release would drop the fields of a list, a peek and a refill, and charge a plain consume.
func TestAFollowerSendsNewFieldsOnlyInACommandThatAnOlderLeaderRefuses(t *testing.T) {
	rate := &semaphore.Budget{Amount: 1, Per: time.Second}
	for name, c := range map[string]struct {
		acquire   Acquire
		wantNamed bool
	}{
		"one rate": {Acquire{Rate: rate}, false},
		"a list":   {Acquire{Rate: rate, LongerRates: []semaphore.Budget{{Amount: 9, Per: time.Hour}}}, true},
		"a peek":   {Acquire{Peek: true}, true},
		"a refill": {Acquire{Rate: rate, Refill: true}, true},
	} {
		s := &sender{} // Without a goroutine, the command stays in the queue.
		s.command(command{Acquire: &c.acquire})

		got := s.queue[0].(*command)
		if (got.AcquireNamed != nil) != c.wantNamed || (got.Acquire != nil) == c.wantNamed {
			t.Errorf("%s: got %+v, want acquire_named: %t", name, got, c.wantNamed)
		}
	}
}
