package format1

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/permitd/permitd/engine/semaphore"
)

// A directory of format 1 contains:
//
//	registers.db  bbolt, synced: registers (versioned values, such as definitions), leases without a TTL,
//	              the longest TTL, and an upper bound of all fences
//	leases-N.log  a journal of all leases, never synced; its times count from the machine's boot
//	blobs/SHA256  policy modules
const registersFile = "registers.db"

var (
	castagnoli  = crc32.MakeTable(crc32.Castagnoli)
	errChecksum = errors.New("checksum mismatch")
	errRecord   = errors.New("malformed record")
)

// InDirectory reports whether dir has files of format 1.
func InDirectory(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, registersFile))
	return err == nil || lastJournal(dir) > 0
}

// ReadDirectory converts an embedded store. It fails with [ErrInUse], or if definitions or policies are damaged. If
// only the journal cannot be trusted, the state pauses grants for the longest TTL, as the old release would have.
func ReadDirectory(dir string) (*State, error) {
	id, now := bootClock()
	return readDirectory(dir, id, now)
}

func readDirectory(dir, bootID string, now time.Duration) (*State, error) {
	s := newSnapshot()
	path := filepath.Join(dir, registersFile)
	if err := s.readRegisters(path); errors.Is(err, bolterrors.ErrTimeout) {
		return nil, ErrInUse
	} else if errors.Is(err, fs.ErrPermission) {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("%s is damaged (%w): restore the directory from a backup, or move it away to start empty",
			path, err)
	}
	if err := s.readJournal(dir, bootID, now); err != nil {
		s.pauseFor(s.longestTTL, "the lease journal is damaged: "+err.Error())
	}
	blobs, err := os.ReadDir(filepath.Join(dir, "blobs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, blob := range blobs {
		module, err := os.ReadFile(filepath.Join(dir, "blobs", blob.Name()))
		if err != nil {
			return nil, err
		}
		s.addModule(module)
	}
	return convert(merge([]*snapshot{s}))
}

// readRegisters reads registers.db. Each value ends in a CRC. The bucket "seal" has the number and the sum of all those
// CRCs, which reveals a missing value.
func (s *snapshot) readRegisters(path string) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if recover() != nil { // bbolt panics or faults on a damaged page.
			err = errors.New("invalid page")
		}
	}()
	db, err := bolt.Open(path, 0, &bolt.Options{ReadOnly: true, Timeout: time.Second})
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }() // nothing was written
	return db.View(func(tx *bolt.Tx) error {
		var count, sum uint64
		var seal []byte
		err := tx.ForEach(func(bucket []byte, b *bolt.Bucket) error {
			return b.ForEach(func(key, value []byte) error {
				if string(bucket) == "seal" {
					seal = value
					return nil
				}
				d := &decoder{rest: value}
				value = d.bytes(uint64(len(value) - crc32.Size))
				crc := d.uint32()
				if d.failed || crc != checksum(0, bucket, key, value) {
					return errChecksum
				}
				count++
				sum += uint64(crc)
				return s.addValue(string(bucket), key, &decoder{rest: value})
			})
		})
		wantSeal := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, count), sum)
		if err == nil && !slices.Equal(seal, wantSeal) {
			return errChecksum
		}
		return err
	})
}

func checksum(crc uint32, parts ...[]byte) uint32 {
	for _, part := range parts {
		crc = crc32.Update(crc, castagnoli, part)
	}
	return crc
}

func (s *snapshot) addValue(bucket string, key []byte, d *decoder) error {
	switch {
	case bucket == "registers":
		var r register
		_ = d.version() // This is the ballot that the node had promised to a writer, as in Paxos.
		r.ballot = d.version()
		_, _, _ = d.int(), d.int(), d.byte() // These are limit, min_hold and paused, which the data repeats.
		r.deleted = d.byte() != 0
		r.data = d.string()
		if name := (&decoder{rest: key}); name.string() == "semaphore" {
			s.definitions[name.string()] = r
		} else {
			s.values[name.string()] = r
		}
	case bucket == "endless":
		l, _ := d.lease(microseconds(time.Now().UnixMicro()))
		s.leases = append(s.leases, l)
	case string(key) == "longest_ttl":
		s.longestTTL = d.time()
	case string(key) == "fence_ceiling":
		s.fence = d.int()
	}
	return d.err()
}

// decoder reads varints and length-prefixed strings. After a failure it returns zeros.
type decoder struct {
	rest   []byte
	failed bool
}

func (d *decoder) fail() {
	d.rest = nil
	d.failed = true
}

func (d *decoder) err() error {
	if d.failed {
		return errRecord
	}
	return nil
}

func (d *decoder) bytes(n uint64) (b []byte) {
	if n > uint64(len(d.rest)) {
		d.fail()
		return make([]byte, 4) // This is enough for the methods byte and uint32 to return 0.
	}
	b = d.rest[:n]
	d.rest = d.rest[n:]
	return b
}

func (d *decoder) uint() uint64 {
	n, size := binary.Uvarint(d.rest)
	if size <= 0 {
		d.fail()
		return 0
	}
	d.rest = d.rest[size:]
	return n
}

func (d *decoder) int() int64 {
	zigzag := d.uint()
	return int64(zigzag>>1) ^ -int64(zigzag&1)
}

func (d *decoder) byte() byte          { return d.bytes(1)[0] }
func (d *decoder) uint32() uint32      { return binary.LittleEndian.Uint32(d.bytes(4)) }
func (d *decoder) string() string      { return string(d.bytes(d.uint())) }
func (d *decoder) time() time.Duration { return microseconds(d.int()) }
func (d *decoder) version() version    { return version{d.int(), d.string()} }

// slots reads a list of ranges. Each range is its first slot and the number of further slots, so (5, 2) is 5, 6 and 7.
func (d *decoder) slots() (slots []int) {
	for range d.uint() {
		first := d.uint()
		more := d.uint()
		if d.failed || first > slotMax || more > slotMax || len(slots) > slotMax {
			d.fail()
			return nil
		}
		for n := range more + 1 {
			slots = append(slots, int(first+n))
		}
	}
	return slots
}

// lease reads a lease, and the time of its last change.
func (d *decoder) lease(now time.Duration) (l lease, changed time.Duration) {
	l.attempt = attempt{semaphore: d.string(), id: d.string(), nonce: d.string()}
	l.owner = d.version()
	l.slots = d.slots()
	l.fence = d.int()
	l.revision = d.int()
	l.left = semaphore.Never
	if end := d.int(); end != math.MaxInt64 {
		l.left = microseconds(end) - now
	}
	l.age = now - d.time()
	changed = d.time()
	_ = d.bytes(2)  // These are two flags.
	_ = d.version() // This is the ballot of the definition.
	l.info = d.string()
	return l, changed
}
