package localnode

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"os"
)

// bbolt trusts its file. On a damaged one it panics in a goroutine of its own, faults, loops, or silently goes back one
// transaction. So the file is walked here first. These are the parts of its layout, version 2, that the walk needs.
const (
	// headerSize is the size of a page's header: id (8), flags (2), elements (2) and overflow pages (4). A bucket's
	// header is as large: root page (8) and sequence (8).
	headerSize = 16
	// elementSize is the size of an element. In a branch it has offset (4), key size (4) and child (8). In a leaf it
	// has flags, offset, key size and value size (4 each).
	elementSize = 16
	branchPage  = 1
	leafPage    = 2
	bucketFlag  = 1

	// Offsets in the two meta pages, with which the file begins.
	metaPageSize = 24
	metaRoot     = 32
	metaPages    = 56
	metaTxID     = 64
	metaChecksum = 72
)

var native = binary.NativeEndian

// scanner reads a bbolt file of top-level buckets. It goes on past damage, so that a restore can use the rest.
type scanner struct {
	file     []byte
	pageSize uint64
	seen     map[uint64]bool
	damage   error // damage is the first damage that was found.
}

func newScanner(file []byte) *scanner {
	return &scanner{file: file, pageSize: uint64(os.Getpagesize()), seen: map[uint64]bool{}}
}

// scan returns all that is readable in the file, by bucket and key, and the first damage to its structure.
func scan(file []byte) (buckets map[string]map[string]string, damage error) {
	s := newScanner(file)
	meta := s.meta()
	if meta == nil {
		return nil, s.damage
	}
	buckets = map[string]map[string]string{}
	s.walk(native.Uint64(meta[metaRoot:]), nil, bucketFlag, func(name, bucket []byte) {
		entries := map[string]string{}
		buckets[string(name)] = entries
		s.walk(native.Uint64(bucket), bucket[headerSize:], 0, func(key, value []byte) {
			entries[string(key)] = string(value)
		})
	})
	// A new bbolt file has the transaction IDs 0 and 1, and the node's first transaction creates the buckets.
	if len(buckets) == 0 && native.Uint64(meta[metaTxID:]) > 1 {
		s.noteDamage(errors.New("its buckets are missing"))
	}
	return buckets, s.damage
}

func (s *scanner) noteDamage(damage error) { s.damage = cmp.Or(s.damage, damage) }

// meta returns the newest valid meta page, or nil, and cuts s.file to the pages in use. A crash cannot tear a meta
// page, which lies within one sector. So an invalid meta page is damage, and may hide the newest commit.
func (s *scanner) meta() (newest []byte) {
	size := uint64(len(s.file))
	truncated := fmt.Errorf("it is truncated to %d bytes", size)
	for id := range uint64(2) {
		if size < id*s.pageSize+metaChecksum+8 {
			s.noteDamage(truncated)
			continue
		}
		page := s.file[id*s.pageSize:]
		sum := fnv.New64a()
		_, _ = sum.Write(page[headerSize:metaChecksum]) // never fails
		if sum.Sum64() != native.Uint64(page[metaChecksum:]) {
			s.noteDamage(fmt.Errorf("page %d is invalid", id))
		} else if newest == nil || native.Uint64(page[metaTxID:]) > native.Uint64(newest[metaTxID:]) {
			newest = page
			s.pageSize = uint64(native.Uint32(page[metaPageSize:]))
		}
	}
	if newest != nil {
		used := native.Uint64(newest[metaPages:]) * s.pageSize
		if used > size {
			s.noteDamage(truncated)
		}
		s.file = cut(s.file, 0, min(used, size))
	}
	return newest
}

// walk visits the entries of the B+tree whose root page has the ID root. If root is 0, the tree is the single page
// inline, which a small bucket stores after its header. It notes damage unless all entries have the given flags, the
// keys ascend, and each page begins with the key under which its parent lists it (parentKey).
func (s *scanner) walk(root uint64, inline []byte, flags uint32, visit func(key, value []byte)) {
	var previous []byte
	var descend func(id uint64, page, parentKey []byte)
	descend = func(id uint64, page, parentKey []byte) {
		defer func() {
			// The panic comes from require, or from a slice out of range.
			if recover() != nil {
				s.noteDamage(fmt.Errorf("page %d is invalid", id))
			}
		}()
		if id != 0 {
			page = s.page(id)
		}
		kind := native.Uint16(page[8:])
		count := uint64(native.Uint16(page[10:]))
		require(kind == leafPage || (kind == branchPage && count > 0 && id != 0))
		for i := range count {
			element := page[headerSize+i*elementSize:]
			field := func(n int) uint64 { return uint64(native.Uint32(element[4*n:])) }
			if kind == branchPage {
				offset, keySize := field(0), field(1)
				key := cut(element, offset, keySize)
				descend(native.Uint64(element[8:]), nil, key)
				require(i > 0 || parentKey == nil || bytes.Equal(key, parentKey))
				continue
			}
			entryFlags, offset, keySize, valueSize := field(0), field(1), field(2), field(3)
			key := cut(element, offset, keySize)
			visit(key, cut(element, offset+keySize, valueSize))
			wrongFirstKey := i == 0 && parentKey != nil && !bytes.Equal(key, parentKey)
			if entryFlags != uint64(flags) || bytes.Compare(previous, key) >= 0 || wrongFirstKey {
				s.noteDamage(fmt.Errorf("page %d is invalid", id))
			}
			previous = key
		}
	}
	descend(root, inline, nil)
}

// page returns a page with its overflow pages. It panics if any was reached before, or is outside the file.
func (s *scanner) page(id uint64) []byte {
	header := cut(s.file, id*s.pageSize, headerSize)
	require(native.Uint64(header) == id)
	pages := 1 + uint64(native.Uint32(header[12:]))
	page := cut(s.file, id*s.pageSize, pages*s.pageSize)
	for i := range pages {
		require(!s.seen[id+i])
		s.seen[id+i] = true
	}
	return page
}

func cut(b []byte, from, size uint64) []byte { return b[from : from+size : from+size] }

func require(ok bool) {
	if !ok {
		panic("invalid page")
	}
}
