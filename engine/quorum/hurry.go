package quorum

import (
	"errors"
	"slices"
	"time"
)

// This file shortens the pause between two leaders. It decides when nodes are read and when an election starts, never who may write.

const (
	hurryFor      = time.Second            // after a sign that the leader changes, the nodes are polled often
	hurryEvery    = 10 * time.Millisecond  // so often, if they are near
	goneSilence   = 150 * time.Millisecond // replaces silenceMax for a leader whose port is closed
	goneRandom    = 100 * time.Millisecond // and randomMax
	reassureEvery = 25 * time.Millisecond
	reassureFor   = 3 * hurryFor
	stalledAfter  = time.Second // without a new batch, see Stalled
)

// Hurry polls the nodes often for a second. Call it when the connection to the leader has ended.
func (r *Replica) Hurry() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.hurry()
}

func (r *Replica) hurry() {
	r.hurried = time.Now()
	for _, l := range r.links {
		l.pollSoon()
	}
}

// pollSoon adds a poll if a change of leader is likely. The connection stays mostly free for an election. The lock is held.
func (l *link) pollSoon() {
	silence := time.Since(l.changed)
	nearTimeout := silence > silenceMax-pollEvery && silence < silenceMax+randomMax
	likely := time.Since(l.r.hurried) < hurryFor || nearTimeout
	pause := max(hurryEvery, 4*l.status.Latency)
	if likely && pause < pollEvery && l.record.Promised.Replica != l.r.cfg.ID {
		l.soon.Reset(pause - time.Since(l.polled))
	}
}

// Suspect tells that the leader's port refuses connections, within a second after a connection to it has ended. Unless the leader
// keeps writing (see Reign.Reassure), an election starts after about 200 ms.
func (r *Replica) Suspect(leader Leader) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.suspect = leader.ID
	r.suspected = time.Now()
	r.hurry()
}

// missesSuspect says whether the node has not heard from the suspected leader, nor from a candidate.
func (r *Replica) missesSuspect(l *link) bool {
	if time.Since(r.suspected) > hurryFor { // rule: a suspicion ends before the leader stops reassuring
		return false
	}
	silence := min(l.polled.Sub(l.changed), l.polled.Sub(r.suspected))
	patience := goneSilence + 2*l.status.Latency + time.Duration(r.random*float64(goneRandom))
	return l.up && l.record.Promised.Replica == r.suspect && silence >= patience
}

// Reassure writes often for three seconds, or until the reign is over, and then returns. Call it when the connection of another
// replica has ended, which may Suspect this one.
func (t *Reign) Reassure() {
	for range reassureFor / reassureEvery {
		select {
		case <-t.done:
			return
		case <-time.After(reassureEvery):
		}
		t.r.mu.Lock()
		if time.Since(t.written) >= reassureEvery {
			t.write(nil, nil)
		}
		t.r.mu.Unlock()
	}
}

// breaksTie says whether the votes of this replica's last election were split, and it has the first node's. The lock is held.
func (r *Replica) breaksTie() bool {
	votes := map[string]int{}
	for _, l := range r.links {
		if p := l.record.Promised; l.up {
			if votes[p.Replica]++; p.Term != r.asked || votes[p.Replica] >= r.quorum {
				return false
			}
		} else if errors.Is(l.err, ErrRefused) { // it is about to say for whom it voted
			return false
		}
	}
	first := slices.IndexFunc(r.links, func(l *link) bool { return l.up })
	return r.newest.Term < r.asked && first >= 0 && r.links[first].record.Promised.Replica == r.cfg.ID
}

// Stalled reports that a quorum of the nodes answers and has shown no new batch for a second: no replica has a leader.
func (r *Replica) Stalled() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.count(func(l *link) bool { return l.up && l.polled.Sub(r.lively) > stalledAfter }) >= r.quorum
}
