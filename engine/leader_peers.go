package engine

import "time"

// peer is a server whose clients the leader serves. The leader is its own peer, too.
type peer struct {
	serverID   string         // serverID is the peer's name, or "" for the leader itself.
	send       func([]answer) // send passes answers to the peer. It never blocks.
	disconnect func()         // disconnect ends the peer's connection.
}

// addPeer begins to serve a peer. An earlier connection of the same server is cut, and commands that still arrive on
// it are ignored. The server resends those commands over the new connection.
func (l *leader) addPeer(p *peer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for q := range l.peers {
		if q.serverID == p.serverID {
			delete(l.peers, q)
			q.disconnect()
		}
	}
	l.peers[p] = true
	l.reportPeers()
	l.inbox = append(l.inbox, inboxItem{step: func(now time.Duration) {
		// The last leader may have failed before it told the peer of these revocations.
		for _, lease := range l.state.Revoked() {
			l.afterCommit.add(p, answer{Clock: now, Revoked: lease})
		}
	}})
	l.wakeUp()
}

// removePeer stops serving a peer. Its waiters' places are kept for semaphore.PlaceKept, in case it reconnects.
func (l *leader) removePeer(p *peer) {
	l.mu.Lock()
	delete(l.peers, p)
	l.reportPeers()
	l.mu.Unlock()
	l.push(inboxItem{step: func(now time.Duration) {
		// The peer may now suspect that this leader has died. Frequent writes to the nodes show that it lives.
		l.fastHeartbeats.Go(l.reign.Reassure)
		delete(l.followers, p)
		l.writeFollowers()
		var away []string
		for id, r := range l.requests {
			if r.from == p {
				away = append(away, id)
				delete(l.requests, id)
			}
		}
		l.state.AwayAll(now, away)
	}})
}

// ConnectedReplicas counts the leader and the followers that are connected to it. It is 0 on other servers.
func (e *Engine) ConnectedReplicas() int {
	l := leaderOf(e)
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.peers)
}

// reportPeers records on the nodes whether this leader has no followers connected. If that lasts, the leader may be
// unreachable, and another server takes over. The caller holds mu.
func (l *leader) reportPeers() {
	if l.cfg.Dial != nil {
		l.reign.SetSolo(len(l.peers) == 1) // The leader is always its own peer.
	}
}
