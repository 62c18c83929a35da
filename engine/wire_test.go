package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// A follower of the last release has a second name for the command "acquire". The rate allows one consume an hour.
func TestALeaderAppliesAnAcquireUnderEachNameOfTheCommand(t *testing.T) {
	for _, name := range []string{"acquire", "acquire_limiter"} {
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

// olderLeader passes commands on to a leader, but empties each acquire, as a leader decodes a command that it
// does not know.
type olderLeader struct{ leaderConn }

func (l olderLeader) command(c command) {
	c.Acquire = nil
	l.leaderConn.command(c)
}

// A leader grants a request, and fails before it answers. The next leader is older, and refuses the resent acquire. The
// caller never gets the lease, so it must not stay taken for its TTL.
func TestAGrantIsUndoneIfAnOlderLeaderRefusesItsResentAcquire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		leader := e.clients.leaderConn
		silent := connectFakeLeader(e)
		a := Acquire{Wants: []Want{{Semaphore: "a", Permits: 1}}, Limit: 1, Key: "job", Wait: time.Minute}
		request := requestLease(e, a, autoRenewed)
		unanswered := <-silent
		unanswered.N = 0 // The answer then matches no command.
		leader.command(unanswered)
		synctest.Wait()
		if s, err := e.Semaphore(t.Context(), "a"); err != nil || s.Status.InUse != 1 {
			t.Fatalf("got %+v, %v, want the first leader's grant", s.Status, err)
		}

		e.clients.connect(olderLeader{leader}, e.clients.term)

		request.expectFailure(t, semaphore.ErrUpgradeRequired)
		synctest.Wait()
		assertFree(t, e, "a")
	})
}
