package quorum

import "context"

// OpenByHand opens a replica that holds an election only when a test calls Elect, and writes nothing by itself.
func OpenByHand(cfg Config) (*Replica, error) {
	return open(cfg, func(_ *Replica, ctx context.Context) { <-ctx.Done() })
}

// Elect holds an election in the given term, or in a later one if the replica needs that.
func (s *Replica) Elect(ctx context.Context, term int64) {
	s.mu.Lock()
	s.campaignTerm = max(s.campaignTerm, term-1)
	s.mu.Unlock()
	s.campaign(ctx, "a test says so")
}

// KnownServersKept returns how many other replicas this replica has a record of.
func (s *Replica) KnownServersKept() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.knownServers)
}

// ErrNotMovedHere is an error of EnsureMoved that no caller needs to tell from others.
var ErrNotMovedHere = errNotMovedHere

// Rewind returns the node to a snapshot, as if nothing had happened since. Unlike Restart, it counts as no loss.
func (m *Memory) Rewind(to Snapshot) {
	m.Restart(to)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.run--
}
