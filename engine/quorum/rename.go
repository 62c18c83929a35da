package quorum

import (
	"fmt"
	"slices"
	"strings"
)

// When Sentinels or the members of a Redis cluster are replaced, the old names of the nodes stop answering. A move can
// then reach the same nodes under their new names. It must never take a copy for them: the old list would not be locked
// out, and both would grant.
//
// An old node that a move has reached under a new name is labelled with statusRenamed. That tells it from the other new
// nodes, whose copy of the state goes stale if the move is taken back.

// locationOf returns where on its server a node is, such as its database and prefix, if a server can have several.
func locationOf(node Node) string {
	if n, ok := node.(interface{ Location() string }); ok {
		return n.Location()
	}
	return ""
}

// isSameNode reports whether two members are one node.
func (m *member) isSameNode(other *member) bool {
	return m.record.Server == other.record.Server && m.location == other.location
}

// findRenamed adds to the sources those targets that provably are old nodes. It fails unless that makes a quorum.
func (m *move) findRenamed() error {
	// Every store of one node has this label, so the label proves nothing.
	if m.oldList == singleNode {
		return fmt.Errorf("1 of the old nodes must answer (a single node that only has a new address needs no move): %w",
			m.connectErr)
	}
	// silentLocations has the locations of the old nodes that do not answer.
	var silentLocations []string
	for _, node := range m.cfg.From {
		if !slices.ContainsFunc(m.sources, func(source *member) bool { return source.name == node.Name() }) {
			silentLocations = append(silentLocations, locationOf(node))
		}
	}
	var doubts []string
	for _, target := range m.targets {
		if !m.hasLabelOfOldNode(target) || slices.ContainsFunc(m.sources, target.isSameNode) {
			continue
		}
		i := slices.Index(silentLocations, target.location)
		if doubt := m.whyUnproven(target, i >= 0); doubt != "" {
			doubts = append(doubts, target.name+" "+doubt)
			continue
		}
		silentLocations = slices.Delete(silentLocations, i, i+1)
		m.sources = append(m.sources, target)
		m.renamed = append(m.renamed, target)
	}
	switch {
	case len(m.sources) >= m.quorum:
		return nil
	case len(doubts) > 0:
		return fmt.Errorf("%d of the old nodes must answer, and the new ones cannot be told from copies of them: %s. Make the old names "+
			"answer, or stop all servers and run `permitd restore` with the new list, which pauses grants\n%s",
			m.quorum, strings.Join(doubts, "; "), m.connectErr.Error())
	case !slices.ContainsFunc(m.targets, func(target *member) bool { return target.label().nodes != m.newList }):
		return fmt.Errorf("%d of the old nodes must answer, unless this move has succeeded before: the new nodes are in service (%w)",
			m.quorum, m.connectErr)
	}
	return fmt.Errorf("%d of the old nodes must answer: %w", m.quorum, m.connectErr)
}

// hasLabelOfOldNode reports whether a target's label is one that an old node can have, before this move or in the middle of it.
func (m *move) hasLabelOfOldNode(target *member) bool {
	l := target.label()
	if l.nodes == m.oldList {
		return l.status == statusInService || l.status == statusMoved(m.destination) || l.status.isRenamed()
	}
	return m.isRelabelledEarly(target)
}

// isRelabelledEarly reports whether a target has its new label while another still waits for that. The old list is locked out
// by then.
func (m *move) isRelabelledEarly(target *member) bool {
	return target.label().nodes == m.newList && slices.ContainsFunc(m.targets, func(other *member) bool {
		l := other.label()
		inThisMove := l.status == statusMoving(m.destination) || l.status == statusMoved(m.destination)
		return l.nodes == m.oldList && inThisMove
	})
}

// whyUnproven returns why a target that claims to be an old node may be something else, or "". located says that an old
// node which does not answer has the target's location.
func (m *move) whyUnproven(target *member, locationMatches bool) string {
	l := target.label()
	switch {
	case !locationMatches:
		return "has another database, prefix or hash tag than the old nodes"
	case l.status == statusMoved(m.destination) || l.nodes != m.oldList:
		// The data was copied already, and only labels are left to change.
		return ""
	case !target.record.Original || !target.record.Remembers || target.record.Server == "":
		return "was restarted, failed over or copied since it was last used"
	case l.status == statusInService && slices.ContainsFunc(m.members, func(other *member) bool {
		inService := other.label().nodes == l.nodes && other.label().status == statusInService
		return inService && other.record.Last.Term > target.record.Last.Term
	}):
		return "missed the last leader's writes, so it may have been replaced"
	}
	return ""
}
