package election

import (
	"iter"
	"reflect"
	"slices"
	"testing"
	"time"
)

// Most of these tests list the kinds of node that matter, build every cluster of three such nodes, and check one
// property of the decision in each. snapshot.go explains the fields. An election is "warm" if a quorum of the nodes
// is intact. Otherwise it is a cold start.

const term = 10 // The candidate campaigns in this term.

var (
	older = Batch{Term: 5, Number: 7}
	newer = Batch{Term: 6, Number: 3}
)

// rank orders the states of these tests independently of Batch.Compare. The older state has the higher batch number, as
// when a deposed leader goes on writing to a minority.
var rank = map[Batch]int{{}: 0, older: 1, newer: 2}

// triples yields every cluster of three nodes of these kinds, in one order.
func triples(kinds []Node) iter.Seq[[]Node] {
	return func(yield func([]Node) bool) {
		for a := range kinds {
			for b := range a + 1 {
				for c := range b + 1 {
					nodes := []Node{kinds[a], kinds[b], kinds[c]}
					for i := range nodes {
						nodes[i].Name = "abc"[i : i+1]
					}
					if !yield(nodes) {
						return
					}
				}
			}
		}
	}
}

// reordered returns the snapshot with each other order of its three nodes.
func reordered(s Snapshot) (others []Snapshot) {
	for _, order := range [][3]int{{0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		other := s
		other.Nodes = []Node{s.Nodes[order[0]], s.Nodes[order[1]], s.Nodes[order[2]]}
		others = append(others, other)
	}
	return others
}

// vary returns each node as it is, and once more with each of the changes.
func vary(nodes []Node, changes ...func(*Node)) []Node {
	varied := slices.Clone(nodes)
	for _, change := range changes {
		for _, n := range nodes {
			change(&n)
			varied = append(varied, n)
		}
	}
	return varied
}

// candidateSnapshots yields what a candidate may know when the votes have come in.
func candidateSnapshots(yield func(Snapshot) bool) {
	kinds := []Node{{Up: true, VoteState: VoteState{Term: term}}}
	kinds = vary(kinds, func(n *Node) { n.VoteState.Last = older }, func(n *Node) { n.VoteState.Last = newer })
	kinds = vary(kinds, func(n *Node) { n.VoteState.Intact = true })
	kinds = vary(kinds, func(n *Node) { n.Longest = 30 * time.Second }, func(n *Node) { n.Longest = time.Hour })
	// To keep the number of clusters small, only two kinds also get a report, or a TTL that can only be damage.
	lostData := kinds[:2]
	varied := vary(lostData,
		func(n *Node) { n.Report = Report{SawState: true} },
		func(n *Node) { n.Report = Report{SawState: true, Longest: 2 * time.Hour} },
		func(n *Node) { n.Longest = 10_000 * 24 * time.Hour },
	)
	kinds = append(kinds, varied[len(lostData):]...)
	down := Node{}
	votedEarlier := Node{Up: true, VoteState: VoteState{Term: term - 1, Intact: true, Last: newer}}
	kinds = append(kinds, down, Node{GivenUp: true}, votedEarlier)
	for nodes := range triples(kinds) {
		// The candidate is new, a follower, the leader of either state, or a follower with a bound on the pause. All
		// sources of a TTL have different values, so that a pause shows where it came from.
		for _, s := range []Snapshot{
			{},
			{Newest: newer, Longest: time.Minute},
			{Own: older, OwnLongest: 2 * time.Minute, Newest: older},
			{Own: newer, OwnLongest: 2 * time.Minute, Newest: newer, Longest: time.Minute},
			{Newest: newer, Longest: time.Minute, PauseMax: new(45 * time.Second)},
		} {
			s.CampaignTerm = term
			s.Nodes = slices.Clone(nodes)
			for i, n := range s.Nodes {
				s.Nodes[i].VoteState.InHistory = n.VoteState.Last != Batch{} && rank[n.VoteState.Last] <= rank[s.Own]
			}
			if !yield(s) {
				return
			}
		}
	}
}

func TestNoPlanDependsOnTheOrderOfTheNodes(t *testing.T) {
	for s := range candidateSnapshots {
		plan, _ := PlanTakeover(s)
		for _, other := range reordered(s) {
			if got, _ := PlanTakeover(other); !reflect.DeepEqual(got, plan) {
				t.Fatalf("%+v\nhas the plan %+v\nand in another order %+v\nwant the same plan", s, plan, got)
			}
		}
	}
}

func TestAPlanNeedsAnIntactQuorumOrElseEveryNode(t *testing.T) {
	for s := range candidateSnapshots {
		voted := s.count(func(n Node) bool { return n.VoteState.Term == term })
		intact := s.count(func(n Node) bool { return n.VoteState.Term == term && n.VoteState.Intact })
		givenUp := s.count(func(n Node) bool { return n.GivenUp })
		warm := intact >= 2
		cold := !warm && voted >= 2 && voted+givenUp == 3
		plan, ok := PlanTakeover(s)
		if ok != (warm || cold) || plan.Cold != cold {
			t.Fatalf("%+v\ngot ok %t and cold %t, want %t and %t", s, ok, plan.Cold, warm || cold, cold)
		}
		if warm && len(plan.Voters) != intact {
			t.Fatalf("%+v\ngot the voters %v, want the %d that are intact", s, plan.Voters, intact)
		}
		if cold && len(plan.Voters) != voted {
			t.Fatalf("%+v\ngot the voters %v, want all %d that voted", s, plan.Voters, voted)
		}
	}
}

func TestNoVoterHasABetterStateThanThePlan(t *testing.T) {
	for s := range candidateSnapshots {
		plan, ok := PlanTakeover(s)
		if !ok {
			continue
		}
		source := VoteState{Last: s.Own, Intact: true}
		if plan.Source != "" {
			source = s.Nodes[plan.Source[0]-'a'].VoteState // The nodes are named a, b and c.
		}
		better := s.count(func(n Node) bool {
			order := rank[n.VoteState.Last] - rank[plan.Base]
			moreComplete := order == 0 && n.VoteState.Intact && !source.Intact
			return slices.Contains(plan.Voters, n.Name) && (order > 0 || moreComplete)
		})
		ignoresOwnState := plan.Cold && rank[s.Own] > rank[plan.Base]
		if better > 0 || source.Last != plan.Base || ignoresOwnState {
			t.Fatalf("%+v\nhas the plan %+v\nwant one that is based on the newest state", s, plan)
		}
	}
}

func TestThePauseIsTheLongestTTLThatMayBeForgotten(t *testing.T) {
	for s := range candidateSnapshots {
		plan, _ := PlanTakeover(s)
		hadData := s.Newest != Batch{}
		ttls := []time.Duration{s.Longest}
		if plan.Source == "" {
			ttls = append(ttls, s.OwnLongest)
		}
		for _, n := range s.Nodes {
			if !slices.Contains(plan.Voters, n.Name) {
				continue
			}
			hadData = hadData || n.VoteState.Last != Batch{} || n.Report.SawState
			ttls = append(ttls, n.Report.Longest)
			if !n.VoteState.InHistory { // Otherwise the candidate knows what became of this node's leases.
				ttls = append(ttls, n.Longest)
			}
		}
		lost := plan.Cold && hadData
		var want time.Duration
		if lost {
			want = min(slices.Max(ttls), 7*24*time.Hour) // No lease can be longer.
		}
		if s.PauseMax != nil {
			want = min(want, *s.PauseMax)
		}
		if plan.Lost != lost || plan.Pause != want {
			t.Fatalf("%+v\nhas the plan %+v, want a pause of %v", s, plan, want)
		}
	}
}

// A node that is down may have the newest state, unless an operator has given it up. If all nodes look empty, an
// unconfirmed node may be the wrong Redis Cluster. All timeouts have passed, so nothing else delays the campaign.
func TestNobodyStartsColdWhileANeededNodeIsUnheard(t *testing.T) {
	kinds := []Node{{Up: true, Silence: time.Minute}}
	kinds = vary(kinds, func(n *Node) { n.Last = older }, func(n *Node) { n.Last = older; n.Intact = true })
	kinds = vary(kinds, func(n *Node) { n.Unconfirmed = true })
	kinds = vary(kinds, func(n *Node) { n.Up = false })
	kinds = vary(kinds, func(n *Node) { n.GivenUp = true })
	for nodes := range triples(kinds) {
		for _, s := range []Snapshot{{}, {Own: newer}, {Own: newer, LeadershipTerm: newer.Term}, {CampaignTerm: term}} {
			s.Nodes = nodes
			s.SinceCampaign = time.Minute
			s.SinceSuspicion = time.Minute
			warm := s.count(func(n Node) bool { return n.Up && n.Intact }) >= 2
			up := s.count(func(n Node) bool { return n.Up })
			needed := s.count(func(n Node) bool { return !n.Up && !n.GivenUp })
			if s.count(func(n Node) bool { return n.Up && n.Last == older }) == 0 {
				needed += s.count(func(n Node) bool { return n.Up && n.Unconfirmed })
			}
			want := warm || (up >= 2 && needed == 0)
			for _, other := range append(reordered(s), s) {
				if reason := ShouldCampaign(other); (reason != Wait) != want {
					t.Fatalf("%+v\ncampaigns for the reason %q, want a campaign: %t", other, reason, want)
				}
			}
		}
	}
}

func TestEachReasonToCampaign(t *testing.T) {
	const ms = time.Millisecond
	// Each case starts from a follower whose leader has just written. The function self changes that follower, and node
	// changes all three nodes. The default of want is Wait. With a Jitter of 0.5, the election timeout is 1750 ms. It
	// is 2000 ms after a failed term, 200 ms for a closed port, and 4250 ms for a leader without followers.
	for name, test := range map[string]struct {
		self func(*Snapshot)
		node func(*Node)
		want Reason
	}{
		"the leader writes": {},
		"a short silence":   {node: func(n *Node) { n.Silence = 1749 * ms }},
		"a long silence":    {node: func(n *Node) { n.Silence = 1750 * ms }, want: LeaderSilent},
		"after a failed term": {
			self: func(s *Snapshot) { s.FailedTerms = 1 },
			node: func(n *Node) { n.Silence = 1999 * ms },
		},
		"the leader stopped": {node: func(n *Node) { n.NamesLeader = false }, want: NoLeader},
		"a closed port": {
			self: func(s *Snapshot) { s.SinceSuspicion = 200 * ms },
			node: func(n *Node) { n.SuspectSilence = 200 * ms },
			want: LeaderPortClosed,
		},
		"an old suspicion":        {node: func(n *Node) { n.SuspectSilence = 400 * ms }},
		"a leader with followers": {node: func(n *Node) { n.LeaderAge = time.Hour }},
		"a leader without any": {
			node: func(n *Node) { n.LeaderAge = 5 * time.Second; n.LeaderSolo = true }, want: LeaderUnreachable,
		},
		"a leader briefly without any": {node: func(n *Node) { n.LeaderAge = 3 * time.Second; n.LeaderSolo = true }},
		"the same after a challenge": {
			self: func(s *Snapshot) { s.HasChallenged = true },
			node: func(n *Node) { n.LeaderAge = 3 * time.Second; n.LeaderSolo = true }, want: LeaderUnreachable,
		},
		"no rival since a failure": {self: func(s *Snapshot) { s.CampaignTerm = term }, want: Unopposed},
		"a split vote": {
			self: func(s *Snapshot) { s.CampaignTerm = term; s.ID = "a" },
			node: func(n *Node) { n.Vote = Vote{term, n.Name} },
			want: SplitVote,
		},
		"a split vote that another repeats": {
			self: func(s *Snapshot) { s.CampaignTerm = term; s.ID = "b" },
			node: func(n *Node) { n.Vote = Vote{term, n.Name} },
		},
		"a former leader after a loss": {
			self: func(s *Snapshot) { s.Own = newer },
			node: func(n *Node) { n.Intact = false },
			want: HoldsNewestState,
		},
		"which has offered its own state": {
			self: func(s *Snapshot) { s.Own = newer },
			node: func(n *Node) { n.Intact = false; n.Report.OfferedTerm = newer.Term },
			want: HoldsNewestState,
		},
		"whose successor offers a state": {
			self: func(s *Snapshot) { s.Own = newer },
			node: func(n *Node) { n.Intact = false; n.Report.OfferedTerm = term },
		},
		"an offer that nothing follows": {
			node: func(n *Node) { n.Intact = false; n.Report.OfferedTerm = term; n.Silence = 2 * time.Second },
			want: LeaderSilent,
		},
		"an offer that nothing could follow until now": {
			self: func(s *Snapshot) { s.JustUnblocked = true },
			node: func(n *Node) { n.Intact = false; n.Report.OfferedTerm = term; n.Silence = time.Hour },
		},
		"an offer of an outdated state": {
			node: func(n *Node) { n.Intact = false; n.Report.OfferedTerm = older.Term; n.NamesLeader = false },
			want: NoLeader,
		},
		"a former leader whose rival is busy": {
			self: func(s *Snapshot) { s.Own = newer; s.CampaignTerm = term },
			node: func(n *Node) { n.Intact = false; n.Vote.Term = term + 1 },
		},
		"a leader with all nodes": {
			self: func(s *Snapshot) { s.LeadershipTerm = term },
			node: func(n *Node) { n.VoteState.Term = term },
		},
		"a leader that lost them": {self: func(s *Snapshot) { s.LeadershipTerm = term }, want: NodeReturned},
		"a locked file": {
			self: func(s *Snapshot) { s.Nodes = s.Nodes[:1] },
			node: func(n *Node) { n.Exclusive = true },
			want: OnlyServer,
		},
	} {
		s := Snapshot{
			ID: "self", Newest: newer, Jitter: 0.5, SinceCampaign: time.Hour,
			Leader: "leader", MayChallenge: true, Suspect: "leader", SinceSuspicion: time.Hour,
		}
		for _, name := range []string{"a", "b", "c"} {
			n := Node{
				Name: name, Up: true, Intact: true, Last: newer, Vote: Vote{newer.Term, "leader"}, NamesLeader: true,
			}
			if test.node != nil {
				test.node(&n)
			}
			s.Nodes = append(s.Nodes, n)
		}
		if test.self != nil {
			test.self(&s)
		}
		if got := ShouldCampaign(s); got != test.want {
			t.Errorf("%s: %q, want %q", name, got, test.want)
		}
	}
}
