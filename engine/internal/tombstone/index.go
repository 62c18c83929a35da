package tombstone

import (
	"slices"
	"time"
)

// generationSpan is how long a generation takes further blocks. A shorter span would free memory sooner, but a lookup
// would visit more maps.
const generationSpan = Kept / 4

// An index finds tombstones by their hashes. Tombstones are stored and expire in blocks, and the blocks that begin
// within one generationSpan form a generation. The index has a map for each generation, oldest first.
//
// A Go map never shrinks. With a single map, one burst of releases would keep its memory for as long as any traffic
// follows. Instead, a generation's map is dropped when its last block has expired, which frees that memory.
type index []*generation

type generation struct {
	began  time.Duration
	byHash map[uint64]entry // byHash has a tombstone under the hash of its ID, and under that of its key.
	filter *filter          // filter is nil while byHash is small.
}

// A filter is a Bloom filter of all hashes that a generation has had. A new request looks for three tombstones that do
// not exist, and in a large map each search waits several times for the memory. The filter's answer is in one word.
// It has 512 KiB, and passes 7% of those searches on if a generation has 600,000 hashes.
type filter [1 << 16]uint64

// filterFrom is the number of hashes from which a generation has a filter.
const filterFrom = 1 << 14

// bitsOf returns the word of a hash, and its two bits in that word.
func (f *filter) bitsOf(hash uint64) (word *uint64, bits uint64) {
	return &f[uint16(hash)], 1<<(hash>>16%64) | 1<<(hash>>22%64)
}

func (f *filter) add(hash uint64) {
	word, bits := f.bitsOf(hash)
	*word |= bits
}

func (f *filter) lacks(hash uint64) bool {
	word, bits := f.bitsOf(hash)
	return *word&bits != bits
}

// An entry is a Tombstone together with what only the index knows. It does not embed the Tombstone, whose padding would
// make it longer than 8 bytes.
type entry struct {
	fingerprint uint32
	ending      uint8
	repeats     uint8  // repeats counts the calls of Set.CountRepeat.
	addedMS     uint16 // addedMS is the milliseconds from the generation's beginning to the entry's, rounded up.
}

func (e entry) tombstone() Tombstone { return Tombstone{Fingerprint: e.fingerprint, Ending: e.ending} }

// generationAt returns the generation for the next block, whose time is now. That is always the newest generation, even
// if the clock has gone back. It starts a new one if the newest is too old.
func (ix *index) generationAt(now time.Duration) *generation {
	if len(*ix) > 0 {
		newest := (*ix)[len(*ix)-1]
		if now < newest.began+generationSpan {
			return newest
		}
	}
	g := &generation{began: now, byHash: map[uint64]entry{}}
	*ix = append(*ix, g)
	return g
}

// dropBefore drops the generations that are older than g, which must be in the index.
func (ix *index) dropBefore(g *generation) {
	*ix = slices.Delete(*ix, 0, slices.Index(*ix, g))
}

// find returns the latest entry with this hash, and its generation. That is nil if there is no such entry.
func (ix *index) find(hash uint64) (entry, *generation) {
	for _, g := range slices.Backward(*ix) {
		if g.filter != nil && g.filter.lacks(hash) {
			continue
		}
		if e, ok := g.byHash[hash]; ok {
			return e, g
		}
	}
	return entry{}, nil
}

// hashes counts the entries of all generations.
func (ix *index) hashes() int {
	count := 0
	for _, g := range *ix {
		count += len(g.byHash)
	}
	return count
}

// add enters the tombstones of a record without its header, which are from the time at.
func (g *generation) add(at time.Duration, tombstones []byte) {
	addedMS := uint16(max(0, at-g.began+time.Millisecond-1).Milliseconds())
	eachTombstone(tombstones, func(hash uint64, t Tombstone) {
		g.byHash[hash] = entry{fingerprint: t.Fingerprint, ending: t.Ending, addedMS: addedMS}
		if g.filter != nil {
			g.filter.add(hash)
		}
	})
	if g.filter == nil && len(g.byHash) >= filterFrom {
		g.filter = new(filter)
		for hash := range g.byHash {
			g.filter.add(hash)
		}
	}
}

// remove deletes a tombstone, unless a later one with another value has replaced it.
func (g *generation) remove(hash uint64, t Tombstone) {
	if g.byHash[hash].tombstone() == t {
		delete(g.byHash, hash)
	}
}
