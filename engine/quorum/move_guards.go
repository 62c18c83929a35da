package quorum

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/quorum/internal/election"
)

// A move records its progress only in the labels of the nodes (label.go). But a node can lose its label with its data,
// a snapshot can bring back an old label, and a label names no attempt. This file has the checks that keep a move safe
// in those cases. A "mark" is a label by which an old node shows that the copy is complete.

// awaitRecovery gives running servers the time to report a loss of the old nodes' data, or to repair it. They can do
// neither once they are locked out.
func (m *move) awaitRecovery() error {
	for began := time.Now(); time.Since(began) < m.timeForRecovery(); {
		time.Sleep(tickEvery)
		// The order is that of findNodes.
		for _, node := range slices.Concat(m.targets, m.sources) {
			if err := m.refresh(node); err != nil {
				return err
			}
		}
	}
	return m.adoptFormat()
}

// timeForRecovery returns how long awaitRecovery waits in total, judging by the current records. The servers get as
// much time as in a cold start.
func (m *move) timeForRecovery() time.Duration {
	intact := filter(m.sources, func(source *member) bool { return source.record.Intact })
	hasOffer := func(source *member) bool { return source.record.Report.Term > 0 }
	hadLeader := func(source *member) bool { return source.record.Leader != "" || source.record.Report.Seen }
	takesReports := func(source *member) bool { return source.label().check(m.oldList) == nil }
	// After a loss, checkQuorum refuses a move unless all old nodes answer.
	copiesNothing := m.cfg.DryRun || m.connectErr != nil || slices.ContainsFunc(m.sources, m.hasHandedOver)
	switch {
	case len(intact) >= m.quorum || copiesNothing: // rule: a healthy move does not wait
		return 0
	case !slices.ContainsFunc(m.sources, takesReports): // rule: a move does not wait for servers that are locked out
		return 0
	case slices.ContainsFunc(m.sources, hasOffer): // rule: a move waits for a server that offers its state
		return coldStartWait + recoverWait
	case m.oldList == singleNode && hadLeader(m.sources[0]): // rule: a move lets the servers find their only node
		return coldStartWait + election.ReconnectWait
	}
	return coldStartWait
}

// longestKnownTTL returns the longest TTL in the records of all nodes. After a loss, any old node may have had the
// newest state, and a new node may have it from an earlier attempt.
func (m *move) longestKnownTTL() (longest time.Duration) {
	for _, node := range slices.Concat(m.sources, m.targets) {
		longest = max(longest, longestTTL(node.record))
	}
	return longest
}

// hasSwappedLists reports whether target may be a source of another, unfinished move, whose targets are the sources of
// this move. Say a move from d back to a is interrupted, and repeated from a to d. Both nodes have the same label and
// vote, as if they were one node. Only their last batches differ, and the state of a may be outdated.
func (m *move) hasSwappedLists(target *member) bool {
	last := target.record.Last
	isSource := slices.ContainsFunc(m.sources, func(source *member) bool { return source.record.Last == last })
	isEmptyOrCopy := last == Last{} || last.Term == target.record.VotedFor.Term
	return m.oldList == m.newList && target.label().status.isMoving() && !isSource && !isEmptyOrCopy
}

// areOutdatedMarks reports whether the marks of these old nodes are all from an earlier move to the same list. A move
// locks its targets out before it marks any node, so a target that was locked out in a later term is part of another
// move. Not even a complete copy makes that target safe to open, because the other move may have been cancelled.
func (m *move) areOutdatedMarks(marked []*member) bool {
	var markTerm int64
	for _, source := range marked {
		markTerm = max(markTerm, source.record.VotedFor.Term)
	}
	return len(marked) > 0 && slices.ContainsFunc(m.targets, func(target *member) bool {
		return m.isLockedOut(target) && target.record.VotedFor.Term > markTerm
	})
}

// checkLabel returns why this server must not use the node that has returned record. The caller must hold Server.mu.
//
// Say a move makes the node part of another list, and the node then loses that label with its data. A cold start there
// would begin a second cluster, so the server remembers the label until the node is intact and in service again, as
// after a move back. A cold start cannot miss this check, because confirmVote reads each voter's record.
//
// The server does not exit, because the address may stray only briefly, or the move may be rolled back. Its supervisor
// would also restart it without that memory. It exits only if a quorum says "moved".
func (nc *nodeConn) checkLabel(record Record) error {
	found := parseLabel(record.Cluster)
	if err := found.check(nc.s.nodeList); err != nil {
		hasLeft := errors.Is(err, ErrOtherCluster) || errors.Is(err, ErrMoved)
		// The address may also lead to a node of an unrelated cluster for a while.
		sameProcess := record.ProcessID != "" && record.ProcessID == nc.record.ProcessID
		isOwnNode := sameProcess || slices.Contains(strings.Fields(found.nodes), nc.status.Name)
		if hasLeft && isOwnNode { // rule: a server remembers that a move has taken its node
			nc.moveMark = record.Cluster
		}
		return err
	}
	if record.Intact { // rule: a move back returns a node to its servers
		nc.moveMark = ""
	}
	if nc.moveMark != "" && nc.s.snapshot().Cold() { // rule: no cold start on a node that a move has taken
		return fmt.Errorf("%w: it said %q before it lost data; %s", ErrOtherCluster, nc.moveMark, seeFailedMoves)
	}
	return nil
}
