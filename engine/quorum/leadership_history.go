package quorum

import (
	"time"

	"github.com/permitd/permitd/engine/internal/bulk"
	"github.com/permitd/permitd/engine/internal/millis"
)

// historyBytesMax bounds the batches that a leader keeps for nodes that lag or come back. A node that is further behind
// is reloaded, and keeps what it had until the copy is complete. A reload, which copies the whole state, is too rare
// and too quick to be worth more memory or a comparison of the states.
const historyBytesMax = 16 << 20

// These estimate what Go needs to keep a batch and an entry, beyond the keys and values.
const (
	batchOverheadBytes = 80
	entryOverheadBytes = 32
)

// history is the leader's state with the latest batches that made it, like Raft's log. A node that lags is sent the
// batches that it lacks from here. The history outlasts the leadership, so that it can replace data that the
// nodes lose.
type history struct {
	state    map[string]string
	checksum checksum // checksum covers state.
	before   Last     // before is the batch that precedes the first of batches.
	batches  []batch
	bytes    int

	// matchedChecksum says that the state was read from a node, and lacked no entry.
	matchedChecksum bool

	writtenAt time.Time // writtenAt is when the newest batch was added.
	loss      loss      // loss is what the state may lack (loss.go). It is kept until a leadership begins to serve.
	tenure    tenure    // tenure is this server's time as the only writer of the state (loss_skip_pause.go).
}

// batch is a set of changes that a node applies all at once.
type batch struct {
	last     Last
	entries  []Entry
	bytes    int      // bytes includes what Go needs to keep the batch.
	checksum checksum // checksum covers the state after the batch.
}

func newHistory(state map[string]string, last Last) *history {
	return &history{state: state, checksum: checksumOf(state), before: last}
}

// newest is the last batch that the state contains.
func (h *history) newest() Last {
	if len(h.batches) == 0 {
		return h.before
	}
	return h.batches[len(h.batches)-1].last
}

// longestTTL returns the longest TTL in the state.
func (h *history) longestTTL() time.Duration { return millis.Parse(h.state[KeyLongest]) }

// add applies a batch to the state, and drops the oldest batches beyond historyBytesMax.
func (h *history) add(last Last, entries []Entry) {
	// Entries are applied one by one, because a key may come twice.
	for i, e := range entries {
		h.checksum.replace(e.Key, h.state[e.Key], e.Value)
		applyEntries(h.state, entries[i:i+1])
	}
	b := batch{last: last, entries: entries, bytes: batchOverheadBytes, checksum: h.checksum}
	for _, e := range entries {
		b.bytes += entryOverheadBytes + len(e.Key) + len(e.Value)
	}
	h.batches = append(h.batches, b)
	h.bytes += b.bytes
	h.writtenAt = time.Now()
	for h.bytes > historyBytesMax && len(h.batches) > 1 {
		h.before = h.batches[0].last
		h.bytes -= h.batches[0].bytes
		h.batches[0] = batch{}
		h.batches = h.batches[1:]
	}
}

// after returns the batches that follow last. ok is false if last is not among those kept. The clock must match too:
// nodes that have lost everything may vote twice in a term, and another leader's batch can then have the same term and
// number.
func (h *history) after(last Last) (missing []batch, ok bool) {
	i := last.Number - h.before.Number
	if i < 0 || i > int64(len(h.batches)) {
		return nil, false
	}
	own := h.before
	if i > 0 {
		own = h.batches[i-1].last
	}
	if own != last { // rule: a batch with the number of one of ours may be another leader's
		return nil, false
	}
	return h.batches[i:], true
}

// contradicts reports that last, a node's last batch, is known to be none of the batches that led to the state.
// namesSelf says that the node names this server as the leader. A batch that is too old to look up contradicts the
// history if another leader wrote it during this server's tenure.
func (h *history) contradicts(last Last, namesSelf bool) bool {
	if last.Number > h.before.Number {
		_, inHistory := h.after(last)
		return !inHistory
	}
	return last.Term >= h.tenure.since && !namesSelf
}

// entries copies the state for a reload, with its checksum.
func (h *history) entries() []Entry {
	entries := append(make([]Entry, 0, 1+len(h.state)), h.checksum.entry(h.newest()))
	for key, value := range h.state {
		entries = append(entries, Entry{key, value})
	}
	return entries
}

// nextPart returns as many of the first entries as fit into one part of a reload. scale multiplies the bounds MergeMax
// and PartMax. limit is a further bound in bytes, or 0 for none. Only a part with a single entry can exceed the bounds.
func nextPart(entries []Entry, scale, limit int) []Entry {
	room := bulk.Within(limit, scale*PartMax)
	for i, e := range entries {
		room -= len(e.Key) + len(e.Value)
		if i == scale*MergeMax || (i > 0 && room < 0) {
			return entries[:i]
		}
	}
	return entries
}

// merger makes one write of several batches. A key that changed several times is written once, so a slow node has less
// to do than a fast one, and catches up. It reuses its buffers, to save allocations.
type merger struct {
	entries []Entry
	index   map[string]int // index has the position of each key in entries.
}

// merge takes as many of the batches as fit into a write of bytesMax, one at least, and keeps the last change of each
// key. The result is valid until the next call.
func (m *merger) merge(batches []batch, bytesMax int) (last Last, entries []Entry) {
	if m.index == nil {
		m.index = map[string]int{}
	}
	clear(m.index)
	m.entries = m.entries[:0]
	scanned := 0 // This bounds the time for which the caller holds its lock.
	bytes := 0
	var sum checksum
	for i, b := range batches {
		scanned += b.bytes
		tooManyEntries := len(m.entries)+len(b.entries) >= MergeMax
		tooManyBytes := scanned > PartMax || bytes+b.bytes > bytesMax
		if i > 0 && (tooManyEntries || tooManyBytes) {
			break
		}
		for _, e := range b.entries {
			if at, ok := m.index[e.Key]; ok {
				bytes += len(e.Value) - len(m.entries[at].Value)
				m.entries[at].Value = e.Value
				continue
			}
			bytes += len(e.Key) + len(e.Value)
			m.index[e.Key] = len(m.entries)
			m.entries = append(m.entries, e)
		}
		last = b.last
		sum = b.checksum
	}
	m.entries = append(m.entries, sum.entry(last))
	return last, m.entries
}
