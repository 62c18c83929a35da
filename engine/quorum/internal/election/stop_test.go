package election

import (
	"testing"
	"time"
)

// Three nodes have restarted from snapshots that end with a clean stop, and the candidate has restarted too. Each case
// changes what the candidate finds.
func TestWhatAColdStartConcludesFromAStopAndFromWitnesses(t *testing.T) {
	onNodes := func(count int, change func(*Node)) func(*Snapshot) {
		return func(s *Snapshot) {
			for i := range count {
				change(&s.Nodes[i])
			}
		}
	}
	crash := onNodes(3, func(n *Node) { n.NamesLeader = true })
	crashAnd := func(change func(*Snapshot)) func(*Snapshot) {
		return func(s *Snapshot) {
			crash(s)
			change(s)
		}
	}
	report := func(r Report) func(*Snapshot) { return onNodes(1, func(n *Node) { n.Report = r }) }
	lag := func(n *Node) { n.VoteState.Last = Batch{Term: 4, Number: 2} }
	doNotAttest := func(n *Node) { n.AttestsStop = false }
	const limitsPause = 30 * time.Second

	for _, c := range []struct {
		name         string
		change       func(*Snapshot)
		keepsBudgets bool
		limitsPause  time.Duration
	}{
		{"a clean stop", func(*Snapshot) {}, true, 0},
		{"one node lacks the stop", onNodes(1, lag), true, 0},
		{"two nodes lack the stop", onNodes(2, lag), false, limitsPause},
		{"one node cannot save", onNodes(1, doNotAttest), true, 0},
		{"two nodes cannot save", onNodes(2, doNotAttest), false, 0},
		{"a node was given up", onNodes(1, func(n *Node) { *n = Node{GivenUp: true} }), false, limitsPause},
		{"the candidate saw a later batch", func(s *Snapshot) { s.Newest = newer }, false, limitsPause},
		{"another server saw a later term", report(Report{NewestTerm: newer.Term}), false, limitsPause},
		{"another server offers a later term", report(Report{OfferedTerm: newer.Term}), false, limitsPause},
		{"another server saw the stop", report(Report{NewestTerm: older.Term}), true, 0},
		{"the nodes are empty", onNodes(3, func(n *Node) { n.VoteState.Last = Batch{} }), false, limitsPause},

		{"a crash", crash, false, limitsPause},
		{"the candidate saw a commit", crashAnd(func(s *Snapshot) { s.SawCommit = true }), false, 0},
		{"the candidate has led", crashAnd(func(s *Snapshot) { s.Own = older }), false, 0},
		{"a witness saw a commit", crashAnd(report(Report{WitnessTerm: term, RivalTerm: 5})), false, 0},
		{"a snapshot has an old report", crashAnd(report(Report{WitnessTerm: 5, RivalTerm: 4})), false, limitsPause},
		{"a restarted server reports", crashAnd(report(Report{SawState: true, WitnessTerm: term})), false, limitsPause},
		{"a bound on the pause", crashAnd(func(s *Snapshot) { s.PauseMax = new(time.Second) }), false, time.Second},
		{"an interrupted first start", crashAnd(func(s *Snapshot) {
			s.Newest = Batch{Term: 5, Number: 1}
			onNodes(3, func(n *Node) { n.VoteState.Last = Batch{} })(s)
			s.Nodes[0].VoteState.Last = s.Newest
		}), false, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := Snapshot{CampaignTerm: term, Newest: older}
			for _, name := range []string{"a", "b", "c"} {
				s.Nodes = append(s.Nodes, Node{Name: name, Up: true, AttestsStop: true, VoteState: VoteState{Term: term, Last: older}})
			}
			c.change(&s)

			plan, ok := PlanTakeover(s)

			if !ok || !plan.Lost || plan.KeepsBudgets != c.keepsBudgets || plan.LimitsPause != c.limitsPause {
				t.Errorf("got the plan %+v, want a loss with KeepsBudgets %t and the limits pause %v", plan, c.keepsBudgets, c.limitsPause)
			}
		})
	}
}
