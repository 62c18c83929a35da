package quorum

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/quorum/internal/election"
)

// After the nodes have lost data, grants pause until the lost leases have expired. The last leader can skip that pause,
// since it has the whole state in memory, if the other servers that it knows vouch that nobody else has led. This file
// keeps what a server must know for that, and makes up for a pause that was wrongly left out. SAFETY.md has the
// steps, and package election the decisions.

const (
	// knownServerKept is how long a server still counts as known. A leader needs the report of each server that it
	// knew of within knownServerKept before its last commit, or later.
	knownServerKept = time.Minute
	// commitsMax is the number of terms whose commits a server keeps a record of.
	commitsMax = 32
)

// RecoveryEvent is a skipped pause, a loss that was noticed late, or a committed pause. Callers only pass it
// on, as JSON; see Server.MergeRecoveryEvents.
type RecoveryEvent = election.RecoveryEvent

// tenure is the time in which, as far as it knows, this server has been the only writer of the state in its memory. It
// can span several leaderships, and ends when the server reads a state from a node or finds a loss.
type tenure struct {
	since          int64         // since is its first term.
	committedAt    time.Duration // committedAt is when a batch was last committed, on Config.Now.
	listsFollowers bool          // listsFollowers says that the state machine has written KeyFollowers.
}

// knownServer is what a leader knows of another server.
type knownServer struct {
	notedAt time.Duration // notedAt is when it was last known to exist, on Config.Now.
	retired bool          // retired says that it has stopped cleanly and need not vouch; see Leadership.Dismiss.
}

// noteServers notes that the servers with these IDs exist, and forgets those that no longer count. The caller must
// hold Server.mu.
func (s *Server) noteServers(ids ...string) {
	maps.DeleteFunc(s.knownServers, func(id string, _ knownServer) bool { return !s.isRecentlyKnown(id) })
	for _, id := range ids {
		if id != "" {
			s.knownServers[id] = knownServer{notedAt: s.cfg.Now(), retired: s.knownServers[id].retired}
		}
	}
}

// forgetStoppedLeader drops a known server if record shows that it has led and then stopped cleanly. That server cannot
// vouch, and need not, because it never campaigns again. If it has committed anything, this server must read that from
// a node, or pause, before it can skip a pause. Call it after observeState. The caller must hold Server.mu.
//
// Nobody else is forgotten when this server leads again. A follower that the state no longer lists may only be cut off,
// and lead unseen a moment later. If this server misses the stopped leader's last batch, a loss within the minute
// causes a needless pause, which is safe.
func (s *Server) forgetStoppedLeader(record Record) {
	// Only the holder of a node's vote writes to it in that term. Only handOver and the offline tools delete KeyLeader.
	handedOver := record.Intact && record.Last.Term == record.VotedFor.Term && record.Leader == ""
	if handedOver && !s.snapshot().HoldsNewest() { // rule: a leader that has stopped cleanly need not vouch
		delete(s.knownServers, record.VotedFor.ServerID)
	}
}

// isRecentlyKnown reports that a server was noted at most knownServerKept before the last commit. The caller must hold
// Server.mu.
func (s *Server) isRecentlyKnown(id string) bool {
	return s.knownServers[id].notedAt >= s.history.tenure.committedAt-knownServerKept
}

// noteFollowers notes the followers in KeyFollowers as known servers if batch replaces that list, so that a follower
// which has just left still counts. Call it before batch is applied. The caller must hold Server.mu.
func (s *Server) noteFollowers(batch []Entry) {
	if slices.ContainsFunc(batch, func(e Entry) bool { return e.Key == KeyFollowers }) {
		s.history.tenure.listsFollowers = true
		s.noteServers(strings.Fields(s.history.state[KeyFollowers])...)
	}
}

// tenure copies what this server knows of its time as the leader, for package election. The caller must hold
// Server.mu.
func (s *Server) tenure() election.Tenure {
	ids := strings.Fields(s.history.state[KeyFollowers])
	for id := range s.knownServers {
		if s.isRecentlyKnown(id) { // rule: a server that was known a moment ago must vouch too
			ids = append(ids, id)
		}
	}
	t := s.history.tenure
	needNotVouch := func(id string) bool { return id == s.cfg.ID || s.knownServers[id].retired }
	return election.Tenure{
		Since:          t.since,
		SinceCommit:    s.cfg.Now() - t.committedAt,
		ListsFollowers: t.listsFollowers,
		KnownServers:   slices.DeleteFunc(ids, needNotVouch),
	}
}

// Goodbye is the last message of a stopping follower to its leader. A stopped follower cannot vouch after a loss of
// data, which would force a pause. So it says in advance what it has seen. Callers only pass it on, as JSON, from
// Server.Retire to Leadership.Dismiss.
type Goodbye struct {
	// ID names the follower.
	ID string `json:"id"`
	// Leader is the ID of the leader that it follows.
	Leader string `json:"leader"`
	// RivalTerm is the newest term in which the follower led, or saw a server other than Leader lead.
	RivalTerm int64 `json:"rival_term"`
	// Newest is the term of the newest batch that it has seen.
	Newest int64 `json:"newest"`
}

// Retire ends the campaigns of a follower that is about to Close, and returns its goodbye. It does nothing and returns
// nil if this server leads, campaigns, or knows no leader.
func (s *Server) Retire() *Goodbye {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.campaigning { // rule: a candidate says no goodbye
		return nil
	}
	if s.leadership != nil || s.leader.ID == "" { // rule: only a follower says goodbye
		return nil
	}
	s.retired = true
	rivalTerm := election.RivalTerm(s.cfg.ID, s.commits, election.Vote{Term: s.leader.Term, ServerID: s.leader.ID})
	return &Goodbye{ID: s.cfg.ID, Leader: s.leader.ID, RivalTerm: rivalTerm, Newest: s.newestSeen.Term}
}

// Dismiss takes a follower's goodbye. From the next commit on, a cold start can skip its pause without that follower's
// report. Dismiss does nothing if the follower has seen a sign of another leader since this one took over.
//
// The goodbye counts only after a commit, because an unknown server might lead already, and the follower would have
// been the one to report it. The commit proves that this leader still had the nodes' votes.
func (l *Leadership) Dismiss(goodbye Goodbye) {
	s := l.s
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case goodbye.Leader != s.cfg.ID: // rule: a goodbye counts only for the leader that it names
		return
	case goodbye.RivalTerm >= s.history.tenure.since: // rule: a follower that saw a rival must still vouch
		return
	case goodbye.Newest > l.vote.Term: // rule: a follower that saw a newer term must still vouch
		return
	}
	l.write(nil, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.knownServers[goodbye.ID] = knownServer{notedAt: s.cfg.Now(), retired: true}
	})
}

// noteCommit notes that a batch was committed under the vote, with this longest TTL in its state. The caller must hold
// Server.mu.
func (s *Server) noteCommit(vote Vote, longest time.Duration) {
	commit := election.Commit{Vote: election.Vote(vote), Longest: longest}
	for i, known := range slices.Backward(s.commits) {
		if known.Vote == commit.Vote {
			s.commits[i] = commit
			return
		}
	}
	excess := max(0, len(s.commits)+1-commitsMax)
	s.commits = append(s.commits[excess:], commit)
}

// awaitKnownServers waits for known servers that are slow to find the node, if only their reports are missing. The
// candidate's heartbeats keep the others from campaigning meanwhile.
func (s *Server) awaitKnownServers(ctx context.Context, v Vote, plan election.Plan) {
	setBusy := func(vote Vote) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.busyVote = vote
	}
	setBusy(v)
	defer setBusy(Vote{})
	s.waitUntil(ctx, election.ReconnectWait, func() bool {
		lostVote := s.countNodes(func(nc *nodeConn) bool { return nc.voteState.term == v.Term }) == 0
		return lostVote || !s.snapshotOfVoters(v, plan).AwaitsKnownServers()
	})
}

// SkippedPause reports that the leadership began after the nodes had lost data, and that nothing was lost: this server
// had the whole state in its memory, and the others vouched for it.
func (l *Leadership) SkippedPause() bool { return l.loss.skippedPause }

// MergeRecoveryEvents takes in the recovery events that another server knows of, and returns all that this server knows
// of now, which are 8 at most. The caller must not change the result.
//
// A state machine that writes KeyFollowers has the leader and each follower exchange these lists until they are equal.
// If one of them saw a commit that was lost without a pause, the leader stores a pause and ends its leadership.
func (s *Server) MergeRecoveryEvents(heard []RecoveryEvent) []RecoveryEvent {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mergeEvents(heard...)
	return s.recoveryEvents
}

// mergeEvents is MergeRecoveryEvents with Server.mu held.
func (s *Server) mergeEvents(heard ...election.RecoveryEvent) {
	s.recoveryEvents = election.MergeEvents(s.recoveryEvents, heard)
	s.commits = election.RecordHiddenCommits(s.recoveryEvents, s.commits)
	serves := s.leadership != nil && s.leadership.leads && !s.leadership.resigned
	if serves && election.UncoveredTTL(s.recoveryEvents) > 0 { // rule: a hidden loss causes a pause
		s.leadership.pauseLate()
	}
}

// MergeRecoveryEvents is Server.MergeRecoveryEvents of the server that leads.
func (l *Leadership) MergeRecoveryEvents(heard []RecoveryEvent) []RecoveryEvent {
	return l.s.MergeRecoveryEvents(heard)
}

// pauseLate makes up for a pause that was wrongly left out. It stores the loss as a cold start does, in the last batch
// of the leadership. The next leadership then begins with the pause and with empty budgets, whoever leads. The caller
// must hold Server.mu.
func (l *Leadership) pauseLate() {
	s := l.s
	s.cfg.Log.Warn("a server came back that saw grants which were lost, so permits may be held twice: " +
		"stop the jobs that `permitd ps` does not list, and import your definitions again")
	plan := election.PlanLatePause(s.snapshot(), s.recoveryEvents)
	term := election.LastTerm(l.vote.Term, s.recoveryEvents)
	pause := election.Paused(term, election.UncoveredTTL(s.recoveryEvents))
	entries := append(s.recordLoss(plan), Entry{KeyRecoveryPause, formatMillis(s.pauseEnd(l.Clock(), plan))})
	l.write(entries, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mergeEvents(pause)
		l.end("it begins anew with a pause")
		signal(s.wake)
	})
	l.resigned = true
}
