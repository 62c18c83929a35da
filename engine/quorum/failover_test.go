package quorum_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// distant is a round-trip time, give or take a tenth. A page of the state takes perPage more.
func distant(rtt, perPage time.Duration) quorumtest.Fault {
	return func(_ context.Context, op string, deliver func() error) error {
		time.Sleep(rtt*4/10 + rand.N(rtt/5))
		defer time.Sleep(rtt/2 + map[string]time.Duration{"connect": 2 * rtt, "read": perPage}[op])
		return deliver()
	}
}

// delayed makes a replica's nodes distant.
func delayed(rtt, perPage time.Duration) func(*quorum.Config) {
	return func(cfg *quorum.Config) {
		for _, node := range cfg.Nodes {
			node.(*quorumtest.Wire).Set(distant(rtt, perPage))
		}
	}
}

// reportTo sends the reigns of several replicas to one channel.
func reportTo(reigns chan *quorum.Reign) func(*quorum.Config) {
	return func(cfg *quorum.Config) {
		cfg.Lead = func(reign *quorum.Reign) {
			reigns <- reign
			<-reign.Done()
		}
	}
}

func ballast(n int) (entries []quorum.Entry) {
	for i := range n {
		entries = append(entries, quorum.Entry{Key: "ballast/" + strconv.Itoa(i), Value: "x"})
	}
	return entries
}

// cutOffNodeByNode silences a leader's wires between its writes, so that each node has one batch more than the last.
func (r *replica) cutOffNodeByNode(reign *quorum.Reign) {
	for _, wire := range r.wires {
		reign.Write(nil, nil)
		synctest.Wait()
		wire.Set(quorumtest.Silence)
	}
}

func TestALargeStateFailsOverQuicklyOnASlowNetwork(t *testing.T) {
	testenv.Long(t)
	const ms = time.Millisecond
	for _, test := range []struct {
		rtt, perPage  time.Duration
		entries, left int
		within        time.Duration
	}{
		{40 * ms, 0, 100_000, 2, 4 * time.Second},
		{150 * ms, 0, 20_000, 1, 7 * time.Second},
		{150 * ms, 0, 20_000, 2, 7 * time.Second},
		{150 * ms, 0, 20_000, 5, 7 * time.Second},
		{10 * ms, time.Second, 10_000, 2, 15 * time.Second}, // reading takes longer than any replica waits in silence
	} {
		t.Run(fmt.Sprint(test.rtt, " ", test.entries, " entries ", test.left, " left"), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c, reigns := newCluster(t, 3), make(chan *quorum.Reign, 100)
				old := c.start("old")
				defer old.Close()
				reign := old.leads(t)
				write(t, reign, ballast(test.entries)...)
				for i := range test.left {
					defer c.start(fmt.Sprint("r", i), delayed(test.rtt, test.perPage), reportTo(reigns)).Close()
					time.Sleep(rand.N(250 * ms))
				}
				time.Sleep(2 * time.Second)
				old.cutOffNodeByNode(reign) // So one node must be reloaded, too.
				killed := time.Now()
				select {
				case next := <-reigns:
					t.Log(time.Since(killed))
					if got := len(next.State()); got < test.entries {
						t.Errorf("%d entries are left, want at least %d", got, test.entries)
					}
				case <-time.After(test.within):
					t.Fatal("no leader within", test.within)
				}
				if time.Sleep(5 * time.Second); len(reigns) > 0 {
					t.Error("the new leader was replaced")
				}
			})
		})
	}
}

func TestALeaderIsReplacedOnlyIfNobodyReachesItAndNotForEver(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c, reigns := newCluster(t, 3), make(chan *quorum.Reign, 100)
		for _, name := range []string{"a", "b"} {
			defer c.start(name, reportTo(reigns)).Close()
			time.Sleep(2 * time.Second)
		}
		reign := <-reigns
		for range 2 { // outages
			reign.SetSolo(false)
			if time.Sleep(time.Minute); len(reigns) > 0 {
				t.Fatal("a leader that is reached was replaced")
			}
			for range 2 { // each replica tries
				reign.SetSolo(true)
				if time.Sleep(5 * time.Second); len(reigns) != 1 {
					t.Fatalf("%d replicas took over, want 1", len(reigns))
				}
				if reign = <-reigns; reign.Why() != "unreachable" {
					t.Errorf("the cause of the election is %q, want unreachable", reign.Why())
				}
			}
			reign.SetSolo(true)
			if time.Sleep(time.Minute); len(reigns) > 0 {
				t.Fatal("replicas that do not reach each other go on taking turns")
			}
		}
	})
}

func TestASuspectedLeaderIsReplacedQuicklyUnlessItKeepsWriting(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c := newCluster(t, 3)
		a := c.start("a")
		defer a.Close()
		reign, b := a.leads(t), c.start("b")
		defer b.Close()
		time.Sleep(2 * time.Second)
		leader, _ := b.Leader()
		b.Suspect(leader)
		reign.Reassure()
		if time.Sleep(time.Minute); len(b.terms) > 0 {
			t.Fatal("a leader that writes was replaced")
		}
		for _, wire := range a.wires {
			wire.Set(quorumtest.Silence)
		}
		b.Suspect(leader)
		if time.Sleep(300 * time.Millisecond); len(b.terms) == 0 {
			t.Error("a dead leader was not replaced")
		}
	})
}

func TestASplitVoteIsRepeatedSoon(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		c, reigns := newCluster(t, 3), make(chan *quorum.Reign, 100)
		old := c.start("old")
		old.leads(t)
		for i := range 3 { // each is nearest to another node
			r := c.start(fmt.Sprint("r", i), reportTo(reigns))
			defer r.Close()
			for n, wire := range r.wires {
				wire.Set(func(_ context.Context, op string, deliver func() error) error {
					if op == "promise" {
						time.Sleep(time.Duration(1+(n+i)%3) * time.Millisecond)
					}
					return deliver()
				})
			}
		}
		time.Sleep(2 * time.Second)
		old.Close()
		if time.Sleep(500 * time.Millisecond); len(reigns) != 1 {
			t.Errorf("%d leaders, want 1", len(reigns))
		}
	})
}

// Each has a newer state than the nodes show, and does not know of the others'.
func TestFormerLeadersDoNotInterruptEachOthersColdStart(t *testing.T) {
	const ms = time.Millisecond
	for _, test := range []struct {
		leaders        int
		rtt            time.Duration
		sending, reply time.Duration // of a part, as with a large state; the node shows it in between
	}{
		{2, 40 * ms, 0, 900 * ms},
		{2, 150 * ms, 0, 900 * ms},
		{2, 2 * ms, 900 * ms, 0},
		{3, 40 * ms, 900 * ms, 0},
		{3, 150 * ms, 900 * ms, 0},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := newCluster(t, 3)
			reigns := make(chan *quorum.Reign, 100)
			slowReload := func(ctx context.Context, op string, deliver func() error) error {
				if op == "put" {
					time.Sleep(test.sending)
					defer time.Sleep(test.reply)
				}
				return distant(test.rtt, 0)(ctx, op, deliver)
			}
			var former []*replica
			for i := range test.leaders {
				r := c.start(fmt.Sprint("r", i), reportTo(reigns))
				defer r.Close()
				write(t, <-reigns, ballast(6000)...)
				for _, w := range r.wires {
					w.Set(quorumtest.Silence)
				}
				former = append(former, r)
			}
			time.Sleep(5 * time.Second)
			for _, node := range c.nodes {
				node.Restart(quorum.Snapshot{})
			}
			for _, r := range former {
				for _, w := range r.wires {
					w.Set(slowReload)
				}
			}
			select {
			case <-reigns:
			case <-time.After(30 * time.Second):
				t.Errorf("%v: nobody leads: %+v", test, former[0].Nodes())
			}
		})
	}
}

func TestANodeThatRefusedItsVoteDoesNotMakeTheWinnerReadTheStateTwice(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const rtt, perPage = 10 * time.Millisecond, time.Second
		c := newCluster(t, 3)
		old := c.start("old")
		defer old.Close()
		reign := old.leads(t)
		write(t, reign, ballast(10_000)...)
		next := c.start("next", delayed(rtt, perPage))
		defer next.Close()
		time.Sleep(2 * time.Second)

		// The last node has the newest batch, which was never committed, and it acts as if a rival had its vote.
		old.cutOffNodeByNode(reign)
		killed := time.Now()
		next.wires[2].Set(func(_ context.Context, op string, deliver func() error) error {
			if op == "promise" {
				return quorum.ErrRefused
			}
			return deliver()
		})
		time.Sleep(5 * time.Second)
		next.wires[2].Set(distant(rtt/5, perPage))

		reign = next.leads(t)
		if took := time.Since(killed); took > 15*time.Second {
			t.Errorf("the failover took %v, want at most 15s, which is enough to read the state once", took)
		}

		// The late node has joined, so the leader can do without another one.
		time.Sleep(5 * time.Second)
		next.wires[0].Set(quorumtest.Silence)
		write(t, reign, ballast(1)...)
	})
}
