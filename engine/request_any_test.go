package engine

import (
	"fmt"
	"strings"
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

// Each name's policy sets other terms. The second name serves the request, at once or after both have been busy.
func TestALeaseOfAnyHasTheTermsOfTheNameThatServesIt(t *testing.T) {
	type terms struct {
		Semaphore, Policy string
		Cost              int64
		TTL               time.Duration
	}
	for _, busy := range [][]string{{"dear"}, {"dear", "cheap"}} {
		synctest.Test(t, func(t *testing.T) {
			meter := &listMeter{}
			policy := func(a Acquire, semaphores []Semaphore) (Acquire, error) {
				price := map[string]int64{"dear": 50, "cheap": 7}[semaphores[0].Name]
				a.Cost = map[string]int64{"tokens": price}
				a.TTL = time.Duration(price) * time.Minute
				a.Priority = int(price)
				a.Policy = semaphore.Version{Name: semaphores[0].Name}
				return a, nil
			}
			e := open(t, Config{Weigh: policy, Meter: meter})
			limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"tokens": {Amount: 1000, Per: time.Hour}}}
			for _, name := range []string{"dear", "cheap"} {
				d := Definition{Limit: 1, Policy: Binding{Name: "p"}, Limits: limits}
				testenv.NoError(t, errorOfPair(e.Put(t.Context(), name, d, Condition{}, "")))
			}
			var holder client
			for _, name := range busy {
				holder = requestLease(e, onePermit(name, noWait), autoRenewed)
				holder.awaitGrant(t)
			}

			job := requestLease(e, anyOf(time.Minute, "dear", "cheap"), autoRenewed)
			if len(busy) == 2 {
				synctest.Wait()
				waiters, err := e.Waiters(t.Context(), "cheap", 1)
				if err != nil || waiters[0].Priority != 7 {
					t.Errorf("got the waiters %+v and the error %v, want one with the priority 7", waiters, err)
				}
				holder.Cancel()
			}
			l := job.awaitGrant(t)

			got := terms{l.Permits[0].Semaphore, l.Policy.Name, l.Permits[0].Cost["tokens"], l.TTL}
			if diff := gocmp.Diff(terms{"cheap", "cheap", 7, 7 * time.Minute}, got); diff != "" {
				t.Errorf("the lease, with %v busy (-want +got):\n%s", busy, diff)
			}
			synctest.Wait()
			if grants := strings.Count(fmt.Sprint(meter.calls), "granted"); grants != len(busy)+1 {
				t.Errorf("the meter has %q, want %d grants", meter.calls, len(busy)+1)
			}
		})
	}
}
