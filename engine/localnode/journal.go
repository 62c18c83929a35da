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

// A bbolt transaction costs two flushes and a page for almost every key. So batches go to a write-ahead journal, with
// one flush each, and the next transaction takes them all. The journal's file has a fixed size and is overwritten from
// the start after that:
//
//	frame   CRC-32 of the rest (4), journal ID (8), size of the body (4), body
//	header  a frame at offset 0; its body is the offset up to which batches were acknowledged (8)
//	link    a frame at linkOffset, with the ID of the newest journal; its body is the ID of the one before (8)
//	batch   frames from journalStart on: term, number, clock (8 each), then keys and values, each after its size (4)
//
// The header tells damage from a write that a crash cut short. It is written after each flush and reaches the disk with
// the next. The link tells a file of another time. It is on disk before the transaction that begins a journal, which
// may fail.
const (
	journalSuffix = "-journal"
	journalSize   = 1 << 20
	journalStart  = 4096
	linkOffset    = 512
	frameHead     = 16

	// journalAgeMax limits a journal's age on the leader's clock, so that a copy of the database alone lacks little.
	journalAgeMax = time.Second
)

// ErrJournal comes with the quorum.ErrDamaged of a file that is sound but lacks its newest changes, such as a copy of a
// running server's file alone.
var ErrJournal = errors.New("its journal is missing or invalid")

var little = binary.LittleEndian

// journal is the batches since the last transaction.
type journal struct {
	record  record            // record is as of the newest batch. record.Journal is the ID of the journal.
	changes map[string]string // changes has the value "" for a deleted key.
	end     int               // end is the offset of the next frame.
	buffer  []byte
	began   time.Duration // began is a time on the leader's clock.
}

func newJournal(r record) *journal {
	return &journal{record: r, changes: map[string]string{}, end: journalStart, began: r.Last.Clock}
}

// createJournal writes the whole file once, so that later flushes change no metadata.
func createJournal(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return nil, err
	}
	content := make([]byte, journalSize)
	copy(content, journalHeader(0, 0))
	// It is written page by page, because the kernel flushes in the units that it cached.
	for at := 0; at < journalSize && err == nil; at += journalStart {
		_, err = f.Write(content[at : at+journalStart])
	}
	if err := cmp.Or(err, f.Sync(), syncPath(filepath.Dir(path))); err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	return f, nil
}

func journalHeader(id uint64, acknowledged int) []byte {
	return sealFrame(little.AppendUint64(make([]byte, frameHead, frameHead+8), uint64(acknowledged)), id)
}

func writeLink(f *os.File, current, next uint64) error {
	frame := sealFrame(little.AppendUint64(make([]byte, frameHead), current), next)
	if _, err := f.WriteAt(frame, linkOffset); err != nil {
		return err
	}
	return syncData(f)
}

// linked reports whether a journal's file has the journal id: as the newest, or as the one before while the newest is
// unused.
func linked(data []byte, id uint64) bool {
	written, _ := readFrame(data)
	newest, before := readFrame(data[linkOffset:])
	return newest == id || (len(before) == 8 && little.Uint64(before) == id && written != newest)
}

// sealFrame fills in the head of a frame.
func sealFrame(frame []byte, id uint64) []byte {
	little.PutUint64(frame[4:], id)
	little.PutUint32(frame[12:], uint32(len(frame)-frameHead))
	little.PutUint32(frame, crc32.ChecksumIEEE(frame[4:]))
	return frame
}

// readFrame returns the frame at the start of data; a nil body if there is no valid one.
func readFrame(data []byte) (id uint64, body []byte) {
	if len(data) < frameHead {
		return 0, nil
	}
	end := frameHead + uint64(little.Uint32(data[12:]))
	if end > uint64(len(data)) || crc32.ChecksumIEEE(data[4:end]) != little.Uint32(data) {
		return 0, nil
	}
	return little.Uint64(data[4:]), data[frameHead:end]
}

// add puts a batch on disk. It returns false if the batch needs a transaction instead: the journal is full, old or has
// failed.
func (j *journal) add(f *os.File, last quorum.Last, batch []quorum.Entry) bool {
	frame := append(j.buffer[:0], make([]byte, frameHead)...)
	for _, n := range []int64{last.Term, last.Number, int64(last.Clock)} {
		frame = little.AppendUint64(frame, uint64(n))
	}
	for _, e := range batch {
		// No transaction could store such a key later.
		if e.Key == "" || len(e.Key) > bolt.MaxKeySize {
			return false
		}
		frame = append(little.AppendUint32(frame, uint32(len(e.Key))), e.Key...)
		frame = append(little.AppendUint32(frame, uint32(len(e.Value))), e.Value...)
	}
	start, end := j.end, j.end+len(frame)
	j.buffer = frame
	j.end = journalSize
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

// readJournal returns the batches that follow a record. With ErrJournal it returns those before the damage.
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
		j.end += frameHead + len(body)
		j.replay(body)
	}
	id, header := readFrame(data)
	if len(data) != journalSize || len(header) != 8 {
		return j, ErrJournal
	}
	lacksFrames := id == r.Journal && little.Uint64(header) > uint64(j.end)
	if lacksFrames || (r.Linked && !linked(data, r.Journal)) {
		return j, ErrJournal
	}
	return j, nil
}

func (j *journal) replay(body []byte) {
	next := func(size uint32) (field []byte) {
		field, body = body[:size], body[size:]
		return field
	}
	number := func() int64 { return int64(little.Uint64(next(8))) }
	text := func() string { return string(next(little.Uint32(next(4)))) }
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
	return errors.Join(put(r.state(tx), entries), r.save(tx))
}
