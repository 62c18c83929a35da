package quorum

import (
	"context"
	"errors"
	"time"
)

// An election reads one node only, so the leader verifies all nodes in the background, one at a time. That is a scrub.
const (
	scrubAfter = 5 * time.Second // scrubAfter is how long a new leader waits, and the pause after an interrupted scrub.
	scrubEvery = time.Hour       // scrubEvery is the pause after a scrub that found no damage.
	// scrubStallTimeout is how long there may be no commit before a scrub gives way to writes.
	scrubStallTimeout = heartbeatEvery + 3*tickEvery
)

var errScrubInterrupted = errors.New("the node is needed for writes")

// scrub verifies the node's state if that is due and the other nodes can commit meanwhile.
func (nc *nodeConn) scrub(ctx context.Context, conn Conn) error {
	s := nc.s
	s.mu.Lock()
	if !nc.canScrub() || time.Now().Before(nc.integrity.scrubAt) || nc.otherNodeIsReading() {
		s.mu.Unlock()
		return nil
	}
	v := s.leadership.vote
	nc.integrity.scrubbing = true
	nc.integrity.scrubAt = time.Now().Add(scrubAfter)
	s.mu.Unlock()

	const intactAtVote = true // canScrub has checked that.
	state, err := readState(ctx, conn, v, intactAtVote, func(read func() error) error {
		s.mu.Lock()
		mayContinue := nc.canScrub()
		s.mu.Unlock()
		if !mayContinue {
			return errScrubInterrupted
		}
		return nc.callWithTimeout(read)
	})
	undamaged := false
	if err == nil {
		_, undamaged = nc.verifyChecksum(state)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	nc.integrity.scrubbing = false
	if undamaged {
		nc.integrity.scrubAt = time.Now().Add(scrubEvery)
	}
	if errors.Is(err, errScrubInterrupted) {
		return nil
	}
	return err
}

// canScrub reports whether the node takes this server's writes, and a quorum does so without it. The caller must hold
// Server.mu.
func (nc *nodeConn) canScrub() bool {
	leadership := nc.s.leadership
	takesWrites := func(o *nodeConn) bool {
		inTerm := o.voteState.term == leadership.vote.Term && o.acknowledged >= leadership.termStartBatch
		return inTerm && o.voteState.intact && !o.loading
	}
	redundant := leadership != nil && takesWrites(nc) && nc.s.countNodes(takesWrites) > nc.s.quorum
	return redundant && len(nc.calls) == 0 && time.Since(leadership.progressAt) < scrubStallTimeout
}
