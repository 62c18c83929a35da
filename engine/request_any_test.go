package engine

import (
	"testing"
	"testing/synctest"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// anyOf asks for a permit of any one of the semaphores.
func anyOf(wait time.Duration, names ...string) Acquire {
	a := Acquire{Any: true, Wait: wait}
	for _, name := range names {
		a.Wants = append(a.Wants, Want{Semaphore: name, Permits: 1})
	}
	return a
}

// The policy denies the request at one name, and gives it another weight and TTL at a second. The third has no policy.
func TestEachNameOfAnyHasTheDecisionOfItsOwnPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openWithPolicy(t, func(a Acquire, semaphores []Semaphore) (Acquire, error) {
			if a.Any || len(a.Wants) != 1 || len(semaphores) != 1 {
				t.Errorf("the policy got %+v, want a request for its own semaphore alone", a)
			}
			if semaphores[0].Name == "closed" {
				return a, &Error{Kind: "denied_by_policy"}
			}
			a.Wants = []Want{{Semaphore: "db", Permits: 1, Weight: 3}}
			a.TTL = 7 * time.Second
			return a, nil
		})
		for name, d := range map[string]Definition{
			"closed": {Limit: 1, Policy: Binding{Name: "p"}}, "plain": {Limit: 1, TTL: time.Minute},
		} {
			_, _, err := e.Put(t.Context(), name, d, Condition{}, "")
			testenv.NoError(t, err)
		}
		type terms struct {
			Semaphore string
			Weight    int
			TTL       time.Duration
			Warnings  []string
		}
		denied := []string{"closed was left out, because it refuses this request with denied_by_policy"}

		for _, want := range []terms{{"db", 3, 7 * time.Second, denied}, {"plain", 1, time.Minute, denied}} {
			l := requestLease(e, anyOf(noWait, "closed", "db", "plain"), autoRenewed).awaitGrant(t)

			got := terms{l.Permits[0].Semaphore, l.Permits[0].Weight, l.TTL, l.Report.Warnings}
			if diff := gocmp.Diff(want, got); diff != "" {
				t.Errorf("the lease (-want +got):\n%s", diff)
			}
		}
	})
}

// A leader of the last release would drop the field, and take all the names.
func TestAFollowerSendsAnyOnlyInACommandThatAnOlderLeaderRefuses(t *testing.T) {
	a := anyOf(noWait, "a", "b")
	a.LongerRates = []semaphore.Budget{{Amount: 9, Per: time.Hour}}
	s := &sender{} // Without a goroutine, the command stays in the queue.

	s.command(command{Acquire: &a})

	if diff := gocmp.Diff(&command{AcquireAny: &a}, s.queue[0]); diff != "" {
		t.Errorf("the command (-want +got):\n%s", diff)
	}
}

// olderLeader passes commands on to a leader, and does not know acquires with Any.
type olderLeader struct{ leaderConn }

func (l olderLeader) command(c command) {
	if c.Acquire != nil && c.Acquire.Any {
		c.Acquire = nil
	}
	l.leaderConn.command(c)
}

// A leader grants a request, and fails before it answers. The next leader is older, and refuses the resent acquire. The
// caller never gets the lease, so it must not stay taken for its TTL.
func TestAGrantIsUndoneIfAnOlderLeaderRefusesItsResentAcquire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		leader := e.clients.leaderConn
		silent := connectFakeLeader(e)
		a := anyOf(time.Minute, "a", "b")
		a.Limit = 1
		a.Key = "job"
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
