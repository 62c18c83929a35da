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
	byHash map[uint64]Tombstone // byHash has a tombstone under the hash of its ID, and under that of its key.
}

// generationAt returns the generation for the next block, whose time is now. That is always the newest generation, even
// if the clock has gone back. It starts a new one if the newest is too old.
func (ix *index) generationAt(now time.Duration) *generation {
	if len(*ix) > 0 {
		newest := (*ix)[len(*ix)-1]
		if now < newest.began+generationSpan {
			return newest
		}
	}
	g := &generation{began: now, byHash: map[uint64]Tombstone{}}
	*ix = append(*ix, g)
	return g
}

// dropBefore drops the generations that are older than g, which must be in the index.
func (ix *index) dropBefore(g *generation) {
	*ix = slices.Delete(*ix, 0, slices.Index(*ix, g))
}

// find returns the latest tombstone with this hash.
func (ix *index) find(hash uint64) (Tombstone, bool) {
	for _, g := range slices.Backward(*ix) {
		if t, ok := g.byHash[hash]; ok {
			return t, ok
		}
	}
	return Tombstone{}, false
}

// hashes counts the entries of all generations.
func (ix *index) hashes() int {
	count := 0
	for _, g := range *ix {
		count += len(g.byHash)
	}
	return count
}

func (g *generation) add(hash uint64, t Tombstone) { g.byHash[hash] = t }

// remove deletes a tombstone, unless a later one with another value has replaced it.
func (g *generation) remove(hash uint64, t Tombstone) {
	if g.byHash[hash] == t {
		delete(g.byHash, hash)
	}
}
