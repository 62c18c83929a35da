package localnode

import (
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/permitd/permitd/engine/quorum"
)

// A bbolt transaction costs two flushes, and a page for almost every key, since lease IDs are random. So batches go to
// a write-ahead journal, with one flush each, until the next transaction moves them all into the database. A short
// lease never gets there. Then a new journal overwrites the same file from the start.
//
// Each journal has a random ID, which tells its frames from older ones, and the node's record in the database names
// that ID. The file has a fixed size and this layout, with sizes in bytes:
//
//	frame   CRC-32 of the rest (4), journal ID (8), size of the body (4), body
//	header  a frame at offset 0; its body is the offset up to which batches were acknowledged (8)
//	link    a frame at linkOffset, with the ID of the newest journal; its body is the ID of the one before (8)
//	batch   frames from journalStart on: term, number, clock (8 each), then keys and values, each after its size (4)
//
// The header distinguishes damage from a write that a crash cut short. Say the valid frames end at offset 9,000. If the
// header says 12,000, acknowledged batches are lost. If it says 9,000 or less, the rest counts as an unfinished write.
// The header is written after each flush, and reaches the disk with the next flush.
//
// The link reveals a database and a journal file that were copied at different times. It is flushed before the
// transaction that begins a journal. That transaction may fail, so the link names the previous journal too.
//
// Two faults go unnoticed. After a power cut, damage to the last frame looks like an unfinished write. And files that
// were copied less than a second apart may seem to match.
const (
	journalSuffix = "-journal"
	journalSize   = 1 << 20
	journalStart  = 4096
	linkOffset    = 512
	frameHeadSize = 16

	// journalAgeMax limits a journal's age on the leader's clock, so that a copy of the database without its journal
	// lacks only about a second of changes.
	journalAgeMax = time.Second
)

// ErrJournal comes with the quorum.ErrDamaged of a file that is sound but lacks its newest changes, such as a copy of a
// running server's file alone.
var ErrJournal = errors.New("its journal is missing or invalid")

var littleEndian = binary.LittleEndian

// journal is the batches since the last transaction.
type journal struct {
	record  record            // record is the node's record after the newest batch. It has the journal's ID.
	changes map[string]string // changes has the value "" for a deleted key.
	end     int               // end is the offset of the next frame.
	buffer  []byte
	began   time.Duration // began is when the journal began, on the leader's clock.
}

func newJournal(r record) *journal {
	return &journal{record: r, changes: map[string]string{}, end: journalStart, began: r.Last.Clock}
}

// markFull makes add refuse all further batches.
func (j *journal) markFull() { j.end = journalSize }

// createJournal writes the whole file once, so that later flushes change no metadata.
func createJournal(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	content := make([]byte, journalSize)
	copy(content, journalHeader(0, 0))
	// The file is written in pages of 4 KiB. After one large write, the kernel would cache and flush larger units.
	for at := 0; at < journalSize && err == nil; at += journalStart {
		_, err = f.Write(content[at : at+journalStart])
	}
	if err := cmp.Or(err, f.Sync(), syncPath(filepath.Dir(path))); err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	return f, nil
}

func journalHeader(id uint64, acknowledged int) []byte {
	return sealFrame(littleEndian.AppendUint64(make([]byte, frameHeadSize, frameHeadSize+8), uint64(acknowledged)), id)
}

func writeLink(f *os.File, current, next uint64) error {
	frame := sealFrame(littleEndian.AppendUint64(make([]byte, frameHeadSize), current), next)
	if _, err := f.WriteAt(frame, linkOffset); err != nil {
		return err
	}
	return syncData(f)
}

// linkNamesJournal reports whether the journal file in data belongs to a database whose record names the journal id.
// The link must have id as the newest journal, or as the previous journal while the newest has no batches.
func linkNamesJournal(data []byte, id uint64) bool {
	lastWritten, _ := readFrame(data) // The header has the ID of the last journal that took a batch.
	newest, previous := readFrame(data[linkOffset:])
	isPrevious := len(previous) == 8 && littleEndian.Uint64(previous) == id
	return newest == id || (isPrevious && lastWritten != newest)
}

// sealFrame writes the checksum, id and the body's size into the first frameHeadSize bytes of frame.
func sealFrame(frame []byte, id uint64) []byte {
	littleEndian.PutUint64(frame[4:], id)
	littleEndian.PutUint32(frame[12:], uint32(len(frame)-frameHeadSize))
	littleEndian.PutUint32(frame, crc32.ChecksumIEEE(frame[4:]))
	return frame
}

// readFrame returns the frame at the start of data. The body is nil if that frame is invalid.
func readFrame(data []byte) (id uint64, body []byte) {
	if len(data) < frameHeadSize {
		return 0, nil
	}
	end := frameHeadSize + uint64(littleEndian.Uint32(data[12:]))
	if end > uint64(len(data)) || crc32.ChecksumIEEE(data[4:end]) != littleEndian.Uint32(data) {
		return 0, nil
	}
	return littleEndian.Uint64(data[4:]), data[frameHeadSize:end]
}

// add puts a batch on disk. It returns false if the batch needs a transaction instead: the journal is full, old or has
// failed.
func (j *journal) add(f *os.File, last quorum.Last, batch []quorum.Entry) bool {
	frame := append(j.buffer[:0], make([]byte, frameHeadSize)...)
	for _, n := range []int64{last.Term, last.Number, int64(last.Clock)} {
		frame = littleEndian.AppendUint64(frame, uint64(n))
	}
	for _, e := range batch {
		// No transaction could store such a key later.
		if e.Key == "" || len(e.Key) > bolt.MaxKeySize {
			return false
		}
		frame = append(littleEndian.AppendUint32(frame, uint32(len(e.Key))), e.Key...)
		frame = append(littleEndian.AppendUint32(frame, uint32(len(e.Value))), e.Value...)
	}
	start, end := j.end, j.end+len(frame)
	j.buffer = frame
	j.markFull() // The journal stays full unless all of the following succeeds.
	if end > journalSize || last.Clock-j.began > journalAgeMax {
		return false
	}
	if _, err := f.WriteAt(sealFrame(frame, j.record.Journal), int64(start)); err != nil || syncData(f) != nil {
		return false
	}
	if _, err := f.WriteAt(journalHeader(j.record.Journal, end), 0); err != nil {
		return false
	}
	for _, e := range batch {
		j.changes[e.Key] = e.Value
	}
	j.record.Last = last
	j.end = end
	return true
}

// readJournal reads the journal that r names. With ErrJournal, it still returns the batches before the damage.
func readJournal(path string, r record) (*journal, error) {
	j := newJournal(r)
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	for j.end < len(data) {
		id, body := readFrame(data[j.end:])
		if id != r.Journal {
			break
		}
		j.end += frameHeadSize + len(body)
		j.replay(body)
	}
	id, header := readFrame(data)
	if len(data) != journalSize || len(header) != 8 {
		return j, ErrJournal
	}
	lacksFrames := id == r.Journal && littleEndian.Uint64(header) > uint64(j.end)
	if lacksFrames || (r.Linked && !linkNamesJournal(data, r.Journal)) {
		return j, ErrJournal
	}
	return j, nil
}

// replay decodes the body of a batch's frame, and adds that batch to the journal in memory.
func (j *journal) replay(body []byte) {
	next := func(size uint32) (field []byte) {
		field, body = body[:size], body[size:]
		return field
	}
	number := func() int64 { return int64(littleEndian.Uint64(next(8))) }
	text := func() string { return string(next(littleEndian.Uint32(next(4)))) }
	j.record.Last = quorum.Last{Term: number(), Number: number(), Clock: time.Duration(number())}
	for len(body) > 0 {
		key := text()
		j.changes[key] = text()
	}
}

// checkpoint moves the batches into a transaction, which also ends the journal.
func (j *journal) checkpoint(tx *bolt.Tx) error {
	r := j.record
	entries := make([]quorum.Entry, 0, len(j.changes))
	for key, value := range j.changes {
		entries = append(entries, quorum.Entry{Key: key, Value: value})
	}
	r.Journal = 0
	r.Linked = false
	return errors.Join(applyEntries(r.state(tx), entries), r.save(tx))
}
