package quorum

import "context"

// OpenByHand opens a server that holds an election only when a test calls Elect, and writes nothing by itself.
func OpenByHand(cfg Config) (*Server, error) {
	return open(cfg, func(_ *Server, ctx context.Context) { <-ctx.Done() })
}

// Elect holds an election in the given term, or in a later one if the server needs that.
func (s *Server) Elect(ctx context.Context, term int64) {
	s.mu.Lock()
	s.campaignTerm = max(s.campaignTerm, term-1)
	s.mu.Unlock()
	s.campaign(ctx, "a test says so")
}

// KnownServersKept returns how many other servers this server has a record of.
func (s *Server) KnownServersKept() int {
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

// Inspect lets look read the node's state, without the cost of a copy.
func (m *Memory) Inspect(look func(state map[string]string)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	look(m.kept.state)
}

// Committed returns the number of the newest committed batch.
func (l *Leadership) Committed() int64 {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	return l.committed
}
