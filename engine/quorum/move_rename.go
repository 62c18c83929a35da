package quorum

import (
	"fmt"
	"slices"
	"strings"
)

// A Move needs a quorum of the old nodes (its "sources"), to lock their servers out and to copy their state to the new
// nodes (its "targets"). But when Sentinels or the members of a Redis Cluster are replaced, the old names of the nodes
// stop answering. This file recognises old nodes among the targets, under their new names.
//
// Say the cluster has the nodes a, b and c, and the operator moves it to x, y and z. None of the old names answers. x
// and y are a and b under new names, and z was started from a snapshot of c. All three have the label "a b c", which
// names their cluster (label.go). But only x and y are still served by the process that gave their last vote. So those
// two count as sources, which makes a quorum, and z is only a target.
//
// A copy must never count as a source. If y were a copy and still counted, the move would lock out only a. Servers that
// still reach b and c would go on granting, beside the servers on x, y and z.
//
// An old node that a move has reached under a new name is labelled with statusRenamed, so that a repeated move can tell
// it from the other targets. Those must not count as sources, because their copy of the state goes stale if the move is
// taken back.

// locationOf returns where in its Redis a node is, such as its database and prefix, if a Redis can have several.
func locationOf(node Node) string {
	if n, ok := node.(interface{ Location() string }); ok {
		return n.Location()
	}
	return ""
}

// isSameNode reports whether two members are one node.
func (m *member) isSameNode(other *member) bool {
	return m.record.ProcessID == other.record.ProcessID && m.location == other.location
}

// findRenamed adds to the sources those targets that provably are old nodes. It fails unless the sources are a quorum
// then.
func (m *move) findRenamed() error {
	// Every cluster of one node has the same label, so the label proves nothing.
	if m.oldList == singleNode {
		return fmt.Errorf("1 of the old nodes must answer: %w", m.connectErr)
	}
	// silentLocations has the locations of the old nodes that do not answer. Each can match one target.
	var silentLocations []string
	for _, node := range m.cfg.From {
		answers := slices.ContainsFunc(m.sources, func(source *member) bool { return source.name == node.Name() })
		if !answers {
			silentLocations = append(silentLocations, locationOf(node))
		}
	}
	var doubts []string
	for _, target := range m.targets {
		if !m.hasLabelOfOldNode(target) || slices.ContainsFunc(m.sources, target.isSameNode) {
			continue
		}
		i := slices.Index(silentLocations, target.location)
		locationMatches := i >= 0
		if doubt := m.whyUnproven(target, locationMatches); doubt != "" {
			doubts = append(doubts, target.name+" "+doubt)
			continue
		}
		silentLocations = slices.Delete(silentLocations, i, i+1)
		m.sources = append(m.sources, target)
		m.renamed = append(m.renamed, target)
	}
	showsNoMove := func(target *member) bool { return target.label().nodes != m.newList || target.record.NeverUsed }
	switch {
	case len(m.sources) >= m.quorum:
		return nil
	case len(doubts) > 0:
		return fmt.Errorf("%d of the old nodes must answer, and the new ones cannot be told from copies of them: %s. "+
			"Make the old names answer; %s\n%s",
			m.quorum, strings.Join(doubts, "; "), seeFailedMoves, m.connectErr.Error())
	case !slices.ContainsFunc(m.targets, showsNoMove):
		return fmt.Errorf("%d of the old nodes must answer, unless this move has succeeded before: the new nodes are in service (%w)",
			m.quorum, m.connectErr)
	}
	return fmt.Errorf("%d of the old nodes must answer: %w", m.quorum, m.connectErr)
}

// hasLabelOfOldNode reports whether the target's label is one that an old node can have, before this move or in the
// middle of it.
func (m *move) hasLabelOfOldNode(target *member) bool {
	l := target.label()
	if l.nodes == m.oldList {
		return l.status == statusInService || l.status == statusMoved(m.destination) || l.status.isRenamed()
	}
	return m.isAheadOfOtherTargets(target)
}

// isAheadOfOtherTargets reports whether the target has the label of the new list, while another target still waits for
// that label. An earlier run of this move was then interrupted in its last step, when the old list was already locked
// out.
func (m *move) isAheadOfOtherTargets(target *member) bool {
	return target.label().nodes == m.newList && slices.ContainsFunc(m.targets, func(other *member) bool {
		l := other.label()
		inThisMove := l.status == statusMoving(m.destination) || l.status == statusMoved(m.destination)
		return l.nodes == m.oldList && inThisMove
	})
}

// whyUnproven returns why a target with the label of an old node may not be that node, or "" if it counts as a source.
// locationMatches says that an old node which does not answer has the target's location.
func (m *move) whyUnproven(target *member, locationMatches bool) string {
	l := target.label()
	hasLaterTerm := func(other *member) bool {
		inService := other.label().nodes == l.nodes && other.label().status == statusInService
		return inService && other.record.Last.Term > target.record.Last.Term
	}
	switch {
	case !locationMatches:
		return "has another database, prefix or hash tag than the old nodes"
	case l.status == statusMoved(m.destination) || l.nodes != m.oldList:
		// The data was copied already, and only labels are left to change.
		return ""
	case !target.record.Original || !target.record.Intact || target.record.ProcessID == "":
		return "was restarted, failed over or copied since it was last used"
	case l.status == statusInService && slices.ContainsFunc(m.members, hasLaterTerm):
		return "missed the last leader's writes, so it may have been replaced"
	}
	return ""
}
