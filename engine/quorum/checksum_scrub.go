package quorum

import (
	"context"
	"errors"
	"time"
)

// An election reads one node only, so the leader verifies all nodes in the background, one at a time. That is a scrub.
const (
	scrubAfter = 5 * time.Second // scrubAfter is the pause at the start of a reign, and after an interrupted scrub.
	scrubEvery = time.Hour       // scrubEvery is the pause after a scrub that found no damage.
	// scrubStallTimeout is how long there may be no commit before a scrub gives way to writes.
	scrubStallTimeout = heartbeatEvery + 3*tickEvery
)

var errScrubInterrupted = errors.New("the node is needed for writes")

// scrub verifies the node's state if that is due and the other nodes can commit meanwhile.
func (l *link) scrub(ctx context.Context, conn Conn) error {
	r := l.r
	r.mu.Lock()
	if !l.canScrub() || time.Now().Before(l.integrity.scrubAt) || l.otherLinkIsReading() {
		r.mu.Unlock()
		return nil
	}
	p := r.reign.vote
	l.integrity.scrubbing = true
	l.integrity.scrubAt = time.Now().Add(scrubAfter)
	r.mu.Unlock()

	const intactAtVote = true // canScrub has checked that.
	state, err := readState(ctx, conn, p, intactAtVote, func(read func() error) error {
		r.mu.Lock()
		mayContinue := l.canScrub()
		r.mu.Unlock()
		if !mayContinue {
			return errScrubInterrupted
		}
		return l.callWithTimeout(read)
	})
	undamaged := false
	if err == nil {
		_, undamaged = l.verifyChecksum(state)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	l.integrity.scrubbing = false
	if undamaged {
		l.integrity.scrubAt = time.Now().Add(scrubEvery)
	}
	if errors.Is(err, errScrubInterrupted) {
		return nil
	}
	return err
}

// canScrub reports whether the node takes this replica's writes, and a quorum does so without it. The caller must hold
// Replica.mu.
func (l *link) canScrub() bool {
	reign := l.r.reign
	takesWrites := func(o *link) bool {
		inTerm := o.ballot.term == reign.vote.Term && o.acknowledged >= reign.termStartBatch
		return inTerm && o.ballot.intact && !o.loading
	}
	redundant := reign != nil && takesWrites(l) && l.r.countLinks(takesWrites) > l.r.quorum
	return redundant && len(l.calls) == 0 && time.Since(reign.progressAt) < scrubStallTimeout
}
