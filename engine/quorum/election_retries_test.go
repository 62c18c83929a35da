package quorum

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests show a server one record after another, and check each rule of election_slow.go and election_failover.go
// alone. Whole clusters, whose timeouts are random, are in election_sick_test.go and election_failover_test.go.

// openSelf returns the server "self" on these nodes. It holds an election only when a test calls Elect.
func openSelf(t *testing.T, nodes ...Node) *Server {
	r, err := OpenByHand(Config{
		ID: "self", Announce: "http://self", Nodes: nodes, Lead: func(leadership *Leadership) { <-leadership.Done() },
		Now: func() time.Duration { return time.Duration(time.Now().UnixNano()) },
	})
	testenv.NoError(t, err)
	synctest.Wait()
	return r
}

func threeNodes() []Node { return []Node{NewMemory("a"), NewMemory("b"), NewMemory("c")} }

// stoppedFollower returns a server on three nodes that polls none of them. It has seen the server "old" write the
// batches 1 and 2 in term 5.
func stoppedFollower(t *testing.T) *Server {
	r := openSelf(t, threeNodes()...)
	r.Close()
	show(r.nodeConns, voteFor("old", 5), batchOf(5, 1), batchOf(5, 2))
	return r
}

// nodeChange is what happens to a node between two polls.
type nodeChange func(*Record)

func voteFor(server string, term int64) nodeChange {
	return func(r *Record) { r.VotedFor = Vote{Term: term, ServerID: server} }
}

func batchOf(term, number int64) nodeChange {
	return func(r *Record) { r.Last = Last{Term: term, Number: number} }
}

func onePart(r *Record) { r.Parts++ }

func noChange(*Record) {}

// afterLoss makes the poll show a node that has lost data. The next poll shows an intact node again.
func afterLoss(change nodeChange) nodeChange {
	return func(r *Record) {
		change(r)
		r.Intact = false
	}
}

// polledAfter makes the poll come so long after the last one.
func polledAfter(gap time.Duration, change nodeChange) nodeChange {
	return func(r *Record) {
		time.Sleep(gap - pollEvery)
		change(r)
	}
}

// show has each nodeConn observe each change in a poll of its own.
func show(nodeConns []*nodeConn, changes ...nodeChange) {
	for _, change := range changes {
		time.Sleep(pollEvery)
		record := nodeConns[0].record
		record.Intact = true
		record.Time = time.Unix(1, 0) // A later clock would decide the next term.
		change(&record)
		for _, nc := range nodeConns {
			nc.observe(record)
		}
	}
}

func TestWhichChangesRestartTheElectionTimeout(t *testing.T) {
	const ms = time.Millisecond
	b6, b7, b8, c8 := voteFor("b", 6), voteFor("b", 7), voteFor("b", 8), voteFor("c", 8)
	type changes = []nodeChange
	for _, test := range []struct {
		lastChange string
		changes    changes
		restarts   bool
	}{
		{"none", changes{noChange}, false},
		{"the leader's new term", changes{voteFor("old", 6)}, true},
		{"the leader's second term without a batch", changes{voteFor("old", 6), voteFor("old", 7)}, false},

		{"a candidate's first term", changes{b6}, true},
		{"a heartbeat in its first term", changes{b6, onePart}, true},
		{"the first batch of its first term", changes{b6, batchOf(6, 3)}, true},
		{"its retry", changes{b6, b7}, false},
		{"its retry after an idle poll", changes{b6, noChange, b7}, false},
		{"its retry after a heartbeat", changes{b6, onePart, b7}, false},
		{"its retry after only one batch", changes{b6, batchOf(6, 3), b7}, false},
		{"its second retry", changes{b6, b7, b8}, false},
		{"a heartbeat in its retry", changes{b6, b7, onePart}, false},
		{"the first batch of its retry", changes{b6, b7, batchOf(7, 3)}, false},
		{"the second batch of its retry", changes{b6, b7, batchOf(7, 3), batchOf(7, 4)}, true},
		{"a new term after that batch", changes{b6, b7, batchOf(7, 3), batchOf(7, 4), b8}, true},

		{"a second candidate", changes{b6, c8}, true},
		{"a second candidate after the retry of the first", changes{b6, b7, c8}, true},
		{"a heartbeat of that candidate", changes{b6, b7, c8, onePart}, true},
		{"the retry of that candidate", changes{b6, b7, c8, voteFor("c", 9)}, false},
		{"the first candidate after the second", changes{b6, b7, c8, voteFor("b", 9)}, true},
		{"this server's own retry", changes{voteFor("self", 6), voteFor("self", 7)}, true},

		{"a retry that is polled after 500 ms", changes{b6, polledAfter(500*ms, b7)}, false},
		{"a retry that is polled later", changes{b6, polledAfter(501*ms, b7)}, true},
		{"a second retry that is polled later", changes{b6, b7, polledAfter(501*ms, b8)}, true},
		{"the retry after a late poll", changes{b6, polledAfter(501*ms, b7), b8}, false},

		{"a retry on a node that has lost data", changes{b6, afterLoss(b7)}, true},
		{"a retry on a node that was just reloaded", changes{afterLoss(b6), b7}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := stoppedFollower(t)

			show(r.nodeConns, test.changes...)

			if silence := r.snapshot().Nodes[0].Silence; (silence == 0) != test.restarts {
				t.Errorf("%s: got a silence of %v, want that the timeout restarts: %t",
					test.lastChange, silence, test.restarts)
			}
		})
	}
}

// A failed term lengthens the election timeout, and a new candidate makes the others poll often.
func TestAnotherServersRetryIsNoFailedTermAndHurriesNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := stoppedFollower(t)
		type result struct {
			failedTerms int
			hurries     bool
		}
		for _, step := range []struct {
			vote Vote
			want result
		}{
			{Vote{Term: 6, ServerID: "b"}, result{1, true}},
			{Vote{Term: 7, ServerID: "b"}, result{1, false}},
			{Vote{Term: 8, ServerID: "c"}, result{2, true}},
			{Vote{Term: 9, ServerID: "self"}, result{3, true}},
			{Vote{Term: 10, ServerID: "self"}, result{4, true}},
		} {
			show(r.nodeConns, voteFor(step.vote.ServerID, step.vote.Term))

			if got := (result{r.snapshot().FailedTerms, time.Since(r.fastPollsSince) == 0}); got != step.want {
				t.Errorf("after the vote %+v: got %+v, want %+v", step.vote, got, step.want)
			}
		}
	})
}

// The server b has the votes of term 6 on all nodes, and those of term 7 on some.
func TestACandidateSkipsFiveTermsIfAQuorumShowsARetry(t *testing.T) {
	for name, test := range map[string]struct {
		retried, down     int
		ownTerm, wantTerm int64
	}{
		"no node":                       {wantTerm: 7},
		"one node":                      {retried: 1, wantTerm: 8},
		"two nodes":                     {retried: 2, wantTerm: 13},
		"three nodes":                   {retried: 3, wantTerm: 13},
		"two nodes, of which one is up": {retried: 2, down: 1, wantTerm: 8},
		"it has asked for a later term": {retried: 3, ownTerm: 20, wantTerm: 21},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := stoppedFollower(t)
			show(r.nodeConns, voteFor("b", 6))
			if test.retried > 0 {
				show(r.nodeConns[:test.retried], voteFor("b", 7))
			}
			for _, nc := range r.nodeConns[:test.down] {
				nc.markDisconnected(context.DeadlineExceeded)
			}

			r.Elect(t.Context(), test.ownTerm+1)

			if asked := r.nodeConns[2].voteState.requestedTerm; asked != test.wantTerm {
				t.Errorf("%s: it asks for the term %d, want %d", name, asked, test.wantTerm)
			}
		})
	}
}

// The first election is a cold start, which needs every node. For the second, two nodes suffice.
func TestASlowNodeIsAskedOnlyIfItIsNeededAndIsForgivenByACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := threeNodes()
		for _, want := range [][]string{{"a", "b", "c"}, {"b", "c"}} {
			r := openSelf(t, nodes...)
			r.mu.Lock()
			r.slowNodes = []string{"a"}
			r.mu.Unlock()

			r.Elect(t.Context(), 1)
			synctest.Wait()

			r.mu.Lock()
			var voters []string
			for _, nc := range r.nodeConns {
				if nc.voteState.term != 0 {
					voters = append(voters, nc.status.Name)
				}
			}
			if !slices.Equal(voters, want) || len(r.slowNodes) > 0 {
				t.Errorf("got the voters %q and then the slow nodes %q, want %q and none", voters, r.slowNodes, want)
			}
			r.mu.Unlock()
			r.Close()
		}
	})
}

func TestAServerHasOneChallengeAndASecondIfCallersReachIt(t *testing.T) {
	type rights struct{ mayChallenge, isSecond bool }
	for _, test := range []struct {
		challenges int
		hasCaller  bool
		announce   string
		want       rights
	}{
		{0, false, "http://self", rights{true, false}},
		{0, true, "http://self", rights{true, false}},
		{1, false, "http://self", rights{false, true}},
		{1, true, "http://self", rights{true, true}},
		{2, false, "http://self", rights{false, true}},
		{2, true, "http://self", rights{false, true}},
		{0, true, "", rights{false, false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := stoppedFollower(t)
			r.cfg.Announce = test.announce
			r.challenges = test.challenges
			if test.hasCaller {
				r.NoteCaller()
			}

			s := r.snapshot()

			if got := (rights{s.MayChallenge, s.HasChallenged}); got != test.want {
				t.Errorf("%+v: got %+v", test, got)
			}
		})
	}
}

func TestChallengesAreForgottenOnceALeaderHasWrittenWithFollowersForTenSeconds(t *testing.T) {
	for name, test := range map[string]struct {
		leader         string
		lastPoll       nodeChange
		wantChallenges int
	}{
		"after 10 s":        {"5 old", polledAfter(10*time.Second, batchOf(5, 3)), 0},
		"sooner":            {"5 old", polledAfter(10*time.Second-time.Millisecond, batchOf(5, 3)), 2},
		"without a batch":   {"5 old", polledAfter(time.Minute, noChange), 2},
		"without followers": {soloMark + "5 old", polledAfter(time.Minute, batchOf(5, 3)), 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := stoppedFollower(t)
			r.challenges = 2

			show(r.nodeConns[:1], func(r *Record) { r.Leader = test.leader }, test.lastPoll)

			if r.challenges != test.wantChallenges {
				t.Errorf("%s: got %d challenges, want %d", name, r.challenges, test.wantChallenges)
			}
		})
	}
}
