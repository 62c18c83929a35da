package engine

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// pollRequest asks for the only permit of db without a wait, and stays in the queue.
func pollRequest(key string, stay time.Duration) Acquire {
	a := mutexRequest("db", noWait)
	a.Key = key
	a.Stay = stay
	return a
}

// askOnce makes one call, and returns its outcome.
func askOnce(e *Engine, a Acquire, place string) Event {
	outcome := make(chan Event, 1)
	e.Ask(a, place, notRenewed, func(event Event) {
		if event.Waiting == nil {
			outcome <- event
		}
	})
	return <-outcome
}

// Six pollers and six waiters arrive in turns, and each poll goes to another server. In the second case the leader is
// killed while they all wait, so the pollers need their places.
func TestPollersAndWaitersAreServedInTheOrderOfTheirArrival(t *testing.T) {
	for _, killLeader := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 1)
			leader := w.start("a")
			others := []*server{w.start("b"), w.start("c")}
			holder := requestLease(others[0].Engine, mutexRequest("db", noWait), autoRenewed)
			holder.awaitGrant(t)
			var served, want []int
			var callers sync.WaitGroup
			for i := range 12 {
				a := pollRequest(fmt.Sprint("job-", i), 10*time.Second)
				if i%2 == 1 {
					a.Stay = 0
					a.Wait = time.Hour
				}
				want = append(want, i)
				callers.Go(func() {
					e := askOnce(others[i%2].Engine, a, "")
					for polls := 1; e.Refused != nil; polls++ {
						time.Sleep(e.Refused.RetryAfter)
						e = askOnce(others[(i+polls)%2].Engine, a, e.Refused.Place)
					}
					if e.Granted == nil {
						t.Errorf("%s got %+v, want a lease", a.Key, e)
						return
					}
					w.mu.Lock()
					served = append(served, i)
					w.mu.Unlock()
					_, _ = others[0].Release(t.Context(), "db", e.Granted.Secret, 0) // A failure shows in the order.
				})
				time.Sleep(time.Second)
			}

			if killLeader {
				w.kill(leader)
			}
			time.Sleep(20 * time.Second)
			holder.Cancel()
			callers.Wait()

			if diff := cmp.Diff(want, served); diff != "" {
				t.Errorf("with killLeader %v, the order of the grants (-want +got):\n%s", killLeader, diff)
			}
		})
	}
}

// listMeter lists what the leader reports about requests and leases.
type listMeter struct {
	mu    sync.Mutex
	calls []string
}

func (m *listMeter) add(words ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.calls = append(m.calls, fmt.Sprint(words...))
}

func (m *listMeter) Elected(string)                                  {}
func (m *listMeter) Committed(time.Duration)                         {}
func (m *listMeter) Spent(Subject, semaphore.Spending)               {}
func (m *listMeter) Observed(Subject, string)                        {}
func (m *listMeter) Granted(_ Subject, waited time.Duration)         { m.add("granted after ", waited) }
func (m *listMeter) Refused(_ Subject, kind string)                  { m.add("refused: ", kind) }
func (m *listMeter) Ended(_ Subject, reason string, _ time.Duration) { m.add("ended: ", reason) }

// One poller never comes back, one collects after 5 s, and one gives up. Only the last counts as refused, and no lease
// counts as expired, which would fire an alert.
func TestTheMetricsAndTheHistoryTellWhatBecameOfPollers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meter := &listMeter{}
		e := open(t, Config{Nodes: newMemoryNodes(1), Now: newTestClock(), Meter: meter})
		time.Sleep(time.Second) // The leader has gathered its waiters by then.
		holder := requestLease(e, mutexRequest("db", noWait), autoRenewed)
		holder.awaitGrant(t)

		askOnce(e, pollRequest("dead", 4*time.Second), "")
		askOnce(e, pollRequest("alive", 10*time.Second), "")
		askOnce(e, pollRequest("impatient", 10*time.Second), "")
		holder.Cancel()
		time.Sleep(5 * time.Second)
		askOnce(e, pollRequest("alive", 10*time.Second), "")
		askOnce(e, pollRequest("impatient", 0), "")
		synctest.Wait()

		want := []string{
			"granted after 0s", "ended: released", "ended: uncollected", "granted after 5s", "refused: no_permit",
		}
		if diff := cmp.Diff(want, meter.calls); diff != "" {
			t.Errorf("the meter (-want +got):\n%s", diff)
		}
		h, err := e.History(t.Context(), HistoryFilter{Semaphore: "db", Count: 10})
		testenv.NoError(t, err)
		var outcomes []string
		for _, entry := range h.Entries {
			outcomes = append(outcomes, entry.Outcome+" "+entry.Reason)
		}
		want = []string{"held ", "expired " + semaphore.ReasonUncollected, "released "}
		if diff := cmp.Diff(want, outcomes); diff != "" {
			t.Errorf("the history (-want +got):\n%s", diff)
		}
	})
}
