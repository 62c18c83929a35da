package quorum

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"maps"

	"github.com/fxamacker/cbor/v2"
)

// A backup is a gzip stream with this comment. It has a sequence of CBOR values: a backupHeader, and then each entry of
// the state as an array of two byte strings. The state has its checksum, as on a node.
const backupComment = "permitd backup"

type backupHeader struct {
	Cluster string `cbor:"cluster"` // Cluster names the nodes and the storage format; see label.go.
	Last    Last   `cbor:"last"`
}

// ErrNotBackup is the error of ReadBackup for another kind of file.
var ErrNotBackup = errors.New("not a file of `permitd backup`")

// Snapshot copies the state as of the newest batch. That is committed once a batch written after the call is.
func (l *Leadership) Snapshot() Image {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	h := l.s.history
	state := maps.Clone(h.state)
	state[keyChecksum] = h.checksum.entry(h.newest()).Value
	cluster := label{nodes: l.s.nodeList, format: l.format}.String()
	return Image{Record{Cluster: cluster, Intact: true, Last: h.newest()}, state}
}

// WriteBackup writes a Snapshot for ReadBackup. It includes the cluster's secret.
func WriteBackup(w io.Writer, image Image) error {
	packed, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // The level is valid.
	packed.Comment = backupComment
	values := cbor.NewEncoder(packed)
	if err := values.Encode(backupHeader{image.Record.Cluster, image.Record.Last}); err != nil {
		return err
	}
	for key, value := range image.State {
		if err := values.Encode([2]cbor.ByteString{cbor.ByteString(key), cbor.ByteString(value)}); err != nil {
			return err
		}
	}
	return packed.Close()
}

// ReadBackup returns the image for RestoreConfig.Backup. It fails with ErrNotBackup, or with ErrDamaged if the backup
// is cut or changed.
func ReadBackup(r io.Reader) (Image, error) {
	return ReadBackupWithin(r, func(int) error { return nil })
}

// ReadBackupWithin is ReadBackup for a file that may not fit into memory, since it can unpack to a thousand times its
// size. While it reads, it asks checkMemory whether so many more bytes fit, and returns the first error of that.
func ReadBackupWithin(r io.Reader, checkMemory func(bytes int) error) (Image, error) {
	packed, err := gzip.NewReader(r)
	if err != nil || packed.Comment != backupComment {
		return Image{}, ErrNotBackup
	}
	var header backupHeader
	checked := &checkedReader{Reader: packed, checkMemory: checkMemory}
	values := cbor.NewDecoder(checked)
	state := map[string]string{}
	for err = values.Decode(&header); err == nil; {
		checked.entryBytes = 0
		var entry [2]cbor.ByteString
		if err = values.Decode(&entry); err == nil {
			state[string(entry[0])] = string(entry[1])
		}
	}
	if checked.err != nil {
		return Image{}, checked.err
	}
	// gzip returns io.EOF only after it has verified its own checksum.
	if !errors.Is(err, io.EOF) {
		return Image{}, fmt.Errorf("%w (%w)", ErrDamaged, err)
	}
	return Image{Record{Cluster: header.Cluster, Intact: true, Last: header.Last}, state}, nil
}

// checkedReader stops the decoder of a backup before memory runs out, also in the middle of a huge entry.
type checkedReader struct {
	io.Reader
	checkMemory func(bytes int) error
	entryBytes  int   // entryBytes is how much was read for the present entry.
	err         error // err is the error of checkMemory.
}

func (r *checkedReader) Read(b []byte) (int, error) {
	// The decoder may move the entry to a buffer of twice its size, and then copies the entry out of that.
	if r.err = r.checkMemory(3 * r.entryBytes); r.err != nil {
		return 0, r.err
	}
	n, err := r.Reader.Read(b)
	r.entryBytes += n
	return n, err
}
