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

const (
	journalFile = "leases-%d.log"
	// journalBlock is the unit in which a journal file grows, in bytes. The unused part is zeros.
	journalBlock = 64 << 10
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

// readJournal adds the leases of the journal to those without an end that registers.db had.
func (s *snapshot) readJournal(dir, bootID string, now time.Duration) error {
	writtenUnder, entries, err := replayJournal(dir)
	if err != nil {
		return err
	}
	rebooted := writtenUnder != bootID
	if rebooted { // the old clock is gone, so assume that no time has passed since the last write
		s.pauseFor(s.longestTTL, "the machine was restarted, so the lease journal may lack its last writes")
		now = 0
		for _, entry := range entries {
			if d := (&decoder{rest: entry}); d.byte() == 'L' {
				_, changed := d.lease(0)
				now = max(now, changed)
			}
		}
	}
	var leases []lease
	if rebooted {
		leases = s.leases // only registers.db is sure to have those without an end
	}
	for _, entry := range entries {
		d := &decoder{rest: entry}
		switch d.byte() {
		case 'L':
			if l, _ := d.lease(now); !rebooted || l.left != semaphore.Never {
				leases = append(leases, l)
			}
		case 'C':
			s.cooling = append(s.cooling, lease{
				attempt: attempt{semaphore: d.string(), id: d.string()},
				slots:   d.slots(),
				left:    d.time() - now,
			})
		case 'S':
			_ = d.string() // This is the semaphore.
			_ = d.int()    // This is its longest TTL.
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

// replayJournal returns the boot under which the journal was written, and its live entries. The last file may continue
// the one before it, until it says that it has taken over all entries.
func replayJournal(dir string) (bootID string, entries map[uint64][]byte, err error) {
	number := lastJournal(dir)
	last, err := readFrames(dir, number)
	if err != nil {
		return "", nil, err
	}
	header := &decoder{rest: last.frames[0]}
	_ = header.byte() // This is 'H'.
	_ = header.int()  // This is the format.
	bootID = header.string()
	continues := header.byte() != 0
	previousCRC := header.uint()
	frames := last.frames[1:]
	missing := last.continued
	if continues {
		switch previous, err := readFrames(dir, number-1); {
		case errors.Is(err, fs.ErrNotExist):
			missing = true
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
		case 'P':
			serial := d.uint()
			entries[serial] = d.bytes(uint64(d.uint32()))
		case 'G':
			delete(entries, d.uint())
		case 'O':
			missing = last.continued
		default:
			d.fail()
		}
	}
	if missing {
		return "", nil, errors.New("a file is missing")
	}
	return bootID, entries, errors.Join(header.err(), d.err())
}

type journal struct {
	// frames has at least the header.
	frames [][]byte
	// crc is the checksum of the last frame.
	crc uint32
	// continued means that the journal goes on in the next file.
	continued bool
}

// readFrames reads one file. A frame is its length, a CRC, its content, a CRC and 0xFF; each CRC continues the one
// before. An unfinished frame that only zeros follow was never acknowledged, and ends the file.
func readFrames(dir string, number int) (journal, error) {
	name := fmt.Sprintf(journalFile, number)
	content, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		return journal{}, err
	}
	j := journal{crc: checksum(0, binary.LittleEndian.AppendUint64(nil, uint64(number)))}
	d := &decoder{rest: content}
	for !d.failed && !j.continued {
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
		case string(frame) == "N":
			j.continued = true
		default:
			j.frames = append(j.frames, frame)
			j.crc = crc
		}
	}
	if d.failed || len(j.frames) == 0 || len(content)%journalBlock != 0 || len(bytes.Trim(d.rest, "\x00")) > 0 {
		return journal{}, fmt.Errorf("%s: %w", name, errChecksum)
	}
	return j, nil
}
