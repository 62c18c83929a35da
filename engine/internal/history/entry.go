package history

import (
	"encoding/binary"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// Entry is what one lease held of one semaphore. Times are kept to the millisecond.
type Entry struct {
	Semaphore string
	ID        string // ID is the public ID, not the lease string.
	Fence     int64
	Slots     semaphore.Slots
	SlotNames []string
	Holder    string
	Principal string
	Address   string
	Tenant    string
	Cost      map[string]int64 // Cost is keyed by budget, and is as the holder corrected it.
	Waited    time.Duration
	Start     time.Time
	End       time.Time // End is zero while the lease is held.
	// Outcome is held, released, expired, broken or deleted. It is shrunk for slots that were given back before the
	// others. An entry with the outcome corrected has the difference that a late report made to the Cost of an earlier
	// entry. Log.Find merges the two.
	Outcome string
	Revoked bool
	Reason  string // Reason is the reason for a break or a revocation.

	// FirstID is the ID with which the request first queued, if a retry has changed that. It is kept only in memory.
	FirstID string

	// The history does not store these two. Only the entries that the engine reports when a lease ends have them.

	// OverLimit says that the lease was granted over a limit, by a semaphore with observe_only.
	OverLimit bool
	// Unpaid replaces Cost if the lease was over a limit of this semaphore, which then charged nothing.
	Unpaid map[string]int64
}

func (e *Entry) texts() [7]*string {
	return [...]*string{&e.ID, &e.Holder, &e.Principal, &e.Address, &e.Tenant, &e.Outcome, &e.Reason}
}

// appendEntry appends to b how e differs from the previous entry, prev. This is a part of the storage format. An
// unchanged text is written as 0. Any other text is 1 + the length of the common prefix, followed by the rest. So
// "worker-12" after "worker-7" is written as 8 and "12".
//
// Neighbouring leases share most fields, so an entry takes about 40 bytes without a compressor, and can be appended to
// a chunk.
func appendEntry(b []byte, e, prev *Entry) []byte {
	end := e.End.UnixMilli()
	revoked := int64(0)
	if e.Revoked {
		revoked = 1
	}
	heldFor := end - e.Start.UnixMilli()
	b = appendInts(b, e.Fence-prev.Fence, end-prev.End.UnixMilli(), heldFor, e.Waited.Milliseconds(), revoked)
	before := prev.texts()
	for i, field := range e.texts() {
		text, old := *field, *before[i]
		if text == old {
			b = append(b, 0)
			continue
		}
		common := 0
		for common < min(len(text), len(old)) && text[common] == old[common] {
			common++
		}
		b = appendText(appendInts(b, int64(1+common)), text[common:])
	}
	b = appendInts(b, int64(len(e.Slots)))
	for _, span := range e.Slots {
		b = appendInts(b, int64(span.First), int64(span.Last-span.First))
	}
	b = appendInts(b, int64(len(e.SlotNames)))
	for _, name := range e.SlotNames {
		b = appendText(b, name)
	}
	b = appendInts(b, int64(len(e.Cost)))
	for budget, amount := range e.Cost {
		b = appendInts(appendText(b, budget), amount)
	}
	return b
}

func appendInts(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendVarint(b, n)
	}
	return b
}

func appendText(b []byte, text string) []byte {
	return append(appendInts(b, int64(len(text))), text...)
}

// decoder reads what appendEntry wrote. Once it has failed, it returns zero values.
type decoder struct {
	rest   []byte
	failed bool
}

func (d *decoder) int() int64 {
	n, size := binary.Varint(d.rest)
	if size <= 0 {
		*d = decoder{failed: true}
		return 0
	}
	d.rest = d.rest[size:]
	return n
}

// upTo reads a number, and fails unless it is from 0 to most.
func (d *decoder) upTo(most int) int {
	n := d.int()
	if n < 0 || n > int64(most) {
		*d = decoder{failed: true}
		return 0
	}
	return int(n)
}

// length reads the number of things that follow, each of at least a byte.
func (d *decoder) length() int {
	_, size := binary.Varint(d.rest)
	return d.upTo(len(d.rest) - size)
}

func (d *decoder) text() string {
	n := d.length()
	text := string(d.rest[:n])
	d.rest = d.rest[n:]
	return text
}

// next turns e into the entry that follows it.
func (d *decoder) next(e *Entry) {
	e.Fence += d.int()
	end := e.End.UnixMilli() + d.int()
	e.End = time.UnixMilli(end)
	e.Start = time.UnixMilli(end - d.int())
	e.Waited = time.Duration(d.int()) * time.Millisecond
	e.Revoked = d.int() == 1
	for _, field := range e.texts() {
		if n := d.upTo(1 + len(*field)); n > 0 {
			*field = (*field)[:n-1] + d.text()
		}
	}
	e.Slots = nil
	e.SlotNames = nil
	e.Cost = nil
	for range d.length() {
		first := int(d.int())
		e.Slots = append(e.Slots, semaphore.Span{First: first, Last: first + d.upTo(semaphore.WeightMax)})
	}
	for range d.length() {
		e.SlotNames = append(e.SlotNames, d.text())
	}
	for i := range d.length() {
		if i == 0 {
			e.Cost = map[string]int64{}
		}
		budget := d.text()
		e.Cost[budget] = d.int()
	}
}
