package quorum

import (
	"time"

	"github.com/permitd/permitd/engine/quorum/internal/election"
)

// Regular polls and the election timeout make a failover take about two seconds. This file shortens that when there is
// a sign that the leader is gone. It decides when nodes are read and when an election starts, never who may write. The
// timeout itself cannot be shorter, or a slow fsync would depose a healthy leader.

const (
	// fastPollFor is how long the nodes are polled often after a sign that the leader changes.
	fastPollFor = election.SuspicionLasts
	// fastPollEvery is the shortest interval between those polls. Distant nodes are polled less often.
	fastPollEvery = 10 * time.Millisecond
	// fastHeartbeatEvery is how often a leader writes while a follower may suspect it.
	fastHeartbeatEvery = 25 * time.Millisecond
	// fastHeartbeatFor is how long the leader keeps up that rate. It outlasts the follower's suspicion.
	fastHeartbeatFor = 3 * election.SuspicionLasts
	// stalledAfter is how long the nodes show no new batch before Stalled reports it.
	stalledAfter = time.Second
)

// Hurry polls the nodes often for a second. Call it when the connection to the leader has ended.
func (s *Server) Hurry() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startFastPolls()
}

// startFastPolls is Hurry with Server.mu held.
func (s *Server) startFastPolls() {
	s.fastPollsSince = time.Now()
	for _, nc := range s.nodeConns {
		nc.pollSoon()
	}
}

// pollSoon schedules an extra poll if a change of leader is likely, unless the node has voted for this server. The
// poll comes at least four round trips after the last one, so that the connection stays mostly free for an election.
// The caller must hold Server.mu.
func (nc *nodeConn) pollSoon() {
	silence := time.Since(nc.changedAt)
	nearTimeout := silence > election.Timeout-pollEvery && silence < election.Timeout+election.TimeoutJitter
	likely := time.Since(nc.s.fastPollsSince) < fastPollFor || nearTimeout
	pause := max(fastPollEvery, 4*nc.status.Latency)
	if likely && pause < pollEvery && nc.record.VotedFor.ServerID != nc.s.cfg.ID {
		nc.extraPoll.Reset(pause - time.Since(nc.polledAt))
	}
}

// Suspect records that the leader's port refuses connections, within a second after a connection to it has ended.
// Unless the leader keeps writing (see Leadership.Reassure), an election starts after about 200 ms.
func (s *Server) Suspect(leader Leader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.suspect = leader.ID
	s.suspectedAt = time.Now()
	s.startFastPolls()
}

// Reassure writes fast heartbeats for three seconds, or until the leadership is over, and then returns. Call it when a
// follower's connection has ended. That follower may call Suspect, and the heartbeats keep it from campaigning. A
// refused connection proves no death, because a firewall can refuse too.
func (l *Leadership) Reassure() {
	for range fastHeartbeatFor / fastHeartbeatEvery {
		select {
		case <-l.done:
			return
		case <-time.After(fastHeartbeatEvery):
		}
		l.s.mu.Lock()
		if time.Since(l.s.history.writtenAt) >= fastHeartbeatEvery {
			l.write(nil, nil)
		}
		l.s.mu.Unlock()
	}
}

// Stalled reports that a quorum of the nodes answers and has shown no new batch for a second: no server has a leader.
func (s *Server) Stalled() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	showsStall := func(nc *nodeConn) bool { return nc.up && nc.polledAt.Sub(s.progressAt) > stalledAfter }
	return s.countNodes(showsStall) >= s.quorum
}
