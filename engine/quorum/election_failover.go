package quorum

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// A candidate that is busy must not be taken for dead, and a leader that no server can connect to must be replaced.
// Servers see each other only through the nodes, so they leave two signals there: a candidate's heartbeat, and a
// leader's mark that nobody is connected to it. Both only decide when an election starts, never who may write.
//
// Say nobody reaches the leader A from 0 s on, and A reaches nothing but the nodes. B replaces, or "challenges", A at
// 7 s. A cannot know that the fault is its own, and challenges B at 11 s. Callers reach only B, which earns B a second
// challenge at 14 s. No server gets a third, so two servers that both have callers stop changing places.

const (
	// soloMark begins KeyLeader while no other server is connected to the leader. The term follows it, so a release
	// that does not know the mark reads "+7" as the number 7.
	soloMark = "+"

	// stableAfter is how long a leader must be without the mark before a server may replace an unreachable leader
	// again.
	stableAfter = 10 * time.Second
)

// candidateHeartbeat shows the other servers that this one is alive while it reads the state or waits for known
// servers, which they would take for silence. It writes an empty part of a reload (Conn.Put), which raises Record.Parts
// and leaves the state alone.
func (nc *nodeConn) candidateHeartbeat(ctx context.Context, conn Conn) error {
	nc.s.mu.Lock()
	v := nc.s.busyVote
	due := v.Term != 0 && nc.voteState.term == v.Term && time.Since(nc.putAt) >= heartbeatEvery
	nc.s.mu.Unlock()
	if due { // rule: a candidate that reads the state is not silent
		return nc.putPart(ctx, conn, v, nil)
	}
	return nil
}

// putPart writes the next part of a reload.
func (nc *nodeConn) putPart(ctx context.Context, conn Conn, v Vote, part []Entry) error {
	err := nc.callWithTimeout(func() error { return conn.Put(ctx, v, nc.partsWritten, part) })
	nc.partsWritten++
	nc.putAt = time.Now()
	return err
}

// SetSolo stores on the nodes whether no other server is connected to this one. After some seconds of that, another
// server takes over. A leadership that never calls SetSolo is never replaced for this reason.
func (l *Leadership) SetSolo(solo bool) {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	if solo != l.solo {
		l.solo = solo
		l.write([]Entry{l.leaderEntry()}, nil)
	}
}

// leaderEntry returns the entry KeyLeader for this leadership. The caller must hold Server.mu.
func (l *Leadership) leaderEntry() Entry {
	value := fmt.Sprint(l.firstTerm, " ", l.s.cfg.ID, " ", l.s.secret, " ", l.announce)
	if l.solo {
		value = soloMark + value
	}
	return Entry{KeyLeader, value}
}

// watchLeader notes for how long a node has had the same KeyLeader. Once a leader has had followers for stableAfter,
// this server may challenge an unreachable leader again. record is about to replace nc.record. The caller must hold
// Server.mu.
func (nc *nodeConn) watchLeader(record Record) {
	if record.Leader != nc.record.Leader || nc.status.State == NodeDown {
		nc.leaderSince = nc.polledAt
	}
	writesWithFollowers := record.Last != nc.record.Last && !strings.HasPrefix(record.Leader, soloMark)
	if writesWithFollowers && nc.polledAt.Sub(nc.leaderSince) >= stableAfter {
		nc.s.challenges = 0
	}
}

// NoteCaller records that a caller has just reached this server. Of two servers that cannot reach each other, one
// that callers reach ends up leading. It never blocks.
func (s *Server) NoteCaller() {
	if !s.hasCaller.Load() { // A store for each request would make the cores contend for its cache line.
		s.hasCaller.Store(true)
	}
}

// mayChallenge reports whether this server may replace a living leader that no server reaches. The caller must hold
// Server.mu.
func (s *Server) mayChallenge() bool {
	allowed := 1
	if s.hasCaller.Load() { // rule: a server that callers reach gets a second challenge
		allowed = 2
	}
	if s.challenges >= allowed { // rule: the challenges of a server are limited, until a leader is reached
		return false
	}
	return s.cfg.Announce != ""
}
