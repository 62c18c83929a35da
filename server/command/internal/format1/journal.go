package format1

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file reads the lease journal that release 0.1 left in its data directory, so that an upgrade keeps the leases.
// That release also kept the leases without a TTL in a second file, registers.db.

const (
	journalFile = "leases-%d.log"
	// journalBlock is the unit in which a journal file grows, in bytes. The unused part is zeros.
	journalBlock = 64 << 10
)

// The journal is a log of changes to a map from serial numbers to entries. It is written to numbered files, in frames
// with checksums. A new file depends on the previous one until all live entries have been copied over.
const (
	// Each change begins with one of these bytes.
	changePut       = 'P'
	changeDelete    = 'G'
	changeAllCopied = 'O' // The previous file is no longer needed.

	// Each entry begins with one of these bytes.
	entryLease     = 'L'
	entryCooling   = 'C' // These are released permits that min_hold still keeps.
	entrySemaphore = 'S'

	// frameNextFile is the content of a file's last frame if the journal goes on in the next file.
	frameNextFile = "N"
)

// lastJournal returns the highest number of a journal file, or 0.
func lastJournal(dir string) (last int) {
	files, _ := os.ReadDir(dir) // an unreadable directory fails when the store is opened
	for _, f := range files {
		var n int
		if _, err := fmt.Sscanf(f.Name(), journalFile, &n); err == nil && f.Name() == fmt.Sprintf(journalFile, n) {
			last = max(last, n)
		}
	}
	return last
}

// readJournal sets s.leases to the journal's leases. On entry, s.leases has the leases that registers.db stored.
// bootID identifies the machine's current boot, and now is the time since that boot.
//
// The journal was never synced, so after a reboot it may be incomplete. Grants then pause, and the leases without a TTL
// are still taken from registers.db.
func (s *snapshot) readJournal(dir, bootID string, now time.Duration) error {
	journalBootID, entries, err := replayJournal(dir)
	if err != nil {
		return err
	}
	rebooted := journalBootID != bootID
	if rebooted {
		s.pauseFor(s.longestTTL, "the machine was restarted, so the lease journal may lack its last writes")
		// The journal's times count from the old boot, so they cannot be compared with now. Use the time of the last
		// change of any lease instead. That assumes that no time has passed since, so no lease ends early.
		now = 0
		for _, entry := range entries {
			if d := (&decoder{rest: entry}); d.byte() == entryLease {
				// Only the time of the change is needed, which does not depend on the argument.
				_, changed := d.lease(0)
				now = max(now, changed)
			}
		}
	}
	// Without a reboot, all leases come from the journal. After one, the leases without a TTL (whose time left is
	// Never) come from registers.db, and the journal adds only those with a TTL.
	var leases []lease
	if rebooted {
		leases = s.leases
	}
	for _, entry := range entries {
		d := &decoder{rest: entry}
		switch d.byte() {
		case entryLease:
			if l, _ := d.lease(now); !rebooted || l.left != semaphore.Never {
				leases = append(leases, l)
			}
		case entryCooling:
			s.cooling = append(s.cooling, lease{
				semaphore: d.string(),
				id:        d.string(),
				slots:     d.slots(),
				left:      d.time() - now,
			})
		case entrySemaphore:
			_ = d.string() // This is the semaphore.
			_ = d.int()    // This is its longest TTL.
			// The next field is the end of a pause of grants. After a reboot, the pause above takes its place.
			if !rebooted {
				s.pauseFor(d.time()-now, alreadyPaused)
			}
		}
		if d.failed {
			return errRecord
		}
	}
	s.leases = leases
	return nil
}

// replayJournal returns the ID of the boot in which the journal was written, and its live entries by serial number.
func replayJournal(dir string) (bootID string, entries map[uint64][]byte, err error) {
	number := lastJournal(dir)
	last, err := readFrames(dir, number)
	if err != nil {
		return "", nil, err
	}
	header := &decoder{rest: last.frames[0]}
	_ = header.byte() // This is the header's tag.
	_ = header.int()  // This is the format.
	bootID = header.string()
	hasPreviousFile := header.byte() != 0
	previousCRC := header.uint()
	frames := last.frames[1:]
	nextMissing := last.hasNextFile
	previousMissing := false
	if hasPreviousFile {
		switch previous, err := readFrames(dir, number-1); {
		case errors.Is(err, fs.ErrNotExist):
			previousMissing = true
		case err != nil:
			return "", nil, err
		case uint64(previous.crc) != previousCRC:
			return "", nil, errChecksum
		default:
			frames = append(previous.frames[1:], frames...)
		}
	}
	entries = map[uint64][]byte{}
	d := &decoder{rest: bytes.Join(frames, nil)}
	for len(d.rest) > 0 {
		switch d.byte() {
		case changePut:
			serial := d.uint()
			entries[serial] = d.bytes(uint64(d.uint32()))
		case changeDelete:
			delete(entries, d.uint())
		case changeAllCopied:
			previousMissing = false
		default:
			d.fail()
		}
	}
	if previousMissing || nextMissing {
		return "", nil, errors.New("a file is missing")
	}
	return bootID, entries, errors.Join(header.err(), d.err())
}

// journal is the content of one file of the journal.
type journal struct {
	// frames has at least the header.
	frames [][]byte
	// crc is the checksum of the last frame.
	crc uint32
	// hasNextFile means that the journal goes on in the next file.
	hasNextFile bool
}

// readFrames reads one file. A frame consists of its length, a CRC, its content, a second CRC and 0xFF. Both CRCs are
// seeded with the previous frame's second CRC. An unfinished frame that is followed only by zeros was never
// acknowledged, and ends the file.
func readFrames(dir string, number int) (journal, error) {
	name := fmt.Sprintf(journalFile, number)
	content, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		return journal{}, err
	}
	j := journal{crc: checksum(0, binary.LittleEndian.AppendUint64(nil, uint64(number)))}
	d := &decoder{rest: content}
	for !d.failed && !j.hasNextFile {
		length := d.bytes(4)
		if d.uint32() != checksum(j.crc, length) {
			break
		}
		frame := d.bytes(uint64(binary.LittleEndian.Uint32(length)))
		crc := d.uint32()
		end := d.byte()
		if end == 0 {
			break
		}
		switch {
		case end != 0xFF || crc != checksum(j.crc, length, frame):
			d.fail()
		case string(frame) == frameNextFile:
			j.hasNextFile = true
		default:
			j.frames = append(j.frames, frame)
			j.crc = crc
		}
	}
	truncated := len(content)%journalBlock != 0
	hasTrailingData := len(bytes.Trim(d.rest, "\x00")) > 0
	if d.failed || len(j.frames) == 0 || truncated || hasTrailingData {
		return journal{}, fmt.Errorf("%s: %w", name, errChecksum)
	}
	return j, nil
}
