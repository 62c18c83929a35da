package quorum

import (
	"context"
	"errors"
	"slices"
	"time"
)

// Votes are small and a state is large, so a server on a bad link can win every election and finish none. If each of
// its votes restarted the election timeout of the others, nobody would replace it. So a server has one term to get
// going, and its retries count as silence.
//
// Say A's connections are reset at each write. A gets the votes in term 8 at 0 s, in term 9 at 0.3 s, and so on. Only
// term 8 restarts the timeout of B, which therefore campaigns after about 2 s.
//
// The file also tracks which nodes were too slow to read the state from. All of this decides when an election starts
// and who is asked first, never who may write.

const (
	// retryTermsMax is how many terms a server that retries may have begun since the last poll.
	retryTermsMax = 5
	// pollGapMax is the longest time between two polls that can show a retry. A healthy leader may take a new term each
	// second, and with longer gaps several polls in a row could miss its second batch.
	pollGapMax = 500 * time.Millisecond
)

// countAttempts updates nc.attempts. record is about to replace nc.record. The caller must hold Server.mu.
func (nc *nodeConn) countAttempts(record Record) {
	mayHaveMissedBatches := !nc.record.Intact || time.Since(nc.polledAt) > pollGapMax
	switch {
	case record.VotedFor.ServerID != nc.record.VotedFor.ServerID, mayHaveMissedBatches:
		nc.attempts = 1
	case record.VotedFor.Term != nc.record.VotedFor.Term:
		nc.attempts++
	case record.Last != nc.record.Last && record.Last.Term == nc.record.Last.Term: // rule: a second batch ends the retries
		// The first batch of a term proves nothing, because its answer may have been lost.
		nc.attempts = 0
	}
}

// showsRetry reports that another server has had its term, and is trying again. After a loss of data, that server may
// have the only copy of the state, so it is left alone. The caller must hold Server.mu.
func (nc *nodeConn) showsRetry(record Record) bool {
	return nc.attempts > 1 && record.Intact && record.VotedFor.ServerID != nc.s.cfg.ID
}

// outbidRetries makes this server's next term larger than those that a retrying server may have taken meanwhile. The
// nodes would refuse the very next term. The caller must hold Server.mu, and call beginCampaign next.
func (s *Server) outbidRetries() {
	retried := s.countNodes(func(nc *nodeConn) bool { return nc.up && nc.showsRetry(nc.record) })
	if retried >= s.quorum { // rule: a candidate outbids the retries of another
		s.campaignTerm = max(s.campaignTerm, s.highestTerm+retryTermsMax)
	}
}

// noteFailedRead marks the node as slow if a page or the whole read under the vote v has timed out. The caller must
// hold Server.mu.
func (nc *nodeConn) noteFailedRead(v Vote) {
	// If the vote still holds, the connection is intact, so the read as a whole ran out of time.
	timedOut := nc.voteState.term == v.Term || errors.Is(nc.err, context.DeadlineExceeded)
	if timedOut && nc.integrity.damage == nil && !nc.isSlow() {
		nc.s.slowNodes = append(nc.s.slowNodes, nc.status.Name)
	}
}

// isSlow reports whether the node is among Server.slowNodes. The caller must hold Server.mu.
func (nc *nodeConn) isSlow() bool { return slices.Contains(nc.s.slowNodes, nc.status.Name) }
