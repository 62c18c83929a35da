package quorum

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

// A node can return a damaged state without any error, say after somebody has edited a key. So each write carries a
// checksum of the whole state, and a node whose state does not match counts as one that lost its data. A checksum in
// each record would miss a record that is lost, stale or under the wrong key. The sum cannot say which record is wrong,
// but a damaged node is reloaded as a whole anyway.

// keyChecksum goes to a node with every write. Its value has the term, the number of entries and their hash. The key is
// not part of history.state.
const keyChecksum = "checksum"

// integrity is what a nodeConn knows of damage to its node's state. Server.mu guards it.
type integrity struct {
	damage    error     // damage is what was found wrong with the state, or nil.
	damagedAt Last      // damagedAt is the batch that the damaged state ended with.
	scrubAt   time.Time // scrubAt is when the state is verified next.
	scrubbing bool      // scrubbing is set while it is being verified.
}

// checksum covers a whole state. It is the sum of its entries' hashes, so a change costs only the hashes of the old and
// the new value.
type checksum struct {
	count int
	sum   uint64
}

func checksumOf(state map[string]string) (c checksum) {
	for key, value := range state {
		c.replace(key, "", value)
	}
	return c
}

// replace accounts for a changed value. An empty value means that the key is absent.
func (c *checksum) replace(key, old, value string) {
	// The factor is odd, so that the product loses no bits.
	factor := xxhash.Sum64String(key) | 1
	if old != "" {
		c.count--
		c.sum -= factor * xxhash.Sum64String(old)
	}
	if value != "" {
		c.count++
		c.sum += factor * xxhash.Sum64String(value)
	}
}

// entry is the checksum as stored with a batch. It covers the batch's clock too: a wrong one would end leases early.
func (c checksum) entry(last Last) Entry {
	sum := c.sum + uint64(last.Number) + uint64(last.Clock)
	b := strconv.AppendInt(make([]byte, 0, 64), last.Term, 10)
	b = append(b, ' ')
	b = strconv.AppendInt(b, int64(c.count), 10)
	b = append(b, ' ')
	b = strconv.AppendUint(b, sum, 16)
	return Entry{keyChecksum, string(b)}
}

// verify removes the checksum from a state that was read from a node with this record, and returns an ErrDamaged unless
// the state is undamaged. A mismatch is expected if the node is known to lack entries, or if an old release wrote the
// state. Then check, if not nil, tests each entry instead.
func verify(state map[string]string, record Record, check func(key, value string) error) (checksum, error) {
	stored := state[keyChecksum]
	delete(state, keyChecksum)
	sum := checksumOf(state)
	if stored == sum.entry(record.Last).Value {
		return sum, nil
	}
	var term int64
	var count int
	// Both stay 0 if the checksum is missing.
	_, _ = fmt.Sscan(stored, &term, &count)
	writtenInLastTerm := stored != "" && term == record.Last.Term
	hasAllEntries := writtenInLastTerm && count == len(state)

	// A cold start allows for a node that is known to lack entries.
	knownIncomplete := !record.Intact && !hasAllEntries
	// The last leader's release wrote no checksums.
	predatesChecksums := !writtenInLastTerm && parseLabel(record.Cluster).format == oldestFormat && len(state) > 0
	if !knownIncomplete && !predatesChecksums {
		return sum, fmt.Errorf("%w (checksum mismatch)", ErrDamaged)
	}
	for key, value := range state {
		if check != nil && check(key, value) != nil {
			return sum, fmt.Errorf("%w (record %q is unreadable)", ErrDamaged, key)
		}
	}
	return sum, nil
}

// verifyChecksum verifies a state that was just read from the node. If it is damaged, the node counts as one that lost
// its data from now on.
func (nc *nodeConn) verifyChecksum(state map[string]string) (checksum, bool) {
	s := nc.s
	s.mu.Lock()
	record := Record{Cluster: nc.record.Cluster, Last: nc.last, Intact: nc.voteState.intact}
	s.mu.Unlock()
	sum, err := verify(state, record, s.cfg.Check)
	if err == nil {
		return sum, true
	}
	s.cfg.Log.Warn("a node is damaged", "node", nc.node.Name(), "error", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	nc.integrity.damage = err
	nc.integrity.damagedAt = nc.last
	nc.voteState.intact = false
	nc.record.Intact = false
	nc.updateStatus()
	signal(nc.wake)
	return sum, false
}

// markIfDamaged marks the record of a damaged node as having lost data, until somebody has written to the node. The
// caller must hold Server.mu.
func (nc *nodeConn) markIfDamaged(record Record) Record {
	if record.Last != nc.integrity.damagedAt {
		nc.integrity.damage = nil
	}
	// A node whose last batch is unreadable must not pass for an empty one.
	if record.Last == (Last{}) {
		nc.integrity.damage = nil
		nc.integrity.damagedAt = Last{}
		if record.Intact || record.Leader != "" || record.Longest > 0 {
			nc.integrity.damage = fmt.Errorf("%w (the number of its last write is unreadable)", ErrDamaged)
		}
	}
	record.Intact = record.Intact && nc.integrity.damage == nil
	return record
}

// allDamagedError returns the error for a cold start that has found no state, or nil if none of the nodes is damaged.
// The caller must hold Server.mu.
func allDamagedError(nodeConns []*nodeConn) error {
	var names []string
	var damage error
	for _, nc := range nodeConns {
		if nc.integrity.damage != nil {
			names = append(names, nc.node.Name())
			damage = nc.integrity.damage
		}
	}
	if damage == nil {
		return nil
	}
	return fmt.Errorf("%s: %w and there is no sound copy: run `permitd restore`, with a backup if you have one",
		strings.Join(names, ", "), damage)
}
