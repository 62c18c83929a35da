package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// Votes are small and a state is large, so a server on a slow link can win every election and finish none. Its retries
// then count as silence, so that a healthy server gets a turn (election_slow.go).
//
// The tests run on in-memory nodes in virtual time, behind the bottlenecks of election_slow_network_test.go. Speeds are
// in kbit/s. A call times out after 2 s, so one entry of goPolicy never arrives at 1000 kbit/s or less. The fault
// quorumtest.Silence cuts a server off, and record reads a node's vote and last batch.

// unlimited is the speed of a healthy link.
const unlimited = 0

// slowCluster is a cluster in which each node, each server and each link between them can have a limited bandwidth.
type slowCluster struct {
	*cluster
	nodeUplinks []bottleneck
	state       []quorum.Entry     // state is what every leader must have.
	first       *slowServer        // first is the first leader.
	leadership  *quorum.Leadership // leadership is the last one that awaitLeader has seen.
	leaderships chan *quorum.Leadership
}

type slowServer struct {
	*server
	uplink bottleneck   // uplink is shared by all of the server's links.
	links  []bottleneck // links has one bottleneck for each node.
}

// sizedEntries returns n entries, each with a value of the given size.
func sizedEntries(prefix string, n, bytes int) (entries []quorum.Entry) {
	value := strings.Repeat("x", bytes)
	for i := range n {
		entries = append(entries, quorum.Entry{Key: fmt.Sprint(prefix, i), Value: value})
	}
	return entries
}

// leasesOf returns a state of about kB kilobytes, in entries of about 500 bytes.
func leasesOf(kB int) []quorum.Entry { return sizedEntries("lease/", 2*kB, 490) }

// goPolicy returns a policy module of 2 MiB, as Go compiles them, in entries of 256 KiB.
func goPolicy() []quorum.Entry { return sizedEntries("module/", 8, 256<<10) }

// newSlowCluster returns a cluster that is still healthy, and whose first leader has committed the state.
func newSlowCluster(t *testing.T, size int, state []quorum.Entry) *slowCluster {
	c := &slowCluster{cluster: newCluster(t, size), nodeUplinks: make([]bottleneck, size)}
	c.leaderships = make(chan *quorum.Leadership, 1000)
	c.first = c.startWithBandwidth("first", unlimited)
	c.awaitLeader(time.Minute)
	write(t, c.leadership, state...)
	c.state = state
	time.Sleep(10 * time.Second) // The leader verifies the nodes' states meanwhile, which reads all of them.
	return c
}

// startWithBandwidth starts a server whose links share the bandwidth kbits. Its leaderships go to c.leaderships.
func (c *slowCluster) startWithBandwidth(name string, kbits int64) *slowServer {
	s := &slowServer{links: make([]bottleneck, c.size)}
	s.uplink.kbits.Store(kbits)
	s.server = c.start(name, sendLeadershipsTo(c.leaderships), func(cfg *quorum.Config) {
		for n, node := range cfg.Nodes {
			cfg.Nodes[n] = &slowNode{Node: node, bottlenecks: []*bottleneck{&s.uplink, &s.links[n], &c.nodeUplinks[n]}}
		}
	})
	c.t.Cleanup(s.Close)
	return s
}

func (c *slowCluster) slowDownNodes(kbits int64) {
	for n := range c.nodeUplinks {
		c.nodeUplinks[n].kbits.Store(kbits)
	}
}

// awaitLeader ends the test unless a new leadership begins in time, and has the whole state.
func (c *slowCluster) awaitLeader(within time.Duration) {
	c.t.Helper()
	began := time.Now()
	select {
	case c.leadership = <-c.leaderships:
		c.t.Logf("a leadership began after %v", time.Since(began))
	case <-time.After(within):
		c.t.Fatalf("got no leader, want one within %v", within)
	}
	for _, e := range c.state {
		if got := c.leadership.State()[e.Key]; got != e.Value {
			c.t.Fatalf("the leader has %d bytes of %s, want %d", len(got), e.Key, len(e.Value))
		}
	}
}

// setFault puts a fault between the server and all nodes, or ends it with nil.
func (s *slowServer) setFault(fault quorumtest.Fault) {
	for _, wire := range s.wires {
		wire.Set(fault)
	}
}

// The healthy server starts when the slow one has won the votes. From then on, its election timeout passes only because
// the retries of the slow server count as silence.
func TestASlowCandidateLeavesAHealthyServerATurn(t *testing.T) {
	for name, test := range map[string]struct {
		state     []quorum.Entry
		sawLeader bool
		// With a lucky election timeout, the healthy server gets in between two terms anyway. Repeats rule that out.
		repeats int
	}{
		"it could read the state slowly":  {state: leasesOf(800), sawLeader: true, repeats: 15},
		"it can never read the state":     {state: goPolicy(), sawLeader: true},
		"it has seen no other server":     {state: goPolicy()},
		"it would read for over a minute": {state: leasesOf(4000)},
	} {
		t.Run(name, func(t *testing.T) {
			for range 1 + test.repeats {
				synctest.Test(t, func(t *testing.T) {
					c := newSlowCluster(t, 3, test.state)
					if !test.sawLeader {
						c.first.setFault(quorumtest.Silence)
						time.Sleep(time.Second)
					}
					c.startWithBandwidth("slow", 500)
					time.Sleep(2 * time.Second)
					c.first.setFault(quorumtest.Silence)
					votedFor := func() string { return record(t, c.nodes[0]).VotedFor.ServerID }
					testenv.AwaitEqual(t, "the vote", "slow", votedFor)

					healthy := c.startWithBandwidth("healthy", unlimited)

					c.awaitLeader(25 * time.Second)
					if !healthy.isLeader() {
						t.Error("the slow server leads, want the healthy one")
					}
				})
			}
		})
	}
}

// The slow server hears of the new leader from one node, while its last polls of the others show a long silence.
func TestASlowServerDoesNotDeposeTheNewLeader(t *testing.T) {
	for range 10 { // The order of the polls is random.
		synctest.Test(t, func(t *testing.T) {
			c := newSlowCluster(t, 3, goPolicy())
			c.startWithBandwidth("slow", 500)
			c.first.Close()
			time.Sleep(30 * time.Second)
			c.startWithBandwidth("healthy", unlimited)
			c.awaitLeader(20 * time.Second)

			select {
			case <-c.leadership.Done():
				t.Error("the healthy leader was deposed, want it to stay")
			case <-time.After(10 * time.Second):
			}
		})
	}
}

func TestAServerThatWasSlowIsQuickAgainOnceAnotherHasLed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 3, goPolicy())
		slow := c.startWithBandwidth("slow", 500)
		c.first.Close()
		time.Sleep(time.Minute) // The slow server keeps failing to read the state.
		healthy := c.startWithBandwidth("healthy", unlimited)
		c.awaitLeader(20 * time.Second)
		slow.uplink.kbits.Store(unlimited)
		time.Sleep(5 * time.Second)

		healthy.Close()

		c.awaitLeader(time.Second)
	})
}

// Elections that fail through the nodes' fault must not delay the next one.
func TestALoneServerLeadsSoonAfterAnOutage(t *testing.T) {
	// Elections time out shortly after a multiple of 100 ms. An outage that ends just then is the next test's case.
	const shortest = 8*time.Second + 70*time.Millisecond
	for name, o := range map[string]outage{
		"all calls fail":        {},
		"all calls hang":        {hangs: true},
		"writes fail":           {calls: []string{"write"}},
		"votes and writes fail": {calls: []string{"vote", "write"}},
		"votes and writes hang": {calls: []string{"vote", "write"}, hangs: true},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s on %d nodes", name, nodes), func(t *testing.T) {
				for lasts := shortest; lasts < 40*time.Second; lasts += 3300 * time.Millisecond {
					synctest.Test(t, func(t *testing.T) {
						c := newSlowCluster(t, nodes, leasesOf(1))
						c.first.setFault(o.until(time.Now().Add(lasts)))
						time.Sleep(lasts)

						c.awaitLeader(time.Second)
					})
				}
			})
		}
	}
}

// At the end of an outage the nodes vote, but their answers are too late. A slow server sees the same, but this
// server has nobody to give way to.
func TestALoneServerLeadsSoonAfterAnOutageThatEndsWithLateVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 1, leasesOf(1))
		c.first.setFault(outage{calls: []string{"vote", "write"}, hangs: true}.until(time.Now().Add(time.Hour)))
		time.Sleep(15 * time.Second)
		voted := make(chan struct{})
		c.first.setFault(func(ctx context.Context, op string, deliver func() error) error {
			if err := deliver(); err != nil || op != "vote" {
				return err
			}
			c.first.setFault(nil)
			close(voted)
			<-ctx.Done()
			return ctx.Err()
		})
		<-voted

		c.awaitLeader(3 * time.Second) // The call times out after 2 s.
	})
}

// outage is a fault of the nodes that has nothing to do with the speed of a link.
type outage struct {
	calls []string // calls names the calls that are affected. Nil means all.
	hangs bool     // hangs says that they wait for the end of the outage. Otherwise they fail at once.
}

// until returns a fault that plays the outage up to the time end.
func (o outage) until(end time.Time) quorumtest.Fault {
	return func(ctx context.Context, op string, deliver func() error) error {
		if time.Now().After(end) || (o.calls != nil && !slices.Contains(o.calls, op)) {
			return deliver()
		}
		if !o.hangs {
			return errors.New("the node is out of order")
		}
		select {
		case <-time.After(time.Until(end)):
			return deliver()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// A batch is never split, so the slow leader would try to write this one in term after term.
func TestALeaderThatIsTooSlowForOneBatchIsReplaced(t *testing.T) {
	for range 20 { // With a lucky election timeout, the healthy server gets in between two terms anyway.
		synctest.Test(t, func(t *testing.T) {
			c := newSlowCluster(t, 3, leasesOf(10))
			c.first.uplink.kbits.Store(1000)
			c.leadership.Write(goPolicy()[:1], nil)
			time.Sleep(3 * time.Second)

			c.startWithBandwidth("healthy", unlimited)

			c.awaitLeader(20 * time.Second)
		})
	}
}

// The slow node votes first and has the newest batch, so each election that counts its vote must read from it.
func TestACandidateDoesWithoutANodeThatIsTooSlowToRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 3, goPolicy())
		next := c.startWithBandwidth("next", unlimited)
		next.links[0].kbits.Store(900)
		for _, n := range []int{1, 2} {
			next.wires[n].Set(func(_ context.Context, op string, deliver func() error) error {
				if op == "vote" {
					time.Sleep(500 * time.Millisecond)
				}
				return deliver()
			})
		}
		time.Sleep(2 * time.Second)

		// The leader's last heartbeats reach only node 0.
		c.first.wires[1].Set(quorumtest.Silence)
		c.first.wires[2].Set(quorumtest.Silence)
		time.Sleep(time.Second)
		c.first.setFault(quorumtest.Silence)

		c.awaitLeader(10 * time.Second)
	})
}

func TestSlowNodesCostASmallMultipleOfTheTimeThatTheBytesNeed(t *testing.T) {
	// At these speeds, one transfer of each state needs 6 to 9 s.
	const within = 20 * time.Second
	for name, test := range map[string]struct {
		nodes int
		kbits int64
		state []quorum.Entry
	}{
		"leases on one node":      {nodes: 1, kbits: 1000, state: leasesOf(800)},
		"leases on three nodes":   {nodes: 3, kbits: 1000, state: leasesOf(800)},
		"a policy on three nodes": {nodes: 3, kbits: 2000, state: goPolicy()},
	} {
		run := func(event string, play func(*testing.T, *slowCluster)) {
			t.Run(name+"/"+event, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newSlowCluster(t, test.nodes, test.state)
					c.slowDownNodes(test.kbits)
					play(t, c)
				})
			})
		}
		run("the server restarts", func(_ *testing.T, c *slowCluster) {
			c.first.Close()
			c.startWithBandwidth("next", unlimited)

			c.awaitLeader(within)
		})
		run("a node is emptied", func(t *testing.T, c *slowCluster) {
			c.nodes[0].Forget()
			time.Sleep(within)

			if got := len(c.nodes[0].State()); got < len(test.state) {
				t.Errorf("the node has %d entries, want at least %d", got, len(test.state))
			}
		})
		run("as much is written at once", func(t *testing.T, c *slowCluster) {
			for _, e := range test.state {
				c.leadership.Write([]quorum.Entry{e}, nil)
			}
			c.leadership.Write([]quorum.Entry{{"last", "written"}}, nil)
			time.Sleep(within)

			if got := c.nodes[0].State()["last"]; got != "written" || !c.first.isLeader() {
				t.Errorf("got last=%q and leads=%t, want written and true", got, c.first.isLeader())
			}
		})
	}
}

// TestSimulationOfSlowLinks checks that writes commit within a bound if one server and a quorum of the nodes are
// healthy, however slow the others are.
func TestSimulationOfSlowLinks(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, simulateSlowLinks)
}

func simulateSlowLinks(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	leases := leasesOf(10 << random.IntN(9))         // These are 10 kB to 2.5 MB.
	policyEntries := random.IntN(2) * random.IntN(9) // About half of the runs have none.
	state := slices.Concat(leases, goPolicy()[:policyEntries])
	c := newSlowCluster(t, []int{1, 3, 3, 5}[random.IntN(4)], state)
	slowServers := 1 + random.IntN(2)
	for i := range slowServers {
		s := c.startWithBandwidth(fmt.Sprint("slow", i), unlimited)
		time.Sleep(time.Second)
		s.slowDown(t, random)
	}
	for _, n := range random.Perm(c.size)[:random.IntN(c.size/2+1)] { // A minority of the nodes gets slow.
		c.nodeUplinks[n].kbits.Store(randomKbits(random))
		t.Logf("node %d has %d kbit/s", n, c.nodeUplinks[n].kbits.Load())
	}
	time.Sleep(3 * time.Second)

	// Each slow server may take a minute for one read. The rest is for the elections that fail before and after.
	within := 40*time.Second + time.Duration(slowServers)*time.Minute
	switch random.IntN(3) {
	case 0:
		c.first.Close()
	case 1:
		c.first.setFault(quorumtest.Silence)
	case 2: // The leader gets slow with much to write.
		c.first.slowDown(t, random)
		within += time.Minute
		for _, e := range state[random.IntN(len(state)):] {
			c.leadership.Write([]quorum.Entry{e}, nil)
		}
	}
	time.Sleep(time.Duration(random.IntN(4)) * time.Second) // The slow servers get a head start.
	c.startWithBandwidth("healthy", unlimited)

	c.awaitSteadyCommits(within)
}

// randomKbits returns a speed from one at which no poll arrives, 16 kbit/s, to one at which everything does.
func randomKbits(random *rand.Rand) int64 { return (16 + random.Int64N(16)) << random.IntN(8) }

// slowDown gives a random speed either to the whole server or to each of its links.
func (s *slowServer) slowDown(t *testing.T, random *rand.Rand) {
	if random.IntN(2) == 0 {
		s.uplink.kbits.Store(randomKbits(random))
		t.Logf("%s has %d kbit/s", s.name, s.uplink.kbits.Load())
		return
	}
	for n := range s.links {
		s.links[n].kbits.Store(randomKbits(random))
		t.Logf("%s has %d kbit/s to node %d", s.name, s.links[n].kbits.Load(), n)
	}
}

// awaitSteadyCommits ends the test unless writes begin to commit in time, and go on doing so for ten seconds. Each
// leadership that begins meanwhile must have the whole state.
func (c *slowCluster) awaitSteadyCommits(within time.Duration) {
	began := time.Now()
	var failedAt time.Duration // failedAt is the last time, since began, at which a write failed.
	for time.Since(began) < failedAt+10*time.Second {
		for len(c.leaderships) > 0 {
			c.awaitLeader(time.Second)
		}
		err := commit(c.leadership, 5*time.Second)
		if err != nil {
			failedAt = time.Since(began)
		}
		if failedAt > within {
			c.t.Fatalf("writes still fail after %v: %v: %+v", within, err, record(c.t, c.nodes[0]))
		}
		time.Sleep(500 * time.Millisecond)
	}
	c.t.Logf("steady commits after %.1f s", failedAt.Seconds())
}
