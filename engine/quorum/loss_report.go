package quorum

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/quorum/internal/election"
)

// Say a leader has granted a lease of an hour, and then restarts together with nodes that keep nothing. To the
// restarted server the cluster looks new. Only a follower knows better, and it may lose the election. So each server
// leaves a report of what it has seen on every node that has lost data. The candidate reads it there in a cold start,
// which is an election in which no quorum of the nodes is intact.
//
// Even a running server can fail to report. It polls only four times a second, so it can miss the last grant. It must
// also reach a quorum within the one second for reports, but reconnecting takes 0.25 s, and up to 2 s more if its
// connections hang.

// givenUpLasts is how long Report.GivenUp counts unless it is repeated. An operator gives up a node, which declares it
// lost for good, for one recovery only. The report of a failed command, or a report that comes back with an old
// snapshot of a node, must not count in a later loss. That recovery could otherwise ignore the node with the newest
// data.
const givenUpLasts = 4 * time.Second

// Report is what servers have reported to a node that has lost data. The zero value is no report.
type Report struct {
	// Seen says that the cluster has had a state, so this is no first start.
	Seen bool
	// Longest is the longest TTL in the newest state that a server has seen, in whole milliseconds.
	Longest time.Duration
	// Term is the term of a state which a former or present leader has in its memory and offers for the recovery, or 0.
	Term int64
	// Newest is the term of the newest batch that a server has seen.
	Newest int64

	// WitnessTerm is the term of the node's newest vote that a server had seen when it reported. Such a server is a
	// witness of that vote. The candidate needs witnesses to skip the recovery pause (loss_skip_pause.go).
	WitnessTerm int64
	// Witnesses has the sorted IDs of the servers that had seen that vote, with spaces between.
	Witnesses string
	// RivalTerm is the newest term in which a witness saw a commit of any server but the one that got the vote. A
	// witness that believes it led last itself names WitnessTerm.
	RivalTerm int64

	GivenUp   string // GivenUp has the names that Server.Recover was called with, one on each line.
	GivenUpAt int64  // GivenUpAt is when that call was last known to wait, in Unix seconds on the node's clock.
}

// Reporter is a Conn whose node keeps reports. On a node that several servers share and that is no Reporter, a cold
// start knows only what the candidate itself has seen. Report is not a method of Conn, because adding one would break
// other implementations.
type Reporter interface {
	// Report merges report into Record.Report, where it stays until the end of a reload. The call needs no vote, and
	// changes neither the vote nor the state. A node ignores it if it has lost no data. durable is Cluster.Durable, by
	// which a restart does not count as a loss.
	//
	// The node keeps the larger value of each field, with these exceptions:
	//
	//   - GivenUp and GivenUpAt are replaced, unless report.GivenUp is empty.
	//   - Witnesses and RivalTerm belong to their WitnessTerm. A report with a larger WitnessTerm replaces them, and
	//     one with an equal WitnessTerm is merged into them.
	//
	// If a node does not store GivenUp and GivenUpAt, Server.Recover acts on one server only. If it does not store
	// Newest and the three fields about witnesses, a leader with followers always pauses.
	Report(ctx context.Context, report Report, durable bool) error
}

// merge returns the report of a node that had r and then gets other; see Reporter.
func (r Report) merge(other Report) Report {
	r.Seen = r.Seen || other.Seen
	r.Longest = max(r.Longest, other.Longest)
	r.Term = max(r.Term, other.Term)
	r.Newest = max(r.Newest, other.Newest)
	if other.WitnessTerm > r.WitnessTerm {
		r.WitnessTerm = other.WitnessTerm
		r.Witnesses = ""
		r.RivalTerm = 0
	}
	if other.WitnessTerm == r.WitnessTerm {
		ids := slices.Sorted(strings.FieldsSeq(r.Witnesses + " " + other.Witnesses))
		r.Witnesses = strings.Join(slices.Compact(ids), " ")
		r.RivalTerm = max(r.RivalTerm, other.RivalTerm)
	}
	if other.GivenUp != "" {
		r.GivenUp = other.GivenUp
		r.GivenUpAt = other.GivenUpAt
	}
	return r
}

func (r Report) forElection() election.Report {
	return election.Report{
		SawState: r.Seen, Longest: r.Longest, OfferedTerm: r.Term, NewestTerm: r.Newest,
		WitnessTerm: r.WitnessTerm, Witnesses: r.Witnesses, RivalTerm: r.RivalTerm,
	}
}

// givenUp reports whether an operator is giving up the node, at this server or at another. The caller must hold
// Server.mu.
func (nc *nodeConn) givenUp() bool {
	reportsGivenUp := func(other *nodeConn) bool {
		record := &other.record
		if !other.up || record.Intact || record.Report.GivenUp == "" {
			return false
		}
		age := record.Time.Sub(time.Unix(record.Report.GivenUpAt, 0))
		if age.Abs() >= givenUpLasts { // rule: a node is given up only while the command waits
			return false
		}
		names := strings.Split(record.Report.GivenUp, "\n")
		return slices.Contains(names, nc.status.Name)
	}
	return slices.Contains(nc.s.givenUp, nc.status.Name) || slices.ContainsFunc(nc.s.nodeConns, reportsGivenUp)
}

// observeState notes what a node's record shows of the state, which this server may have to report later. The caller
// must hold Server.mu.
//
// Terms can repeat after all was lost, so a state that looks older may be the current one, and one that looks newer may
// be an old snapshot. Only a new batch in a healthy cluster proves that the longest TTL has become shorter.
func (s *Server) observeState(record Record) {
	heldNewest := s.snapshot().HoldsNewest()
	newer := record.Last.Compare(s.newestSeen) > 0
	if newer {
		s.newestSeen = record.Last
		s.newestSeenAt = time.Now()
		s.failedTerms = 0
		// One poll can show both a leader's resignation and the vote for its successor, which must not be interrupted.
		// A vote that comes with the first batch that this server sees does not count, because its age is unknown.
		// A move, a restore or a dead candidate may have left it.
		votedSinceBatch := record.VotedFor.Term > record.Last.Term
		if votedSinceBatch && s.sawState { // rule: a vote counts even if the same poll shows a new batch
			s.failedTerms = 1
		}
		s.sawState = true
	}
	if newer && record.Intact && !s.snapshot().Cold() { // rule: a TTL that is no longer in use does not lengthen the pause
		s.longestTTL = 0
	}
	if newer || record.Intact {
		s.longestTTL = max(s.longestTTL, record.Longest)
	}
	if heldNewest { // rule: a leader has seen its own batches, also those that no poll has shown
		s.longestTTL = max(s.longestTTL, s.history.longestTTL())
	}
}

// sendReport sends what this server has seen to a node that has lost data, unless the node has that already.
func (nc *nodeConn) sendReport(ctx context.Context, conn Conn) error {
	s := nc.s
	s.mu.Lock()
	record := nc.record
	report := Report{Seen: s.sawState, Longest: s.longestTTL, Newest: s.newestSeen.Term}
	report.Seen = report.Seen || record.Report.Seen // This server may have started after the loss.
	report.WitnessTerm = record.VotedFor.Term
	report.Witnesses = s.cfg.ID
	report.RivalTerm = election.RivalTerm(s.cfg.ID, s.commits, election.Vote(record.VotedFor))
	if s.snapshot().HoldsNewest() { // rule: a former leader offers its state
		report.Term = s.history.newest().Term
	}
	if len(s.givenUp) > 0 { // rule: the other servers learn which nodes are given up
		report.GivenUp = strings.Join(s.givenUp, "\n")
		report.GivenUpAt = record.Time.Unix()
	}
	s.mu.Unlock()
	reporter, ok := conn.(Reporter)
	isNews := report.Seen && record.Report.merge(report) != record.Report
	if ok && isNews && !record.Intact { // rule: every server reports to the nodes that lost data
		return nc.callWithTimeout(func() error { return reporter.Report(ctx, report, s.cfg.Durable) })
	}
	return nil
}
