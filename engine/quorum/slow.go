package quorum

import (
	"context"
	"errors"
	"slices"
	"time"
)

// Votes are small and a state is large, so a replica on a slow link can win every election and finish none. Each of its
// votes restarts the election timeout of the others. This file decides when a replica "sits out": it takes a much
// longer election timeout, so that the others campaign first. The file also tracks which nodes were too slow to read
// the state from. That decides when an election starts and who is asked first, never who may write.

const (
	// rivalMemory is for how long another leader's batch shows that this replica is not the only server.
	rivalMemory = 5 * time.Minute
	// wastedTimeMax is how much time a replica may spend on elections without a commit before it sits out, even if it
	// knows of no other server. A server that never gets a turn leaves no trace on the nodes.
	wastedTimeMax = 10 * time.Second
)

// setbacks is what went wrong in this replica's elections since it last committed, or saw another replica lead.
type setbacks struct {
	slowNodes  []string      // slowNodes names the nodes from which a read of the state has timed out.
	wastedTime time.Duration // wastedTime was spent on lost elections, and on waiting in vain for a commit.
	// needsSlowNode says that an election could not be won without slowNodes. Until then the replica avoids those nodes
	// instead of sitting out, because the fault may be theirs.
	needsSlowNode bool
}

// noteCampaign counts the time of an election that has just ended, unless this replica has won it.
func (r *Replica) noteCampaign(took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reign == nil {
		r.setbacks.wastedTime += took
	}
}

// forgetSetbacksInOutage forgets the setbacks if so many nodes fail with errors that a fast replica could not lead
// either. A timeout does not count as such an error, nor does a vote for another replica. The caller must hold
// Replica.mu.
func (r *Replica) forgetSetbacksInOutage() {
	broken := r.countLinks(func(l *link) bool {
		return !l.up && l.err != nil && !errors.Is(l.err, context.DeadlineExceeded) && !errors.Is(l.err, ErrRefused)
	})
	if len(r.links)-broken < r.quorum { // rule: errors of the nodes are no reason to sit out
		r.setbacks = setbacks{}
	}
}

// noteFailedRead marks the node as slow if a page or the whole read under the vote p has timed out. The caller must
// hold Replica.mu.
func (l *link) noteFailedRead(p Promise) {
	// If the vote still holds, the connection is intact, so the read as a whole ran out of time.
	timedOut := l.ballot.term == p.Term || errors.Is(l.err, context.DeadlineExceeded)
	if timedOut && l.integrity.damage == nil && !l.isSlow() {
		l.r.setbacks.slowNodes = append(l.r.setbacks.slowNodes, l.status.Name)
	}
}

// forgetSetbacks ends the sitting out once another replica has led for longer than a poll can take. Until then the
// other nodes may still look silent, and this replica would depose the new leader. record is about to replace l.record.
// The caller must hold Replica.mu.
func (l *link) forgetSetbacks(record Record) {
	otherWrites := record.Last != l.record.Last && record.Promised.Replica != l.r.cfg.ID
	if otherWrites && l.polledAt.Sub(l.leaderSince) > answerTimeout+pollEvery { // rule: sitting out ends
		l.r.setbacks = setbacks{}
	}
}

// isSlow reports whether the node is among setbacks.slowNodes. The caller must hold Replica.mu.
func (l *link) isSlow() bool { return slices.Contains(l.r.setbacks.slowNodes, l.status.Name) }

// fallBackOnSlowNodes notes that an election needs the slow nodes. It returns false if this replica must sit out before
// it asks them, because a second read has smaller pages and can keep the others waiting for a minute.
func (r *Replica) fallBackOnSlowNodes() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	hasSatOut := r.sitsOut()
	r.setbacks.needsSlowNode = true
	beginsToSitOut := !hasSatOut && r.sitsOut()
	return !beginsToSitOut || r.snapshot().Cold() // Nobody sits out a cold start.
}

// sitsOut reports whether this replica should let the other replicas campaign first. The caller must hold Replica.mu.
func (r *Replica) sitsOut() bool {
	if r.setbacks.wastedTime >= wastedTimeMax { // rule: a replica whose elections keep failing sits out
		return true
	}
	mustRead := r.history.newest().Compare(r.newestSeen) < 0
	return r.setbacks.needsSlowNode && mustRead && time.Since(r.progressAt) < rivalMemory
}
