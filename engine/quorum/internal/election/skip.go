package election

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// The last leader may skip the pause of grants after a loss of data (vouch.go). This file detects when that was wrong.
// Say A led in term 10. X, which A never knew, led in term 20 and granted a lease of an hour. The nodes lost that, X
// was cut off, and A skipped the pause in term 30. When X comes back, it learns from A's list of skips that only A's
// batches count in the terms 10 to 30. X knows better, so a pause of an hour is owed.
//
// A new replica that takes empty nodes for a first start skips the pause too, without knowing it. Whoever saw the lost
// state adds that loss to the same list. So does a leader that pauses, so that no loss is paid for twice.

// skipsMax is how many entries of that list a replica keeps.
const skipsMax = 8

// Skip is an entry of that list: a cold start without a pause, a MissedLoss or a Paused. Replicas pass it on to each
// other, so that it outlasts its leader.
type Skip struct {
	// Leader is the ID of the replica whose state was used. It is empty in the results of MissedLoss and Paused.
	Leader string `json:"leader"`
	// Since is that replica's Tenure.Since.
	Since int64 `json:"since"`
	// Term is that of the cold start.
	Term int64 `json:"term"`
	// Owed is the longest TTL in the committed batches that the state is known to lack, or 0 if it lacks none.
	Owed time.Duration `json:"owed,omitempty"`
	// Paid is the TTL for which a leader has since committed a pause.
	Paid time.Duration `json:"paid,omitempty"`
}

// afterAllTerms is the Since of a skip that hides no commit.
const afterAllTerms = math.MaxInt64

// MissedLoss returns an entry which records that commits with this longest TTL were lost, in this term or a later one.
func MissedLoss(term int64, longest time.Duration) Skip {
	return Skip{Since: afterAllTerms, Term: term, Owed: max(longest, time.Millisecond)}
}

// Paused returns an entry which records that a pause for this TTL was committed, after all losses up to this term.
func Paused(term int64, longest time.Duration) Skip {
	return Skip{Since: afterAllTerms, Term: term, Paid: longest}
}

// LastTerm returns the largest among the term and those of the skips.
func LastTerm(term int64, skips []Skip) int64 {
	for _, skip := range skips {
		term = max(term, skip.Term)
	}
	return term
}

// MergeSkips returns the newest skips of both lists, in the order of their terms. It changes neither list.
func MergeSkips(known, heard []Skip) []Skip {
	all := slices.Concat(known, heard)
	order := func(a, b Skip) int { return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Leader, b.Leader)) }
	slices.SortFunc(all, order)
	var merged []Skip
	for _, skip := range all {
		if len(merged) == 0 || order(merged[len(merged)-1], skip) != 0 {
			merged = append(merged, skip)
		}
		same := &merged[len(merged)-1]
		same.Owed = max(same.Owed, skip.Owed)
	}
	for i := range merged {
		for _, pause := range all {
			if pause.Term >= merged[i].Term { // rule: a pause pays for all losses before it
				merged[i].Paid = max(merged[i].Paid, pause.Paid)
			}
		}
	}
	return merged[max(0, len(merged)-skipsMax):]
}

// RecordHiddenCommits raises Skip.Owed for each commit that a skip has hidden. It returns the other commits, so that
// each counts once. The commits are in the order in which they were seen.
func RecordHiddenCommits(skips []Skip, commits []Commit) (others []Commit) {
	for i, c := range commits {
		at := slices.IndexFunc(skips, func(skip Skip) bool { return skip.hides(c, commits[i+1:]) })
		if at < 0 {
			others = append(others, c)
			continue
		}
		// Without any lease, budgets may still have been spent.
		skips[at].Owed = max(skips[at].Owed, c.Longest, time.Millisecond)
	}
	return others
}

// hides reports that the state after the skip lacks a commit. later has the commits that were seen after that one.
func (skip Skip) hides(c Commit, later []Commit) bool {
	switch {
	case c.Vote.Replica == skip.Leader: // rule: a skip hides no commit of its own leader
		return false
	case c.Vote.Term < skip.Since: // rule: a skip hides no commit of its leader's predecessors
		return false
	case c.Vote.Term <= skip.Term: // rule: a skip hides the commits of another leader in its terms
		return true
	}
	// A larger term is a successor's, unless the terms went back after it, as they can when the nodes forget them.
	wentBack := func(l Commit) bool { return skip.Term <= l.Vote.Term && l.Vote.Term <= c.Vote.Term }
	return slices.ContainsFunc(later, wentBack)
}

// Owed returns the longest TTL that the skips still owe a pause for, or 0.
func Owed(skips []Skip) time.Duration {
	var longest time.Duration
	for _, skip := range skips {
		if skip.Owed > skip.Paid {
			longest = max(longest, skip.Owed)
		}
	}
	return longest
}
