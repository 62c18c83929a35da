package engine

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// openWithPolicy starts an engine whose semaphore db has 3 permits and a policy.
func openWithPolicy(t *testing.T, policy Weigh) *Engine {
	t.Helper()
	e := open(t, Config{Weigh: policy})
	_, _, err := e.Put(t.Context(), "db", Definition{Limit: 3, Policy: Binding{Name: "p"}}, Condition{}, "")
	testenv.NoError(t, err)
	return e
}

// onePermit asks for a permit of a declared semaphore.
func onePermit(name string, wait time.Duration) Acquire {
	return Acquire{Wants: []Want{{Semaphore: name, Permits: 1}}, Wait: wait}
}

// expectFailure waits for the outcome of a request, which must be the error want.
func (c client) expectFailure(t *testing.T, want error) {
	t.Helper()
	if event, _ := c.awaitOutcome(); !errors.Is(event.Failed, want) {
		t.Errorf("got %+v, want the error %#v", event, want)
	}
}

// The cancel reaches the leader before the State knows the request. If the leader went on after the policy, it would
// grant a permit that nobody releases.
func TestARequestThatIsCancelledWhileItsPolicyRunsHoldsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		e := openWithPolicy(t, func(a Acquire, _ []Semaphore) (Acquire, error) {
			<-resume
			return a, nil
		})
		request := requestLease(e, onePermit("db", time.Minute), autoRenewed)
		synctest.Wait()

		request.Cancel()
		synctest.Wait()
		close(resume)
		synctest.Wait()

		assertFree(t, e, "db")
	})
}

// A server reconnects and resends a request whose policy still runs. The first run allows the request, and the second
// denies it. Only the second may count.
func TestARequestThatIsResentWhileItsPolicyRunsGetsTheLaterDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		denied := &Error{Kind: "denied_by_policy"}
		var runs atomic.Int32
		e := openWithPolicy(t, func(a Acquire, _ []Semaphore) (Acquire, error) {
			run := runs.Add(1)
			time.Sleep(time.Second)
			if run > 1 {
				return a, denied
			}
			return a, nil
		})
		request := requestLease(e, onePermit("db", time.Minute), autoRenewed)
		time.Sleep(time.Second / 2)

		e.clients.connect(e.clients.leaderConn, e.clients.term)

		request.expectFailure(t, denied)
		assertFree(t, e, "db")
	})
}

// A program embeds the engine without a host for policies. It must not grant what a policy might deny.
func TestAnEngineThatRunsNoPoliciesRefusesASemaphoreThatHasOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openWithPolicy(t, nil)

		requestLease(e, onePermit("db", noWait), notRenewed).expectFailure(t, &Error{Kind: "policy_unavailable"})
	})
}

// A policy gives a waiter the weight 2, and would give it 3 after the election. The waiter keeps the first decision.
func TestTheNextLeaderDoesNotWeighAWaiterAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var weight atomic.Int32
		weight.Store(2)
		e := openWithPolicy(t, func(a Acquire, _ []Semaphore) (Acquire, error) {
			a.Wants = []Want{{Semaphore: "db", Permits: 1, Weight: int(weight.Load())}}
			return a, nil
		})
		holder := requestLease(e, onePermit("db", noWait), autoRenewed)
		holder.awaitGrant(t)
		waiter := requestLease(e, onePermit("db", time.Minute), autoRenewed)
		synctest.Wait()

		weight.Store(3)
		testenv.NoError(t, e.RotateSecret(t.Context())) // This includes an election.
		holder.Cancel()

		if got := waiter.awaitGrant(t).Permits[0].Weight; got != 2 {
			t.Errorf("got the weight %d, want 2", got)
		}
	})
}

// The leadership ends while a policy runs, which then fails for lack of a leader. The loop is busy meanwhile, and
// afterwards picks at random between its inbox and its end. So the test repeats that.
func TestAPolicyThatFailsAfterItsLeadershipIsAskedAgainByTheNextLeader(t *testing.T) {
	for range 16 {
		synctest.Test(t, func(t *testing.T) {
			resumePolicy, resumeLoop := make(chan struct{}), make(chan struct{})
			var calls atomic.Int32
			wire, nodes := newWiredNode()
			e := open(t, Config{Nodes: nodes, Weigh: func(a Acquire, _ []Semaphore) (Acquire, error) {
				if calls.Add(1) > 1 {
					return a, nil
				}
				<-resumePolicy
				return a, &Error{Kind: "policy_unavailable"}
			}})
			_, _, err := e.Put(t.Context(), "db", Definition{Limit: 1, Policy: Binding{Name: "p"}}, Condition{}, "")
			testenv.NoError(t, err)
			request := requestLease(e, onePermit("db", time.Minute), autoRenewed)
			synctest.Wait()
			old := leaderOf(e)
			old.push(inboxItem{step: func(time.Duration) { <-resumeLoop }})

			wire.Set(quorumtest.Silence)
			<-old.leadership.Done()
			wire.Set(nil)
			close(resumePolicy)
			synctest.Wait()
			close(resumeLoop)

			request.awaitGrant(t)
		})
	}
}

// The policy replaces the cost, the TTL and the priority. A retry is compared with what the first call has sent.
func TestAKeyThatReturnsWithOtherParametersIsRefusedUnderAPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openWithPolicy(t, func(a Acquire, _ []Semaphore) (Acquire, error) {
			a.Cost, a.TTL, a.Priority = map[string]int64{"tokens": 7}, time.Minute, 3
			return a, nil
		})
		for key, consume := range map[string]bool{"lease": false, "consume": true} {
			first := onePermit("db", 0)
			first.Key, first.Consume, first.Cost = key, consume, map[string]int64{"tokens": 1}
			otherCost, otherTTL, otherPriority := first, first, first
			otherCost.Cost = map[string]int64{"tokens": 6801}
			otherTTL.TTL = time.Minute
			otherPriority.Priority = 3

			for _, wantReplayed := range []bool{false, true} {
				event, _ := requestLease(e, first, false).awaitOutcome()
				if event.Granted == nil || event.Granted.Replayed != wantReplayed {
					t.Fatalf("%s: got %+v, want a grant with Replayed %t", key, event, wantReplayed)
				}
			}
			for _, other := range []Acquire{otherCost, otherTTL, otherPriority} {
				requestLease(e, other, false).expectFailure(t, semaphore.ErrKeyReused)
			}
		}
	})
}
