package quorum_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// These tests use the cluster of election_slow_test.go.

// manyBalances returns a batch of 1 MB, which takes 4 s at 2 Mbit/s. A write times out after 2 s.
func manyBalances() []quorum.Entry { return sizedEntries("balance/", 2000, 490) }

// Each new leader writes the batch until the state has it, as it does when it empties the budgets after data loss.
// With several servers, another one takes over during each failed write, so no server sends the same batch twice.
func TestABatchThatIsTooLargeForTheLinkIsCommitted(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		for servers := 1; servers <= 3; servers++ {
			t.Run(fmt.Sprintf("%d nodes and %d servers", nodes, servers), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newSlowCluster(t, nodes, leasesOf(10))
					for i := 1; i < servers; i++ {
						c.startWithBandwidth(fmt.Sprint("follower", i), unlimited)
					}
					c.slowDownNodes(2000)
					time.Sleep(time.Second)
					deadline := time.Now().Add(time.Duration(servers) * time.Minute)

					for c.leadership.State()["balance/0"] == "" {
						c.leadership.Write(manyBalances(), nil)
						if commit(c.leadership, time.Minute) == nil {
							break
						}
						c.awaitLeader(time.Until(deadline))
					}

					c.state = append(c.state, manyBalances()...)
					c.awaitSteadyCommits(time.Until(deadline))
					c.leadership.ReplaceSecret("next") // The next leadership shows the state.
					c.awaitLeader(time.Minute)
				})
			})
		}
	}
}

// A stall lowers the link's limit just as a slow link does, so each of these batches exceeds the limit.
func TestBriefStallsCauseNoReload(t *testing.T) {
	for _, arrives := range []bool{false, true} {
		t.Run(fmt.Sprint("the stalled write arrives: ", arrives), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newSlowCluster(t, 1, leasesOf(10))
				c.slowDownNodes(2000)
				c.leadership.Write(sizedEntries("first/", 1, 1<<20), nil) // This write times out, which sets the limit.
				time.Sleep(time.Second)
				c.slowDownNodes(unlimited)
				c.awaitSteadyCommits(time.Minute)
				var stalls atomic.Bool
				var parts atomic.Int64
				c.first.setFault(func(ctx context.Context, op string, deliver func() error) error {
					if op == "put" {
						parts.Add(1)
					}
					if op != "write" || !stalls.Swap(false) {
						return deliver()
					}
					<-ctx.Done()
					if arrives {
						_ = deliver() // The caller has already given up.
					}
					return ctx.Err()
				})

				for range 4 {
					testenv.NoError(t, commit(c.leadership, time.Second))
					stalls.Store(true)
					c.leadership.Write(sizedEntries("balance/", 1000, 8000), nil)
					c.awaitSteadyCommits(10 * time.Second)
				}

				if got := parts.Load(); got != 0 {
					t.Errorf("the node got %d parts of a reload, want none", got)
				}
			})
		})
	}
}

// Another server takes over during each stall, so the stalled batch is never sent again.
func TestStallsWithTakeoversCauseNoReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 1, leasesOf(10))
		for i := range 3 {
			c.first.uplink.kbits.Store(1)
			c.leadership.Write(manyBalances(), nil)
			other := c.startWithBandwidth(fmt.Sprint("other", i), unlimited)
			c.awaitLeader(time.Minute)
			c.first.uplink.kbits.Store(unlimited)
			time.Sleep(5 * time.Second)
			other.Close()
			c.awaitLeader(time.Minute)

			c.first.setFault(func(_ context.Context, op string, deliver func() error) error {
				if op == "end" {
					t.Errorf("the node was reloaded after stall %d, want a plain write", i+1)
				}
				return deliver()
			})
			c.leadership.Write(manyBalances(), nil)
			testenv.NoError(t, commit(c.leadership, time.Second))
		}
	})
}

// A reload would fail at the same entry, and its parts would keep the other servers from taking over.
func TestOneLargeEntryCausesNoReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 1, leasesOf(100))
		c.slowDownNodes(1000)

		c.leadership.Write(goPolicy()[:1], nil)

		for range 60 {
			time.Sleep(time.Second)
			if got := record(t, c.nodes[0]).Parts; got != 0 {
				t.Fatalf("the node has %d parts of a reload, want none", got)
			}
		}
	})
}
