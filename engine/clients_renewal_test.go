package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// A TTL of 1 s gives a holder only 700 ms of validity, and slow commits use up much of that. Each renewal must still
// reach the holder while the lease is valid for at least the time in spare.
func TestAShortLeaseIsRenewedInTimeOnDistantNodes(t *testing.T) {
	const ms = time.Millisecond
	for _, test := range []struct {
		nodes, leases    int
		roundTrip, spare time.Duration
	}{
		{nodes: 1, leases: 1, roundTrip: 120 * ms, spare: 100 * ms},
		{nodes: 1, leases: 1, roundTrip: 150 * ms, spare: 50 * ms},
		{nodes: 3, leases: 1, roundTrip: 150 * ms, spare: 50 * ms},
		{nodes: 3, leases: 7, roundTrip: 150 * ms, spare: 50 * ms}, // With 7 leases, a write is always under way.
	} {
		synctest.Test(t, func(t *testing.T) {
			var nodes []Node
			for i := range test.nodes {
				nodes = append(nodes, quorumtest.NewWire(quorum.NewMemory(fmt.Sprint("distant", i))))
			}
			e := open(t, Config{Nodes: nodes})
			for _, node := range nodes {
				node.(*quorumtest.Wire).Set(func(_ context.Context, _ string, deliver func() error) error {
					time.Sleep(test.roundTrip)
					return deliver()
				})
			}
			var holders sync.WaitGroup
			for range test.leases {
				time.Sleep(47 * ms) // This spreads 7 leases over the 333 ms between two renewals.
				holders.Go(func() {
					if err := holdShortLease(e, test.spare); err != nil {
						t.Errorf("%+v: %v", test, err)
					}
				})
			}
			holders.Wait()
		})
	}
}

// holdShortLease holds a lease with a TTL of 1 s for 100 renewals. It fails if a renewal arrives when the remaining
// validity is shorter than spare.
func holdShortLease(e *Engine, spare time.Duration) error {
	a := mutexRequest("db", noWait)
	a.Limit, a.TTL = 10, time.Second
	holder := requestLease(e, a, autoRenewed)
	defer holder.Abandon()
	lease := (<-holder.events).Granted
	for i := 0; lease != nil && i < 100; i++ {
		end := time.Now().Add(lease.Validity)
		lease = (<-holder.events).Renewed
		if time.Until(end) < spare {
			return fmt.Errorf("renewal %d came with %v of validity left", i, time.Until(end))
		}
	}
	if lease == nil {
		return errors.New("the lease was refused or lost")
	}
	return nil
}

// A lease is renewed after a third of its TTL. So in 10.5 s, TTLs of 30, 3 and 9 s get 1, 10 and 3 renewals, even if
// more than renewalsAtOnce are due together. Every seventh lease is abandoned, and must get none.
func TestEachOfManyLeasesIsRenewedAtItsOwnPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		ttls, renewals := []time.Duration{30 * time.Second, 3 * time.Second, 9 * time.Second}, []int{1, 10, 3}
		holders := make([]client, 6*renewalsAtOnce)
		for i := range holders {
			a := mutexRequest("db", noWait)
			a.Limit, a.TTL = len(holders), ttls[i%3]
			holders[i] = requestLease(e, a, autoRenewed)
			holders[i].awaitGrant(t)
		}
		for i := 0; i < len(holders); i += 7 {
			holders[i].Abandon()
		}
		time.Sleep(10500 * time.Millisecond)
		for i, h := range holders {
			want := renewals[i%3]
			if i%7 == 0 {
				want = 0
			}
			if len(h.events) != want {
				t.Fatalf("lease %d had %d events, want %d", i, len(h.events), want)
			}
		}
	})
}

// 1,000 leases are due 10 ms apart. A renewal may go out 100 ms early (renewalLeadMax) to share a write, so one cycle
// of 10 s must need at most 100 writes.
func TestScatteredRenewalsAreSentTogetherAndNeverLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const leases, cycle = 1000, 10 * time.Second
		e := open(t, Config{})
		var mu sync.Mutex
		moments := map[time.Time]bool{} // Renewals that arrive at the same moment count as one write.
		var holders sync.WaitGroup
		for range leases {
			time.Sleep(cycle / leases)
			a := mutexRequest("db", noWait)
			a.Limit = leases
			a.TTL = 3 * cycle
			holder := requestLease(e, a, autoRenewed)
			holder.awaitGrant(t)
			holders.Go(func() {
				defer holder.Abandon()
				granted := time.Now()
				renewed := (<-holder.events).Renewed != nil
				if got := time.Since(granted); !renewed || got > cycle || got < cycle-110*time.Millisecond {
					t.Errorf("got renewed = %v after %v, want a renewal at most 110ms before %v", renewed, got, cycle)
				}
				mu.Lock()
				defer mu.Unlock()
				moments[time.Now()] = true
			})
		}
		holders.Wait()
		if len(moments) > 100 {
			t.Errorf("got renewals at %d moments, want at most 100", len(moments))
		}
	})
}
