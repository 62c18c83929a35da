package election

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// The last leader may skip the recovery pause (vouch.go). This file detects when that was wrong.
//
// Say A led in term 10. X, which A never knew, led in term 20 and granted a lease of an hour. The nodes lost that, X
// was cut off, and A skipped the pause in term 30. When X comes back, A's recovery event tells it that only A's batches
// count in the terms 10 to 30. But X committed in term 20, so that commit is lost. X sets the event's Owed to an hour,
// which asks the leader for a pause. Once the leader has committed that pause, the event's Paid is an hour too.
//
// A new server that treats empty nodes as a first start also omits the pause. Whoever saw the lost state records that
// loss as an event. A leader records each pause as an event too, so that no loss causes two pauses. Servers that return
// one after another cannot tell whether they saw the same loss, so a pause covers all earlier losses for which it was
// long enough.

// eventsMax is how many recovery events a server keeps.
const eventsMax = 8

// RecoveryEvent is a skipped pause, a loss that was noticed late (MissedLoss), or a committed pause (Paused).
// Servers exchange their events, so that an event outlasts its leader. Storing the events would need a new storage
// format. If all other servers restart together and forget them, a returning server causes a second pause, which is
// safe.
type RecoveryEvent struct {
	// Leader is the ID of the server whose state was used. It is empty in the results of MissedLoss and Paused.
	Leader string `json:"leader"`
	// Since is that server's Tenure.Since. Skipping assumes that no other server led from Since to Term.
	Since int64 `json:"since"`
	// Term is the term of the cold start or the pause. For a missed loss, it is a lower bound.
	Term int64 `json:"term"`
	// Owed is the longest TTL in the committed batches that the state is known to lack, or 0 if it lacks none.
	Owed time.Duration `json:"owed,omitempty"`
	// Paid is the longest TTL that a pause in Term or later has covered. A pause is needed while Owed exceeds Paid.
	Paid time.Duration `json:"paid,omitempty"`
}

// afterAllTerms is RecoveryEvent.Since for a missed loss or a pause. Such an event hides no commit.
const afterAllTerms = math.MaxInt64

// MissedLoss returns the event for a loss that happened in term or later. longest is the longest TTL in the lost state.
// Owed is never 0, because even a state without leases may have had spent budgets.
func MissedLoss(term int64, longest time.Duration) RecoveryEvent {
	return RecoveryEvent{Since: afterAllTerms, Term: term, Owed: max(longest, time.Millisecond)}
}

// Paused returns the event for a committed pause. The pause covers each loss in term or earlier, unless the lost state
// had a TTL above longest.
func Paused(term int64, longest time.Duration) RecoveryEvent {
	return RecoveryEvent{Since: afterAllTerms, Term: term, Paid: longest}
}

// LastTerm returns the maximum of term and the terms of the events.
func LastTerm(term int64, events []RecoveryEvent) int64 {
	for _, event := range events {
		term = max(term, event.Term)
	}
	return term
}

// MergeEvents returns the newest events of both lists, in the order of their terms. Those with the same term and leader
// become one event, and each pause raises Paid of the events up to its term. Neither list is changed.
func MergeEvents(known, heard []RecoveryEvent) []RecoveryEvent {
	all := slices.Concat(known, heard)
	order := func(a, b RecoveryEvent) int {
		return cmp.Or(cmp.Compare(a.Term, b.Term), cmp.Compare(a.Leader, b.Leader))
	}
	slices.SortFunc(all, order)
	var merged []RecoveryEvent
	for _, event := range all {
		if len(merged) == 0 || order(merged[len(merged)-1], event) != 0 {
			merged = append(merged, event)
		}
		same := &merged[len(merged)-1]
		same.Owed = max(same.Owed, event.Owed)
	}
	for i := range merged {
		for _, pause := range all {
			if pause.Term >= merged[i].Term { // rule: a pause covers all losses before it
				merged[i].Paid = max(merged[i].Paid, pause.Paid)
			}
		}
	}
	return merged[max(0, len(merged)-eventsMax):]
}

// RecordHiddenCommits raises Owed for each commit that a skipped pause has hidden, which means that the commit was lost
// although no pause followed. It returns the other commits, so that each counts once. The commits are in the order in
// which they were seen.
func RecordHiddenCommits(events []RecoveryEvent, commits []Commit) (others []Commit) {
	for i, c := range commits {
		at := slices.IndexFunc(events, func(event RecoveryEvent) bool { return event.hides(c, commits[i+1:]) })
		if at < 0 {
			others = append(others, c)
			continue
		}
		// Without any lease, budgets may still have been spent.
		events[at].Owed = max(events[at].Owed, c.Longest, time.Millisecond)
	}
	return others
}

// hides reports that the state after the skipped pause lacks commit c. later has the commits that were seen after c.
func (event RecoveryEvent) hides(c Commit, later []Commit) bool {
	switch {
	case c.Vote.ServerID == event.Leader: // rule: a skipped pause hides no commit of its own leader
		return false
	case c.Vote.Term < event.Since: // rule: a skipped pause hides no commit of its leader's predecessors
		return false
	case c.Vote.Term <= event.Term: // rule: a skipped pause hides the commits of another leader in its terms
		return true
	}
	// A commit in a term after the skipped pause is normally a successor's, and is not lost. But terms can go back when
	// the nodes forget their votes. Say the skipped pause has term 30, and this server saw a commit in term 40 and
	// then one in term 35. The state of term 35 cannot contain the commit of term 40.
	wentBack := func(l Commit) bool { return event.Term <= l.Vote.Term && l.Vote.Term <= c.Vote.Term }
	return slices.ContainsFunc(later, wentBack)
}

// UncoveredTTL returns the longest TTL among the losses that no pause has covered yet, or 0.
func UncoveredTTL(events []RecoveryEvent) time.Duration {
	var longest time.Duration
	for _, event := range events {
		if event.Owed > event.Paid {
			longest = max(longest, event.Owed)
		}
	}
	return longest
}
