package engine

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/testenv"
)

// A follower of the last release sends some acquires as "acquire_named". The rate allows one consume an hour.
func TestALeaderAppliesARateUnderEitherNameOfTheCommand(t *testing.T) {
	for _, name := range []string{"acquire", "acquire_named"} {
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

// A leader of the last release would drop the cost of a peek, and admit the call.
func TestAFollowerSendsAPeekWithACostInACommandOfItsOwn(t *testing.T) {
	peek := &Acquire{Peek: true, PeekCost: map[string]int64{"requests": 5}}
	s := &sender{}

	s.command(command{Acquire: peek})

	if got := s.queue[0].(*command); got.AcquirePeek != peek || got.Acquire != nil {
		t.Errorf("got %+v, want only acquire_peek", got)
	}
}
