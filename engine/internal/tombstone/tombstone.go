// Package tombstone remembers for a minute how leases ended, so that a repeated release is answered as the first and a
// repeated acquire takes no second permit. There may be a million tombstones, so they have hashes instead of texts, and
// many of them share a stored record. As full records, they would account for most of the memory, the disk writes and
// the time of a failover.
//
// The hashes have 64 bits. With a million tombstones, about one new request in 10^12 collides with one and is refused.
// A collision never causes a grant.
//
// A record is the time at which its last lease ended (8 bytes), and for each lease the hash of its ID (8), the hash of
// its key or 0 (8), its Fingerprint (4) and its Ending (1). Numbers are big-endian.
package tombstone

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

const (
	RecordPrefix = "e/"        // RecordPrefix and a number that grows with the time make a record's key.
	Kept         = time.Minute // Kept is how long a tombstone stays at least, unless there are more than hashesMax.
	Bytes        = 100         // Bytes estimates a tombstone's memory, with two entries of the index.
)

// Tombstone is what is remembered of a request.
type Tombstone struct {
	// Fingerprint is a hash of the request's parameters. It tells a retry from another request with the same key: after
	// "job-7" asked for 2 permits, "job-7" for 3 has another fingerprint, and is refused. A tombstone can also refuse
	// the outdated attempts of a call that a client has retried. Then this is the number of the first valid attempt.
	Fingerprint uint32
	// Ending is the caller's number for the way in which the request ended.
	Ending uint8
}

// Set is the tombstones of a state. It is not safe for concurrent use.
type Set struct {
	memory     *overload.Allowance
	store      func(key, value string)
	index      index
	blocks     []block // blocks has the oldest first.
	next       uint64  // next is the number of the next block.
	openRecord []byte  // openRecord is the last block's record, or empty if the next Add must begin a block.
	openedAt   time.Duration
	dirty      bool // dirty says that openRecord has tombstones that are not stored yet.
}

// A block is the tombstones that share a record, and expire together.
type block struct {
	key, record string
	expiresAt   time.Duration
	generation  *generation       // generation is the part of the index that has the block's tombstones.
	charges     []overload.Charge // charges has one charge for each user.
}

// NewSet returns an empty set that charges memory for its tombstones, and passes changed records to store; "" deletes
// one.
func NewSet(memory *overload.Allowance, store func(key, value string)) *Set {
	return &Set{memory: memory, store: store}
}

const (
	headerSize      = 8
	entrySize       = 21
	hashesMax       = 6_000_000              // hashesMax holds 3,000,000 keyed releases: 50,000 a second for a minute.
	blockSpan       = 100 * time.Millisecond // blockSpan is how long a block takes further leases.
	blockRewriteMax = 512                    // blockRewriteMax is the size in bytes above which Flush closes a block.
	blockMax        = 32 << 10               // blockMax is in bytes.
)

// Hash returns the hash under which a tombstone is found, which is never 0. It uses SHA-256, so that a client cannot
// craft a key that collides with another user's key.
func Hash(texts ...string) uint64 {
	b := make([]byte, 0, 256)
	for _, text := range texts {
		b = append(append(b, text...), 0)
	}
	sum := sha256.Sum256(b)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// Find returns the tombstone with this Hash of an ID or a key.
func (ts *Set) Find(hash uint64) (Tombstone, bool) {
	e, g := ts.index.find(hash)
	return e.tombstone(), g != nil
}

// CountRepeat counts a use of the tombstone with this Hash. It returns the count, which stops at 255 and is not stored,
// and a time by which the tombstone has expired. Both are 0 if there is no such tombstone.
func (ts *Set) CountRepeat(hash uint64) (repeats uint8, expiredAt time.Duration) {
	e, g := ts.index.find(hash)
	if g == nil {
		return 0, 0
	}
	e.repeats = min(e.repeats, math.MaxUint8-1) + 1
	g.byHash[hash] = e
	return e.repeats, g.began + time.Duration(e.addedMS)*time.Millisecond + blockSpan + Kept
}

// Add leaves a tombstone under the Hash of an ID, and that of a key unless it is 0. It counts as memory of user, and
// its record is stored by the next Flush at the latest. It replaces an earlier tombstone under the same ID or key.
func (ts *Set) Add(now time.Duration, user string, id, key uint64, t Tombstone) {
	if len(ts.openRecord) == 0 || len(ts.openRecord) >= blockMax || now >= ts.openedAt+blockSpan {
		ts.Flush()
		recordKey := fmt.Sprintf("%s%012x", RecordPrefix, ts.next)
		ts.blocks = append(ts.blocks, block{key: recordKey, generation: ts.index.generationAt(now)})
		ts.openRecord = append(ts.openRecord[:0], make([]byte, headerSize)...)
		ts.openedAt = now
		ts.next++
	}
	be := binary.BigEndian
	from := len(ts.openRecord)
	be.PutUint64(ts.openRecord, uint64(now))
	ts.openRecord = be.AppendUint64(ts.openRecord, id)
	ts.openRecord = be.AppendUint64(ts.openRecord, key)
	ts.openRecord = be.AppendUint32(ts.openRecord, t.Fingerprint)
	ts.openRecord = append(ts.openRecord, t.Ending)
	last := &ts.blocks[len(ts.blocks)-1]
	last.expiresAt = now + Kept
	ts.dirty = true
	last.generation.add(now, ts.openRecord[from:])
	last.charge(ts.memory, user)
}

// charge counts a tombstone of a user until the block expires.
func (b *block) charge(memory *overload.Allowance, user string) {
	for i := range b.charges {
		if c := &b.charges[i]; c.User() == user {
			c.Resize(c.Amount() + Bytes)
			return
		}
	}
	b.charges = append(b.charges, memory.Charge(user, Bytes))
}

// eachTombstone visits the hashes in a record without its header.
func eachTombstone(b []byte, visit func(hash uint64, t Tombstone)) {
	for ; len(b) > 0; b = b[entrySize:] {
		t := Tombstone{Fingerprint: binary.BigEndian.Uint32(b[16:]), Ending: b[20]}
		visit(binary.BigEndian.Uint64(b), t)
		if key := binary.BigEndian.Uint64(b[8:]); key != 0 {
			visit(key, t)
		}
	}
}

// Flush stores the record that Add has changed.
func (ts *Set) Flush() {
	if !ts.dirty {
		return
	}
	last := &ts.blocks[len(ts.blocks)-1]
	last.record = string(ts.openRecord)
	ts.dirty = false
	ts.store(last.key, last.record)
	if len(ts.openRecord) > blockRewriteMax {
		ts.openRecord = ts.openRecord[:0]
	}
}

// Next returns when Expire has work to do, or the largest Duration.
func (ts *Set) Next() time.Duration {
	if len(ts.blocks) == 0 {
		return math.MaxInt64
	}
	return ts.blocks[0].expiresAt
}

// Expire forgets the tombstones whose time is over, and deletes their records.
func (ts *Set) Expire(now time.Duration) {
	for len(ts.blocks) > 0 && (ts.Next() <= now || ts.index.hashes() > hashesMax) {
		for _, c := range ts.blocks[0].charges {
			c.Release()
		}
		if len(ts.blocks) == 1 {
			ts.store(ts.blocks[0].key, "")
			*ts = Set{memory: ts.memory, store: ts.store, next: ts.next}
			return
		}
		oldest := ts.blocks[0]
		ts.blocks[0] = block{}
		ts.blocks = ts.blocks[1:]
		eachTombstone([]byte(oldest.record[headerSize:]), oldest.generation.remove)
		ts.index.dropBefore(ts.blocks[0].generation)
		ts.store(oldest.key, "")
	}
}

// CheckRecord returns an error unless record is complete, and each Ending in it is less than endings.
func CheckRecord(record string, endings int) error {
	if len(record)%entrySize != headerSize {
		return errors.New("wrong length")
	}
	for i := headerSize + entrySize - 1; i < len(record); i += entrySize {
		if int(record[i]) >= endings {
			return errors.New("unknown end of a lease")
		}
	}
	return nil
}

// Load adds a stored record, or returns the error of CheckRecord. Call it in the order of the keys. A record names no
// users, so its memory is not charged. An anonymous charge would make the heaviest user's part look smaller.
func (ts *Set) Load(key, record string, endings int) error {
	number, err := strconv.ParseUint(strings.TrimPrefix(key, RecordPrefix), 16, 64)
	if err = errors.Join(err, CheckRecord(record, endings)); err != nil {
		return err
	}
	b := []byte(record)
	ended := time.Duration(binary.BigEndian.Uint64(b))
	loaded := block{key: key, record: record, expiresAt: ended + Kept, generation: ts.index.generationAt(ended)}
	ts.blocks = append(ts.blocks, loaded)
	ts.next = max(ts.next, number+1)
	loaded.generation.add(ended, b[headerSize:])
	return nil
}
