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

// These tests are about how soon a leader is replaced. cluster.start starts a server with one wire to each node, on
// which a test can set a fault. Silence on all wires stands for a crash, whereas Close hands the leadership over. Among
// the calls on a wire, "put" sends a part of a reload, which is a whole state.

// latency delays each call by a round-trip time, give or take a tenth. A new connection takes two round trips more, and
// a page of the state takes perPage more.
func latency(rtt, perPage time.Duration) quorumtest.Fault {
	return func(_ context.Context, op string, deliver func() error) error {
		time.Sleep(rtt*4/10 + rand.N(rtt/5))
		replyDelay := rtt / 2
		switch op {
		case "connect":
			replyDelay += 2 * rtt
		case "read":
			replyDelay += perPage
		}
		defer time.Sleep(replyDelay)
		return deliver()
	}
}

// withLatency puts the latency on a server's calls to all nodes.
func withLatency(rtt, perPage time.Duration) func(*quorum.Config) {
	return func(cfg *quorum.Config) {
		for _, node := range cfg.Nodes {
			node.(*quorumtest.Wire).Set(latency(rtt, perPage))
		}
	}
}

// sendLeadershipsTo sends the leaderships of several servers to one channel.
func sendLeadershipsTo(leaderships chan *quorum.Leadership) func(*quorum.Config) {
	return func(cfg *quorum.Config) {
		cfg.Lead = func(leadership *quorum.Leadership) {
			leaderships <- leadership
			<-leadership.Done()
		}
	}
}

// fillerEntries returns n entries, which only make the state large.
func fillerEntries(n int) (entries []quorum.Entry) {
	for i := range n {
		entries = append(entries, quorum.Entry{Key: "ballast/" + strconv.Itoa(i), Value: "x"})
	}
	return entries
}

// cutOffNodeByNode silences a leader's wires between its writes, so that each node has one batch more than the last.
func (r *server) cutOffNodeByNode(leadership *quorum.Leadership) {
	for _, wire := range r.wires {
		leadership.Write(nil, nil)
		synctest.Wait()
		wire.Set(quorumtest.Silence)
	}
}

func TestALargeStateFailsOverQuicklyOnASlowNetwork(t *testing.T) {
	testenv.Long(t)
	const ms = time.Millisecond
	for _, test := range []struct {
		name               string
		rtt, perPage       time.Duration
		entries, followers int
		within             time.Duration
	}{
		{name: "a very large state", rtt: 40 * ms, entries: 100_000, followers: 2, within: 4 * time.Second},
		{name: "one distant follower", rtt: 150 * ms, entries: 20_000, followers: 1, within: 7 * time.Second},
		{name: "two distant followers", rtt: 150 * ms, entries: 20_000, followers: 2, within: 7 * time.Second},
		{name: "five distant followers", rtt: 150 * ms, entries: 20_000, followers: 5, within: 7 * time.Second},
		{
			name: "reading takes longer than the election timeout",
			rtt:  10 * ms, perPage: time.Second, entries: 10_000, followers: 2, within: 15 * time.Second,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				leaderships := make(chan *quorum.Leadership, 100)
				old := c.start("old")
				defer old.Close()
				leadership := old.awaitLeadership(t)
				write(t, leadership, fillerEntries(test.entries)...)
				for i := range test.followers {
					latency := withLatency(test.rtt, test.perPage)
					defer c.start(fmt.Sprint("r", i), latency, sendLeadershipsTo(leaderships)).Close()
					time.Sleep(rand.N(250 * ms))
				}
				time.Sleep(2 * time.Second)

				old.cutOffNodeByNode(leadership) // So one node must be reloaded, too.
				killed := time.Now()

				select {
				case next := <-leaderships:
					t.Log(time.Since(killed))
					if got := len(next.State()); got < test.entries {
						t.Errorf("%d entries are left, want at least %d", got, test.entries)
					}
				case <-time.After(test.within):
					t.Fatal("no leader within", test.within)
				}
				time.Sleep(5 * time.Second)
				if len(leaderships) > 0 {
					t.Error("the new leader was replaced")
				}
			})
		})
	}
}

// SetSolo(true) tells the nodes that no follower is connected to the leader. Another server then takes over within
// 5 s. Each server tries that only once, or servers that cannot reach each other would take turns for ever.
func TestALeaderIsReplacedOnlyIfNobodyReachesItAndNotForEver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		leaderships := make(chan *quorum.Leadership, 100)
		for _, name := range []string{"a", "b"} {
			defer c.start(name, sendLeadershipsTo(leaderships)).Close()
			time.Sleep(2 * time.Second)
		}
		leadership := <-leaderships
		for range 2 { // A leader that is reached again makes room for a second round of attempts.
			leadership.SetSolo(false)
			time.Sleep(time.Minute)
			if len(leaderships) > 0 {
				t.Fatal("a leader that is reached was replaced")
			}

			// Each of the two servers takes over once from a leader that nobody reaches.
			for range 2 {
				leadership.SetSolo(true)
				time.Sleep(5 * time.Second)
				if len(leaderships) != 1 {
					t.Fatalf("%d servers took over, want 1", len(leaderships))
				}
				leadership = <-leaderships
				if leadership.Why() != "unreachable" {
					t.Errorf("the cause of the election is %q, want unreachable", leadership.Why())
				}
			}

			leadership.SetSolo(true)
			time.Sleep(time.Minute)
			if len(leaderships) > 0 {
				t.Fatal("servers that do not reach each other go on taking turns")
			}
		}
	})
}

// No server reaches the other, so each leader sets the mark. a leads first. Only callers that still arrive count,
// since a may have had callers until it was cut off.
func TestAServerThatCallersReachGetsOneMoreChallenge(t *testing.T) {
	for _, test := range []struct{ callersReach, wantLeaders string }{
		{callersReach: "", wantLeaders: "aba"},
		{callersReach: "a", wantLeaders: "aba"},
		{callersReach: "b", wantLeaders: "abab"},
		{callersReach: "ab", wantLeaders: "ababa"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 3)
			leaders := make(chan string, 100)
			servers := map[rune]*server{}
			for _, name := range "ab" {
				servers[name] = c.start(string(name), func(cfg *quorum.Config) {
					cfg.Lead = func(leadership *quorum.Leadership) {
						leaders <- string(name)
						leadership.SetSolo(true)
						<-leadership.Done()
					}
				})
				defer servers[name].Close()
				servers[name].NoteCaller()
				time.Sleep(2 * time.Second)
			}

			for range 60 {
				for _, name := range test.callersReach {
					servers[name].NoteCaller()
				}
				time.Sleep(time.Second)
			}

			got := ""
			for len(leaders) > 0 {
				got += <-leaders
			}
			if got != test.wantLeaders {
				t.Errorf("callers reach %q: the leaders were %s, want %s", test.callersReach, got, test.wantLeaders)
			}
		})
	}
}

// A follower calls Suspect if the leader's port refuses it, which cuts its election timeout to 250 ms at most. A living
// leader calls Reassure, which writes often enough even for that timeout.
func TestASuspectedLeaderIsReplacedQuicklyUnlessItKeepsWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		a := c.start("a")
		defer a.Close()
		leadership := a.awaitLeadership(t)
		b := c.start("b")
		defer b.Close()
		time.Sleep(2 * time.Second)
		leader, _ := b.Leader()

		b.Suspect(leader)
		leadership.Reassure()
		time.Sleep(time.Minute)
		if len(b.leaderships) > 0 {
			t.Fatal("a leader that writes was replaced")
		}

		for _, wire := range a.wires {
			wire.Set(quorumtest.Silence)
		}
		b.Suspect(leader)
		time.Sleep(300 * time.Millisecond)
		if len(b.leaderships) == 0 {
			t.Error("a dead leader was not replaced")
		}
	})
}

func TestASplitVoteIsRepeatedSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3)
		leaderships := make(chan *quorum.Leadership, 100)
		old := c.start("old")
		old.awaitLeadership(t)
		for i := range 3 { // Each server is nearest to another node, and so gets one vote.
			r := c.start(fmt.Sprint("r", i), sendLeadershipsTo(leaderships))
			defer r.Close()
			for n, wire := range r.wires {
				wire.Set(func(_ context.Context, op string, deliver func() error) error {
					if op == "vote" {
						time.Sleep(time.Duration(1+(n+i)%3) * time.Millisecond)
					}
					return deliver()
				})
			}
		}
		time.Sleep(2 * time.Second)

		old.Close()
		time.Sleep(500 * time.Millisecond) // This is well below the election timeout of 1.5 s.

		if len(leaderships) != 1 {
			t.Errorf("%d leaders, want 1", len(leaderships))
		}
	})
}

// Several servers lead in turn and are cut off, and then the nodes lose everything. Each server takes its own state
// for the newest. A reload of 6,000 entries takes seconds here, so none would finish if the others kept campaigning.
func TestFormerLeadersDoNotInterruptEachOthersColdStart(t *testing.T) {
	const ms = time.Millisecond
	for _, test := range []struct {
		name           string
		leaders        int
		rtt            time.Duration
		sending, reply time.Duration // These delay each part of a reload, before and after the node takes it.
	}{
		{name: "two leaders with slow replies", leaders: 2, rtt: 40 * ms, reply: 900 * ms},
		{name: "two distant leaders with slow replies", leaders: 2, rtt: 150 * ms, reply: 900 * ms},
		{name: "two near leaders that send slowly", leaders: 2, rtt: 2 * ms, sending: 900 * ms},
		{name: "three leaders that send slowly", leaders: 3, rtt: 40 * ms, sending: 900 * ms},
		{name: "three distant leaders that send slowly", leaders: 3, rtt: 150 * ms, sending: 900 * ms},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				leaderships := make(chan *quorum.Leadership, 100)
				slowReload := func(ctx context.Context, op string, deliver func() error) error {
					if op == "put" {
						time.Sleep(test.sending)
						defer time.Sleep(test.reply)
					}
					return latency(test.rtt, 0)(ctx, op, deliver)
				}
				var former []*server
				for i := range test.leaders {
					r := c.start(fmt.Sprint("r", i), sendLeadershipsTo(leaderships))
					defer r.Close()
					write(t, <-leaderships, fillerEntries(6000)...)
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
				case <-leaderships:
				case <-time.After(30 * time.Second):
					t.Errorf("nobody leads after 30s: %+v", former[0].Nodes())
				}
			})
		})
	}
}

// While the winner reads the state, a node with a newer batch becomes usable. Starting over would double the outage.
func TestANodeThatRefusedItsVoteDoesNotMakeTheWinnerReadTheStateTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rtt, perPage = 10 * time.Millisecond, time.Second
		c := newCluster(t, 3)
		old := c.start("old")
		defer old.Close()
		leadership := old.awaitLeadership(t)
		write(t, leadership, fillerEntries(10_000)...)
		next := c.start("next", withLatency(rtt, perPage))
		defer next.Close()
		time.Sleep(2 * time.Second)

		// The last node has the newest batch, which was never committed, and it acts as if a rival had its vote.
		old.cutOffNodeByNode(leadership)
		killed := time.Now()
		next.wires[2].Set(func(_ context.Context, op string, deliver func() error) error {
			if op == "vote" {
				return quorum.ErrRefused
			}
			return deliver()
		})
		time.Sleep(5 * time.Second)
		next.wires[2].Set(latency(rtt/5, perPage))

		leadership = next.awaitLeadership(t)
		if took := time.Since(killed); took > 15*time.Second {
			t.Errorf("the failover took %v, want at most 15s, which is enough to read the state once", took)
		}

		// The late node has joined, so the leader can do without another one.
		time.Sleep(5 * time.Second)
		next.wires[0].Set(quorumtest.Silence)
		write(t, leadership, fillerEntries(1)...)
	})
}

// beginHandover stops a leader, and returns while its successor has the votes and reads the state. The follower
// late has not polled since, so its next poll shows both the resignation and the new vote.
func (c *cluster) beginHandover() (successor, late *server) {
	old := c.start("old")
	old.awaitLeadership(c.t)
	successor = c.start("successor", withLatency(time.Millisecond, time.Second))
	late = c.start("late")
	synctest.Sleep(time.Second)
	resumesAt := time.Now().Add(600 * time.Millisecond)
	for _, wire := range late.wires {
		wire.Set(outage{hangs: true}.until(resumesAt))
	}
	old.Close()
	time.Sleep(500 * time.Millisecond)
	return successor, late
}

func TestAFollowerThatSeesAResignationLateLeavesTheSuccessorAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		successor, late := newCluster(t, 3).beginHandover()
		defer successor.Close()
		defer late.Close()

		time.Sleep(10 * time.Second)

		if len(successor.leaderships) != 1 || len(late.leaderships) != 0 {
			t.Errorf("the successor led %d times and the late follower %d times, want 1 and 0",
				len(successor.leaderships), len(late.leaderships))
		}
	})
}

// The successor dies before it leads. Its votes delay a follower by at most one election timeout, and a new server not
// at all.
func TestASuccessorThatDiesInAHandoverIsReplaced(t *testing.T) {
	for name, test := range map[string]struct {
		restarts bool
		within   time.Duration
	}{
		"by a follower":   {within: 3 * time.Second},
		"by a new server": {restarts: true, within: 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 3)
				successor, next := c.beginHandover()
				defer successor.Close()
				defer next.Close()

				for _, wire := range successor.wires {
					wire.Set(quorumtest.Silence)
				}
				if test.restarts {
					next.Close()
					next = c.start("new")
					defer next.Close()
				}
				began := time.Now()
				next.awaitLeadership(t)

				if took := time.Since(began); took > test.within {
					t.Errorf("the election took %v, want at most %v", took, test.within)
				}
			})
		})
	}
}
