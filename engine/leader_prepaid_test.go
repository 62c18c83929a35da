package engine

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/codec"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// A busy rate stores the refill of up to 100 ms (budget.PrepayMax) as spent in advance. The leader then answers
// consumes, which are acquires that only pay a cost, from those tokens without a write. See internal/budget/prepay.go.

// busyRate gives a token each millisecond.
var busyRate = semaphore.Budget{Amount: 1000, Per: time.Second, Burst: 1e6}

// defineBusyRates gives each semaphore under "rate/" the budget busyRate.
func defineBusyRates(t *testing.T, e *Engine) {
	d := Definition{Limits: &semaphore.Limits{Budgets: map[string]semaphore.Budget{"tokens": busyRate}}}
	if _, _, err := e.PutTemplate(t.Context(), "rate/*", d, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
}

func consumeRequest(name string, cost int64) Acquire {
	return Acquire{Wants: []Want{{Semaphore: name, Permits: 1}}, Consume: true, Cost: map[string]int64{"tokens": cost}}
}

// The node falls silent just after a prepayment. Consumes must be answered for the 100 ms that are paid, and no longer,
// because another server may lead by then.
func TestABusyRateIsAnsweredWithoutTheNodesButNotForLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wire := quorumtest.NewWire(newMemoryNodes(1)[0])
		e := open(t, Config{Nodes: []Node{wire}})
		defineBusyRates(t, e)
		// Prepayments end at multiples of PrepayMax on the leader's clock. A consume just before such a time makes the
		// rate count as busy, so that a consume exactly at that time prepays a whole period.
		leaderClock := requestLease(e, consumeRequest("rate/a", 1), notRenewed).awaitGrant(t).Granted
		untilNextPeriod := budget.PrepayMax - leaderClock%budget.PrepayMax
		time.Sleep(untilNextPeriod - time.Nanosecond)
		requestLease(e, consumeRequest("rate/a", 1), notRenewed).awaitGrant(t)
		time.Sleep(time.Nanosecond)
		requestLease(e, consumeRequest("rate/a", 1), notRenewed).awaitGrant(t)
		wire.Set(quorumtest.Silence)
		defer wire.Set(nil)
		for since := time.Duration(0); since < 2*budget.PrepayMax; since += 10 * time.Millisecond {
			c := requestLease(e, consumeRequest("rate/a", 1), notRenewed)
			synctest.Wait()
			if answered := len(c.events) > 0; answered != (since < budget.PrepayMax) {
				t.Errorf("%v after the node fell silent, a consume is answered: %v", since, answered)
			}
			time.Sleep(10 * time.Millisecond)
		}
	})
}

// Callers consume busy rates through all servers, with slow nodes, while servers are killed, frozen and cut off. With
// each answer, a majority of the nodes must have stored the cost of all consumes that were answered so far. Otherwise
// the next leader could hand out the same tokens again.
func TestSimulationOfBusyRates(t *testing.T) {
	testenv.Long(t)
	var prepaidCalls atomic.Int64 // This counts over all seeds, since the faults of one may prevent all prepayments.
	eachSeed(t, func(t *testing.T, seed uint64) {
		w := newWorld(t, seed)
		w.latency = func() time.Duration { return w.random(20 * time.Millisecond) }
		for i := range 3 {
			w.servers = append(w.servers, w.open(fmt.Sprintf("r%d", i+1)))
		}
		time.Sleep(5 * time.Second)
		for _, r := range w.servers {
			if leaderOf(r.Engine) != nil {
				defineBusyRates(t, r.Engine)
			}
		}
		var callers, closing sync.WaitGroup
		for n := range 6 {
			// Each fault has a rate of its own. The prepaid tokens that a failover wastes would hide a later excess.
			callers.Go(func() { prepaidCalls.Add(w.consumeAndAudit(fmt.Sprint("rate/", n))) })
			time.Sleep(w.random(time.Second))
			leader := slices.IndexFunc(w.servers, func(r *server) bool { return leaderOf(r.Engine) != nil })
			w.failServer(max(0, leader), n, &closing)
			time.Sleep(time.Second + w.random(3*time.Second))
			if n%2 == 1 {
				w.healAll()
			}
		}
		callers.Wait()
		w.close(&closing)
	})
	// The simulation proves nothing without prepayments. Only a replay of a later seed may have none.
	if prepaidCalls.Load() == 0 && simSeeds.First == 1 {
		t.Error("no consume was paid in advance")
	}
}

// consumeAndAudit has three callers consume a new rate for three seconds. It returns how many of their calls were paid
// in advance.
func (w *world) consumeAndAudit(name string) int64 {
	call := func(cost int64, granted func(*Lease)) {
		done := make(chan struct{})
		w.anyServer().Ask(consumeRequest(name, cost), "", notRenewed, func(e Event) {
			if e.Granted != nil {
				granted(e.Granted)
			}
			close(done)
		})
		select {
		case <-done:
		case <-time.After(time.Minute):
			w.t.Errorf("a consume of %s has no answer", name)
		}
	}
	var first *Lease
	// The first call takes half of the burst, so that the rate is neither full nor empty during the test.
	call(busyRate.Burst/2, func(l *Lease) { first = l })
	if first == nil {
		return 0
	}
	ctx, stop := context.WithTimeout(w.t.Context(), 3*time.Second)
	defer stop()
	var answered, prepaid atomic.Int64
	var callers sync.WaitGroup
	for range 3 {
		callers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(w.random(40 * time.Millisecond)) {
				cost := int64(1 + w.pick(40))
				call(cost, func(l *Lease) {
					w.auditRate(name, first, answered.Add(cost))
					if l.Fence == 0 { // Only a prepaid consume has no fence.
						prepaid.Add(1)
					}
				})
			}
		})
	}
	callers.Wait()
	return prepaid.Load()
}

// auditRate checks that a majority of the nodes has stored the charges for the tokens answered since the first grant.
// Say that grant left 500,000 tokens, and 300 were answered since. A record from 200 ms later may have at most
// 500,000 + 200 - 300 tokens, and 1 more for rounding.
func (w *world) auditRate(name string, first *Lease, answered int64) {
	var excess []int64
	for _, node := range w.nodes {
		var record budget.Record
		if err := codec.Decode([]byte(node.State()["u/"+name]), &record); err != nil {
			excess = append(excess, answered) // The node has no record of this rate yet.
			continue
		}
		stored := record.Buckets[0]
		refilled := (stored.At - first.Granted).Milliseconds()
		allowed := first.Report.Budgets[0].Balance + refilled - answered + 1
		if stored.Balance > allowed {
			excess = append(excess, stored.Balance-allowed)
		}
	}
	if len(excess) > len(w.nodes)/2 {
		w.t.Errorf("%v: a majority of the nodes leaves too many tokens in %s: %v", w.now(), name, excess)
	}
}
