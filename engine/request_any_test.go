package engine

import (
	"testing"
	"testing/synctest"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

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
