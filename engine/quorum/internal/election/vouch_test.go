package election

import (
	"slices"
	"testing"
	"time"
)

// After a loss of data, the last leader skips the pause of grants if its known servers vouch that no other server (a
// "rival") has led. A known server vouches as a "witness", by a report to a node whose vote it has seen. These tests
// share three values with election_test.go: term is the candidate's term, 10, and older and newer are batches of the
// terms 5 and 6.

// vouchedFor returns an election on three empty nodes that barely meets each condition for skipping the pause. The
// known servers p and q are witnesses on two nodes each, and the last rival led one term before the candidate began.
func vouchedFor() Snapshot {
	s := Snapshot{
		ID: "self", CampaignTerm: term, Own: newer, Newest: newer, OwnLongest: time.Hour,
		Tenure: Tenure{
			Since: older.Term, SinceCommit: 2 * time.Minute, ListsFollowers: true, KnownServers: []string{"p", "q"},
		},
	}
	for i, witnesses := range []string{"p q self", "p", "q"} {
		report := Report{
			SawState: true, OfferedTerm: newer.Term, NewestTerm: newer.Term,
			WitnessTerm: term, Witnesses: witnesses, RivalTerm: older.Term - 1,
		}
		s.Nodes = append(s.Nodes, Node{Name: "abc"[i : i+1], Up: true, Report: report, VoteState: VoteState{Term: term}})
	}
	return s
}

func TestEachConditionIsNeededToSkipThePause(t *testing.T) {
	if plan, _ := PlanTakeover(vouchedFor()); !plan.SkipsPause || plan.Lost || plan.Pause != 0 || plan.Base != newer {
		t.Fatalf("got the plan %+v, want one that skips the pause with the state in memory", plan)
	}
	for name, change := range map[string]func(*Snapshot){
		"it saw a newer batch":            func(s *Snapshot) { s.Newest.Number++ },
		"its last commit is too old":      func(s *Snapshot) { s.Tenure.SinceCommit++ },
		"it lists no followers":           func(s *Snapshot) { s.Tenure.ListsFollowers = false },
		"a newer state is offered":        func(s *Snapshot) { s.Nodes[1].Report.OfferedTerm++ },
		"a server saw a newer term":       func(s *Snapshot) { s.Nodes[1].Report.NewestTerm++ },
		"a rival led in its terms":        func(s *Snapshot) { s.Nodes[1].Report.RivalTerm++ },
		"a batch contradicts it":          func(s *Snapshot) { s.Nodes[1].VoteState.Contradicts = true },
		"a known server reached only one": func(s *Snapshot) { s.Nodes[1].Report.Witnesses = "pp" },
		"a report is before the vote":     func(s *Snapshot) { s.Nodes[1].Report.WitnessTerm-- },
		"a node is given up": func(s *Snapshot) {
			s.Tenure.KnownServers = nil
			s.Nodes[2] = Node{Name: "c", GivenUp: true}
		},
	} {
		s := vouchedFor()
		change(&s)
		plan, _ := PlanTakeover(s)
		if plan.SkipsPause || !plan.Lost || plan.Pause != time.Hour || plan.LossReason == "" {
			t.Errorf("%s: got the plan %+v, want a loss with its reason, and a pause of 1h", name, plan)
		}
	}
}

// commits returns a commit for each vote. The TTL in minutes equals the term, so a pause shows which commit caused it.
func commits(votes ...Vote) (list []Commit) {
	for _, vote := range votes {
		list = append(list, Commit{vote, time.Duration(vote.Term) * time.Minute})
	}
	return list
}

// The witness "self" saw these commits in this order. If it led last itself, it names the term of the election, which
// always causes a pause.
func TestAWitnessNamesTheNewestTermOfAnotherLeader(t *testing.T) {
	for _, test := range []struct {
		saw  []Commit
		want int64
	}{
		{nil, 0},
		{commits(Vote{5, "candidate"}), 0},
		{commits(Vote{3, "self"}, Vote{4, "other"}, Vote{5, "candidate"}), 4},
		{commits(Vote{7, "self"}, Vote{5, "candidate"}), 7},
		{commits(Vote{5, "candidate"}, Vote{2, "self"}), term},
	} {
		if got := RivalTerm("self", test.saw, Vote{term, "candidate"}); got != test.want {
			t.Errorf("after %v: got %d, want %d", test.saw, got, test.want)
		}
	}
}

// Leader A skipped a pause in term 30, believing that it alone had led since term 10. A server that saw another leader
// commit in those terms, or saw the terms go back, asks for a pause of that commit's TTL. It must ask only once.
func TestOnlyACommitThatASkippedPauseHidesIsOwedAPause(t *testing.T) {
	for _, test := range []struct {
		name string
		saw  []Commit
		want time.Duration
	}{
		{"a new server", nil, 0},
		{"a follower", commits(Vote{9, "before"}, Vote{10, "A"}, Vote{30, "A"}, Vote{31, "after"}), 0},
		{"a follower that slept", commits(Vote{10, "A"}, Vote{31, "after"}), 0},
		{"a stranger", commits(Vote{20, "X"}), 20 * time.Minute},
		{"the first term, repeated", commits(Vote{10, "X"}), 10 * time.Minute},
		{"the last term, repeated", commits(Vote{30, "X"}), 30 * time.Minute},
		{"a term that ran ahead", commits(Vote{40, "X"}, Vote{30, "A"}), 40 * time.Minute},
		{"a term that ran ahead of a later one", commits(Vote{40, "X"}, Vote{35, "A"}), 40 * time.Minute},
		{"no leases", []Commit{{Vote: Vote{20, "X"}}}, time.Millisecond}, // Budgets may still have been spent.
	} {
		events := []RecoveryEvent{{Leader: "A", Since: 10, Term: 30}}
		others := RecordHiddenCommits(events, test.saw)
		if got := UncoveredTTL(events); got != test.want {
			t.Errorf("%s: %v are owed, want %v", test.name, got, test.want)
		}
		later := []RecoveryEvent{{Leader: "A", Since: 10, Term: 30}}
		RecordHiddenCommits(later, others)
		if got := UncoveredTTL(later); got != 0 {
			t.Errorf("%s: %v are owed a second time, want nothing", test.name, got)
		}
	}
}

// Both lists have the terms 0 to 11, in opposite orders. A merge keeps the newest eight, with the larger of each value.
func TestServersAgreeOnTheNewestEventsInAnyOrder(t *testing.T) {
	var mine, theirs, want []RecoveryEvent
	for term := range int64(12) {
		mine = append(mine, RecoveryEvent{Leader: "A", Term: term, Owed: time.Hour})
		theirs = append(theirs, RecoveryEvent{Leader: "A", Term: 11 - term, Owed: time.Minute, Paid: time.Minute})
		if term >= 4 {
			want = append(want, RecoveryEvent{Leader: "A", Term: term, Owed: time.Hour, Paid: time.Minute})
		}
	}
	for _, got := range [][]RecoveryEvent{MergeEvents(mine, theirs), MergeEvents(theirs, mine)} {
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}

// An old primary is a Redis from which the node's address has moved. A server waits for DNS to lead it to the new one,
// unless the other nodes are an intact quorum.
func TestAPrimaryThatWasLeftDelaysOnlyAColdStart(t *testing.T) {
	oldPrimary, intact := Node{Up: true, OldPrimary: true}, Node{Up: true, Intact: true}
	for _, test := range []struct {
		nodes []Node
		want  Reason
	}{
		{[]Node{oldPrimary, intact, intact}, NoLeader},
		{[]Node{oldPrimary, oldPrimary, intact}, Wait},
	} {
		if got := ShouldCampaign(Snapshot{Nodes: test.nodes}); got != test.want {
			t.Errorf("with the nodes %+v: got %q, want %q", test.nodes, got, test.want)
		}
	}
}
