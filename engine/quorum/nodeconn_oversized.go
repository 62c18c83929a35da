package quorum

// A batch cannot be split, because a failover between its parts would keep half of an operation.
//
// Say an operator refills 20,000 balances, and that batch needs 4 s on the link. Each write of it times out, and no
// later batch can pass it. The way out is a reload, which replaces the node's state with the leader's whole state. A
// reload comes in parts, so each write is small.
//
// But a reload doubles the node's data, and the node commits nothing meanwhile. So this file reserves it for a batch
// that is oversized, which means that it exceeds the node's size limit (Record.WriteBytesMax). A node has such a limit
// only while large writes to it have lately timed out or been dropped. Otherwise the limit is 0.
//
// A nodeConn is this server's connection to one node. It asks needsReloadFor before each write, and afterwards reports
// the outcome to noteFailure or noteSuccess.

// oversizedTries is how many writes of an oversized batch must fail before a reload. One failure proves nothing,
// because a brief stall of the node also lowers the limit.
const oversizedTries = 2

// oversizedWrites counts a nodeConn's failed writes of oversized batches. The count outlasts a leadership, because
// another server often takes over during such a write, and each new leader may make the same changes again.
type oversizedWrites struct {
	failures int
	// last is the batch of the latest failure.
	last Last
}

// noteFailure counts a failed write that began with b. limit is the nodeConn's limit in bytes after that failure.
func (o *oversizedWrites) noteFailure(b batch, limit int) {
	if b.isOversized(limit) {
		o.failures++
		o.last = b.last
	}
}

// noteSuccess forgets the failures if b has arrived although it exceeded limit.
func (o *oversizedWrites) noteSuccess(b batch, limit int) {
	if o.failures > 0 && b.isOversized(limit) { // rule: an oversized batch that arrives clears the failures
		*o = oversizedWrites{}
	}
}

// needsReloadFor reports whether a reload must replace the write of next, which is the first batch that the node lacks.
// It forgets the failures if their batch has arrived after all, or if the node has no size limit any more. The caller
// must hold Server.mu.
func (nc *nodeConn) needsReloadFor(next batch, limit int) bool {
	if nc.oversized.failures == 0 {
		return false
	}
	_, inHistory := nc.s.history.after(nc.oversized.last)
	hasArrived := inHistory && nc.last.Number >= nc.oversized.last.Number
	if hasArrived || limit == 0 { // rule: separate stalls do not add up to a reload
		nc.oversized = oversizedWrites{}
	}
	return nc.oversized.failures >= oversizedTries && next.isOversized(limit)
}

// isOversized reports whether the batch exceeds limit, in bytes, even without its largest entry. A reload cannot split
// an entry either, so it would not help with one large value. A limit of 0 means none.
func (b batch) isOversized(limit int) bool {
	total, largest := 0, 0
	for _, e := range b.entries {
		size := len(e.Key) + len(e.Value)
		total += size
		largest = max(largest, size)
	}
	return limit > 0 && total-largest > limit
}
