//go:build modelcheck

package quorum

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/mutation"
)

// neededRules maps a rule of the protocol, by its "rule:" comment in the source, to the case of TestModel that must
// fail without it. Most other rules decide who leads and how soon, or matter only beyond the bounds of those cases.
var neededRules = map[string]string{
	"a node that is out does not vote":                                     "three nodes and a cold start",
	"a cold start needs all nodes":                                         "three nodes and a cold start",
	"all voters still hold their vote":                                     "three nodes and two elections",
	"no grants for a while after a cold start":                             "one node and a late pause",
	"every server reports to the nodes that lost data":                     "one node and a cold start",
	"a cold start reads the reports at the end of its second":              "one node and a cold start",
	"a leader has seen its own batches, also those that no poll has shown": "one node and a cold start",
	"each known server vouches on a quorum of the nodes":                   "one node and a restart from a snapshot",
	"a hidden loss causes a pause":                                         "one node and a late pause",
	"a server reports a loss that it has missed":                           "one node and a late pause",

	"a node that is out joins before the votes are confirmed or not at all": "three nodes and two elections",

	"a cold start stores the longest TTL": "one node and a third server between two losses",

	"a node that has saved since the stop saves again": "one node and clean stops",

	"an answer counts only for its own write":     "one node and overlapping writes",
	"a write that has failed ends the connection": "one node and overlapping writes",
}

// skipConfirmation counts each vote as confirmed without asking the node. The rule's own condition is in
// Server.campaign, which the model check does not run. MUTANT is true while the mutant is switched on.
var skipConfirmation = mutation.Mutant{
	Name: "all voters still hold their vote",
	File: "election.go",
	Old:  "nc.enqueue(nc.confirmVote(v, plan.Cold))",
	New:  "if MUTANT { nc.voteState.confirmedTerm = v.Term } else { nc.enqueue(nc.confirmVote(v, plan.Cold)) }",
}

// forgetLongestTTL removes a rule that is a plain statement, and so has no condition to switch off.
var forgetLongestTTL = mutation.Mutant{
	Name: "a cold start stores the longest TTL",
	File: "loss.go",
	Old:  "entries := []Entry{{KeyLongest, formatMillis(plan.Longest)}}",
	New:  "entries := []Entry{{KeyLongest, formatMillis(plan.Longest)}}; if MUTANT { entries = nil }",
}

// acknowledgeAll lets an answer count for all writes that are under way.
var acknowledgeAll = mutation.Mutant{
	Name: "an answer counts only for its own write",
	File: "nodeconn_writes.go",
	Old:  "w := nc.unanswered[0]\n",
	New:  "w := nc.unanswered[0]; if MUTANT { w.last = nc.lastSent() }\n",
}

// TestModelFailsWithoutARule shows that the search can fail. With -v it prints each history.
func TestModelFailsWithoutARule(t *testing.T) {
	rules := map[string]mutation.Mutant{}
	for _, rule := range slices.Concat(mutation.Rules(t, ".", nil), mutation.Rules(t, "internal/election", nil)) {
		rules[rule.Name] = rule
	}
	rules[skipConfirmation.Name] = skipConfirmation
	rules[forgetLongestTTL.Name] = forgetLongestTTL
	rules[acknowledgeAll.Name] = acknowledgeAll

	mutants := mutation.NewSet(t)
	for _, name := range slices.Sorted(maps.Keys(neededRules)) {
		rule, ok := rules[name]
		if !ok {
			t.Fatalf("the source has no rule %q: update neededRules", name)
		}
		rule.Suites = []mutation.Suite{{
			Dir:     ".",
			Tags:    "modelcheck",
			Run:     "^TestModel$/^" + strings.ReplaceAll(neededRules[name], " ", "_") + "$",
			Timeout: 30 * time.Minute,
			Failure: `broken invariant: .*(\n +\d+\. .*)+`,
		}}
		mutants.Add(rule)
	}
	mutants.Run()
}
