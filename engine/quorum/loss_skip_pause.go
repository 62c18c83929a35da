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
// since it has the whole state in memory, if the other replicas (its peers) vouch that nobody else has led. This file
// keeps what a replica must know for that, and makes up for a pause that was wrongly left out. SAFETY.md has the
// steps, and package election the decisions.

const (
	// peerMemory is how long a replica still counts as a peer. A leader needs the report of each replica that it knew
	// of within peerMemory before its last commit, or later.
	peerMemory = time.Minute
	// commitsMax is the number of terms whose commits a replica keeps a record of.
	commitsMax = 32
)

// Skip is a recovery event: a skipped pause, a loss that was noticed late, or a committed pause. Callers only pass it
// on, as JSON; see Replica.MergeSkips.
type Skip = election.RecoveryEvent

// tenure is the time in which, as far as it knows, this replica has been the only writer of the state in its memory. It
// can span several reigns, and ends when the replica reads a state from a node or finds a loss.
type tenure struct {
	since          int64         // since is its first term.
	committedAt    time.Duration // committedAt is when a batch was last committed, on Config.Now.
	listsFollowers bool          // listsFollowers says that the state machine has written KeyFollowers.
}

// peer is what a leader knows of another replica.
type peer struct {
	notedAt time.Duration // notedAt is when it was last known to exist, on Config.Now.
	retired bool          // retired says that it has stopped cleanly and need not vouch; see Reign.Dismiss.
}

// notePeers notes that the replicas with these IDs exist, and forgets those that no longer count. The caller must hold
// Replica.mu.
func (r *Replica) notePeers(ids ...string) {
	maps.DeleteFunc(r.peers, func(id string, _ peer) bool { return !r.isRecentPeer(id) })
	for _, id := range ids {
		if id != "" {
			r.peers[id] = peer{notedAt: r.cfg.Now(), retired: r.peers[id].retired}
		}
	}
}

// forgetStoppedLeader drops a peer if record shows that it has led and then stopped cleanly. That peer cannot vouch,
// and need not, because it never campaigns again. If it has committed anything, this replica must read that from a
// node, or pause, before it can skip a pause. Call it after observeState. The caller must hold Replica.mu.
func (r *Replica) forgetStoppedLeader(record Record) {
	// Only the holder of a node's vote writes to it in that term. Only handOver and the offline tools delete KeyLeader.
	handedOver := record.Remembers && record.Last.Term == record.Promised.Term && record.Leader == ""
	if handedOver && !r.snapshot().HoldsNewest() { // rule: a leader that has stopped cleanly is no peer
		delete(r.peers, record.Promised.Replica)
	}
}

// isRecentPeer reports that a replica was noted at most peerMemory before the last commit. The caller must hold
// Replica.mu.
func (r *Replica) isRecentPeer(id string) bool {
	return r.peers[id].notedAt >= r.history.tenure.committedAt-peerMemory
}

// noteFollowers notes the followers in KeyFollowers as peers if batch replaces that list, so that a follower which has
// just left still counts. Call it before batch is applied. The caller must hold Replica.mu.
func (r *Replica) noteFollowers(batch []Entry) {
	if slices.ContainsFunc(batch, func(e Entry) bool { return e.Key == KeyFollowers }) {
		r.history.tenure.listsFollowers = true
		r.notePeers(strings.Fields(r.history.state[KeyFollowers])...)
	}
}

// tenure copies what this replica knows of its time as the leader, for package election. The caller must hold
// Replica.mu.
func (r *Replica) tenure() election.Tenure {
	peers := strings.Fields(r.history.state[KeyFollowers])
	for id := range r.peers {
		if r.isRecentPeer(id) { // rule: a replica that was known a moment ago must vouch too
			peers = append(peers, id)
		}
	}
	t := r.history.tenure
	return election.Tenure{
		Since:          t.since,
		SinceCommit:    r.cfg.Now() - t.committedAt,
		ListsFollowers: t.listsFollowers,
		Peers:          slices.DeleteFunc(peers, func(id string) bool { return id == r.cfg.ID || r.peers[id].retired }),
	}
}

// Goodbye is the last message of a stopping follower to its leader. A stopped follower cannot vouch after a loss of
// data, which would force a pause. So it says in advance what it has seen. Callers only pass it on, as JSON, from
// Replica.Retire to Reign.Dismiss.
type Goodbye struct {
	// ID names the follower.
	ID string `json:"id"`
	// Leader is the ID of the leader that it follows.
	Leader string `json:"leader"`
	// RivalTerm is the newest term in which the follower led, or saw a replica other than Leader lead.
	RivalTerm int64 `json:"rival_term"`
	// Newest is the term of the newest batch that it has seen.
	Newest int64 `json:"newest"`
}

// Retire ends the campaigns of a follower that is about to Close, and returns its goodbye. It does nothing and returns
// nil if this replica leads, campaigns, or knows no leader.
func (r *Replica) Retire() *Goodbye {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.campaigning { // rule: a candidate says no goodbye
		return nil
	}
	if r.reign != nil || r.leader.ID == "" { // rule: only a follower says goodbye
		return nil
	}
	r.retired = true
	rivalTerm := election.RivalTerm(r.cfg.ID, r.commits, election.Vote{Term: r.leader.Term, Replica: r.leader.ID})
	return &Goodbye{ID: r.cfg.ID, Leader: r.leader.ID, RivalTerm: rivalTerm, Newest: r.newestSeen.Term}
}

// Dismiss takes a follower's goodbye. From the next commit on, a cold start can skip its pause without that follower's
// report. Dismiss does nothing if the follower has seen a sign of another leader since this one took over.
//
// The goodbye counts only after a commit, because an unknown replica might lead already, and the follower would have
// been the one to report it. The commit proves that this leader still had the nodes' votes.
func (reign *Reign) Dismiss(goodbye Goodbye) {
	r := reign.r
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case goodbye.Leader != r.cfg.ID: // rule: a goodbye counts only for the leader that it names
		return
	case goodbye.RivalTerm >= r.history.tenure.since: // rule: a follower that saw a rival stays a peer
		return
	case goodbye.Newest > reign.vote.Term: // rule: a follower that saw a newer term stays a peer
		return
	}
	reign.write(nil, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.peers[goodbye.ID] = peer{notedAt: r.cfg.Now(), retired: true}
	})
}

// noteCommit notes that a batch was committed under the vote, with this longest TTL in its state. The caller must hold
// Replica.mu.
func (r *Replica) noteCommit(vote Promise, longest time.Duration) {
	commit := election.Commit{Vote: election.Vote(vote), Longest: longest}
	for i, known := range slices.Backward(r.commits) {
		if known.Vote == commit.Vote {
			r.commits[i] = commit
			return
		}
	}
	excess := max(0, len(r.commits)+1-commitsMax)
	r.commits = append(r.commits[excess:], commit)
}

// awaitPeers waits for peers that are slow to find the node, if only their reports are missing. The candidate's
// heartbeats keep the others from campaigning meanwhile.
func (r *Replica) awaitPeers(ctx context.Context, p Promise, plan election.Plan) {
	setBusy := func(vote Promise) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.busyVote = vote
	}
	setBusy(p)
	defer setBusy(Promise{})
	r.waitUntil(ctx, election.ReconnectWait, func() bool {
		lostVote := r.countLinks(func(l *link) bool { return l.ballot.term == p.Term }) == 0
		return lostVote || !r.snapshotOfVoters(p, plan).AwaitsPeers()
	})
}

// SkippedPause reports that the reign began after the nodes had lost data, and that nothing was lost: this replica had
// the whole state in its memory, and the others vouched for it.
func (reign *Reign) SkippedPause() bool { return reign.loss.skippedPause }

// MergeSkips takes in the recovery events that another replica knows of, and returns all that this replica knows of
// now, which are 8 at most. The caller must not change the result.
//
// A state machine that writes KeyFollowers has the leader and each follower exchange these lists until they are equal.
// If one of them saw a commit that was lost without a pause, the leader stores a pause and ends its reign.
func (r *Replica) MergeSkips(heard []Skip) []Skip {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mergeEvents(heard...)
	return r.recoveryEvents
}

// mergeEvents is MergeSkips with Replica.mu held.
func (r *Replica) mergeEvents(heard ...election.RecoveryEvent) {
	r.recoveryEvents = election.MergeEvents(r.recoveryEvents, heard)
	r.commits = election.RecordHiddenCommits(r.recoveryEvents, r.commits)
	serves := r.reign != nil && r.reign.leads && !r.reign.resigned
	if serves && election.UncoveredTTL(r.recoveryEvents) > 0 { // rule: a hidden loss causes a pause
		r.reign.pauseLate()
	}
}

// MergeSkips is Replica.MergeSkips of the replica that leads.
func (reign *Reign) MergeSkips(heard []Skip) []Skip { return reign.r.MergeSkips(heard) }

// pauseLate makes up for a pause that was wrongly left out. It stores the loss as a cold start does, in the last batch
// of the reign. The next reign then begins with the pause and with empty budgets, whoever leads. The caller must hold
// Replica.mu.
func (reign *Reign) pauseLate() {
	r := reign.r
	r.cfg.Log.Warn("a server came back that saw grants which were lost, so permits may be held twice: " +
		"stop the jobs that `permitd ps` does not list, and import your definitions again")
	plan := election.PlanLatePause(r.snapshot(), r.recoveryEvents)
	term := election.LastTerm(reign.vote.Term, r.recoveryEvents)
	pause := election.Paused(term, election.UncoveredTTL(r.recoveryEvents))
	entries := append(r.recordLoss(plan), Entry{KeyRecoveryPause, formatMillis(r.pauseEnd(reign.Clock(), plan))})
	reign.write(entries, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.mergeEvents(pause)
		reign.end("it begins anew with a pause")
		signal(r.wake)
	})
	reign.resigned = true
}
