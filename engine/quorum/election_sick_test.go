package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// A sick server still reaches the nodes and gets their votes, but some of its calls fail or are slow. These tests
// measure for how long that stops commits. They use the cluster of election_slow_test.go.

// sickRuns is how often each case runs, because the election timeouts and the order of the polls are random.
const sickRuns = 5

var errReset = errors.New("connection reset")

// resetAt fails each call of one kind before it arrives.
func resetAt(kind string) quorumtest.Fault {
	return func(_ context.Context, op string, deliver func() error) error {
		if op == kind {
			return errReset
		}
		return deliver()
	}
}

// resetAfter fails each call of one kind after the node has applied it.
func resetAfter(kind string) quorumtest.Fault {
	return func(_ context.Context, op string, deliver func() error) error {
		if err := deliver(); err != nil || op != kind {
			return err
		}
		return errReset
	}
}

// hangAt lets each call of one kind time out.
func hangAt(kind string) quorumtest.Fault {
	return func(ctx context.Context, op string, deliver func() error) error {
		if op == kind {
			return quorumtest.Silence(ctx, op, deliver)
		}
		return deliver()
	}
}

// addFollower starts a healthy server at a random moment, and gives it the time to see the leader.
func (c *slowCluster) addFollower(name string) *slowServer {
	time.Sleep(rand.N(time.Second))
	s := c.startWithBandwidth(name, unlimited)
	time.Sleep(2*time.Second + rand.N(time.Second))
	return s
}

// longestPause writes for a while through each server that takes itself for the leader, and returns the longest time
// without a commit.
func (c *slowCluster) longestPause(during time.Duration) (longest time.Duration) {
	leaderships := []*quorum.Leadership{c.leadership}
	commits := make(chan time.Time, 1000)
	last := time.Now()
	for end := last.Add(during); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for len(c.leaderships) > 0 {
			leaderships = append(leaderships, <-c.leaderships)
		}
		for _, leadership := range leaderships {
			leadership.Write(nil, func() { commits <- time.Now() })
		}
		for len(commits) > 0 {
			at := <-commits
			longest = max(longest, at.Sub(last))
			last = at
		}
	}
	return max(longest, time.Since(last))
}

// The median counts, because the healthy server's election can collide with a retry, and then takes another timeout.
func TestASickServerGivesWayToAHealthyOne(t *testing.T) {
	sickLeader := func(fault quorumtest.Fault) func(*slowCluster) {
		return func(c *slowCluster) {
			c.addFollower("healthy")
			c.first.setFault(fault)
		}
	}
	// The leader crashes, so the sick follower campaigns. The pause counts from the start of a healthy server.
	sickCandidate := func(fault quorumtest.Fault) func(*slowCluster) {
		return func(c *slowCluster) {
			c.addFollower("sick").setFault(fault)
			time.Sleep(3 * time.Second)
			c.first.setFault(quorumtest.Silence)
			time.Sleep(3 * time.Second)
			c.startWithBandwidth("healthy", unlimited)
		}
	}
	for _, test := range []struct {
		name     string
		play     func(*slowCluster)
		pauseMax time.Duration
	}{
		{"the leader is reset before each write", sickLeader(resetAt("write")), 3 * time.Second},
		{"the leader is reset after each write", sickLeader(resetAfter("write")), 3 * time.Second},
		{"the writes of the leader hang", sickLeader(hangAt("write")), 6 * time.Second},
		{"a candidate is reset at each read", sickCandidate(resetAt("read")), 3 * time.Second},
		{"the reads of a candidate hang", sickCandidate(hangAt("read")), 6 * time.Second},
		{"a candidate is 600 ms away", sickCandidate(latency(600*time.Millisecond, 0)), 6 * time.Second},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s, with %d nodes", test.name, nodes), func(t *testing.T) {
				const observed = 15 * time.Second
				var pauses []time.Duration
				for range sickRuns {
					synctest.Test(t, func(t *testing.T) {
						c := newSlowCluster(t, nodes, leasesOf(1))
						test.play(c)

						pauses = append(pauses, c.longestPause(observed))
					})
				}

				slices.Sort(pauses)
				if pauses[sickRuns/2] > test.pauseMax || slices.Max(pauses) >= observed {
					t.Errorf("commits paused for %v, want a median of at most %v, and an end of each pause within %v",
						pauses, test.pauseMax, observed)
				}
			})
		}
	}
}

// The sick leader takes a new term four times a second. The healthy server's requests for votes take 400 ms, so the
// term after the last one that it has seen is always taken when they arrive.
func TestAHealthyServerOutbidsTheRetriesOfASickOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSlowCluster(t, 3, leasesOf(1))
		c.addFollower("healthy").setFault(func(_ context.Context, op string, deliver func() error) error {
			if op == "vote" {
				time.Sleep(400 * time.Millisecond)
			}
			return deliver()
		})

		c.first.setFault(resetAt("write"))

		c.awaitLeader(time.Minute)
	})
}

// A node that keeps dropping out makes the leader take a new term every second. The leader commits in each of them, so
// those terms are no retries.
func TestALeaderThatKeepsTakingNewTermsStays(t *testing.T) {
	const ms = time.Millisecond
	for _, followerDistance := range []time.Duration{ms, 400 * ms, 700 * ms, 800 * ms, 850 * ms, 900 * ms} {
		synctest.Test(t, func(t *testing.T) {
			c := newSlowCluster(t, 3, leasesOf(1))
			c.addFollower("follower").setFault(latency(followerDistance, 0))

			c.first.wires[0].Set(resetAt("write"))

			select {
			case <-c.leadership.Done():
				t.Errorf("a follower that is %v away deposed the leader, want it to stay", followerDistance)
			case <-time.After(time.Minute):
			}
		})
	}
}
