// Package localnode keeps the state in a file of this machine: a quorum.Node for a permitd that runs alone.
package localnode

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/permitd/permitd/engine/internal/errno"
	"github.com/permitd/permitd/engine/quorum"
)

// This file opens and closes the node, and recovers from failed writes. A batch must be on disk before the node
// acknowledges it, but a bbolt transaction for each batch would be slow. So the node has two files: a bbolt database,
// and a write-ahead journal with the batches since the last transaction (journal.go). Say a leader writes 200 batches:
//
//	batch 1     is a transaction. It also stores a new journal ID, say 71, in the node's record.
//	2 to 199    are appended to the journal under the ID 71, with one flush each.
//	batch 200   finds the journal full or too old, and is a transaction again. That transaction first applies the
//	            batches 2 to 199, which is called a checkpoint. Then it applies batch 200, and stores a new journal ID.
//
// If the process is killed after batch 150, Open finds the ID 71 in the database, and replays the batches 2 to 150.
//
// The hard case is a failed flush. bbolt commits by flushing its data pages, and then one of its two meta pages, which
// point to the newest commits. Say that last flush fails in commit 8. The process now sees commit 8 in the page cache,
// while the disk may still point to commit 7. Commit 9 would reuse pages of commit 7, so a power cut during commit 9
// would damage the database. The node therefore copies the meta pages after a failure (copyMeta), and begins no
// transaction until it has written and flushed them again (rewriteMeta).

// Config is what a Node needs.
type Config struct {
	Dir string // Dir has the files of the node, and is created if it is missing. Default: "permitd-data".
}

// These are the names of files in Config.Dir.
const (
	fileName  = "permitd.db"
	ownerName = "permitd.owner" // ownerName is the file that tells people who has the database open.
)

// lockWait is how long to wait for the file lock of a process that is just ending.
const lockWait = 100 * time.Millisecond

// The database has three buckets. recordBucket has the node's record, and one of stateBuckets has the state. The other
// state bucket collects a reload, in which the leader sends a whole new state in parts. When the reload is complete,
// the two state buckets swap roles.
var (
	recordBucket = []byte("record")
	stateBuckets = [2][]byte{[]byte("state 0"), []byte("state 1")}
	recordKey    = []byte("record")
)

// Node is a file that this process has locked. It is safe for concurrent use. What it has answered is on disk.
type Node struct {
	dir string

	mu            sync.Mutex // mu is held during every call.
	db            *bolt.DB
	file          *os.File // file is the file of db.
	runID         string   // runID is a random ID that differs each time the file is opened.
	closed        bool     // closed is set by Close.
	needsReopen   bool     // needsReopen says that db is unusable until Connect opens the file.
	journal       *journal // journal is nil unless the record in db names a journal.
	journalFile   *os.File // journalFile is nil until it is created.
	journalErr    error    // journalErr says why creating journalFile failed. Then each batch is a transaction.
	unflushedMeta string   // unflushedMeta is a copy of the meta pages while the disk may have older ones.
}

// record is what the node stores about itself. quorum.Record explains Cluster, VotedFor and Last.
type record struct {
	Cluster  string      `json:"cluster"`
	VotedFor quorum.Vote `json:"promised"`
	// Run is the Node.runID under which the node gave the vote in VotedFor. After the file is reopened, that vote
	// allows no write, because another process may have had the file in between.
	Run  string      `json:"run"`
	Last quorum.Last `json:"last"`
	// HasState is false until the first reload is complete. Until then, the node refuses batches.
	HasState bool `json:"whole"`
	// StateIndex is the index in stateBuckets of the bucket that has the state.
	StateIndex int `json:"state"`
	// Parts counts the parts that an unfinished reload has stored.
	Parts int `json:"parts"`
	// Journal is the ID of the journal that has later batches, or 0.
	Journal uint64 `json:"journal,omitempty"`
	// Linked says that the journal's file names this ID in its link frame (journal.go). A store of format 3 has none.
	Linked bool `json:"linked,omitempty"`
	// CRC is the checksum of the JSON before this field. A store of format 2 has none.
	CRC uint32 `json:"crc,omitempty"`
}

func (c Config) dir() string { return cmp.Or(c.Dir, "permitd-data") }

// OpenEvenIfFull is Open for a server, which should outlast a full disk. If there is no room, it returns a node whose
// Connect tries to open the file, and fails with a quorum.ErrUnwritable until that works. Until then, the node does not
// keep other processes from opening the file.
func OpenEvenIfFull(c Config) (*Node, error) {
	n, err := Open(c)
	if err != nil && isDiskFull(err) {
		// The zero DB refuses all calls, as a closed one does.
		return &Node{dir: c.dir(), db: &bolt.DB{}, needsReopen: true}, nil
	}
	return n, err
}

// Open opens the file, or makes it. It fails at once if another process has it, and with a quorum.ErrDamaged, leaving
// the file as it is, if its structure is damaged.
func Open(c Config) (*Node, error) {
	dir := c.dir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, fileName)
	_, err := ReadFile(path) // This checks for damage, on which bbolt could panic.
	if errors.Is(err, os.ErrNotExist) {
		err = create(path)
	} else if errors.Is(err, quorum.ErrDamaged) {
		err = fmt.Errorf("%w: run `permitd restore`, with a backup if you have one", err)
	}
	if err != nil {
		return nil, err
	}
	db, file, err := open(path)
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, inUse(path)
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	n := &Node{dir: dir, db: db, file: file, runID: rand.Text()}
	// The last process may have ended before it flushed its meta page, so the update below flushes that first.
	if err := errors.Join(n.copyMeta(), n.recoverJournal()); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	err = n.update(func(tx *bolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(recordBucket)
		for _, name := range stateBuckets {
			_, e := tx.CreateBucketIfNotExists(name)
			err = errors.Join(err, e)
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	host, _ := os.Hostname()
	owner := fmt.Sprintf("process %d on %s", os.Getpid(), cmp.Or(host, "this machine"))
	_ = os.WriteFile(filepath.Join(dir, ownerName), []byte(owner), 0o600) // a full disk must not stop permitd
	return n, nil
}

// open opens a database that is new, or that ReadFile has accepted.
func open(path string) (db *bolt.DB, file *os.File, err error) {
	db, err = bolt.Open(path, 0o600, &bolt.Options{
		Timeout: lockWait, NoFreelistSync: true, FreelistType: bolt.FreelistMapType,
		OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
			f, err := os.OpenFile(name, flag, mode)
			// bbolt also opens copies through this function, so only the first file is kept.
			file = cmp.Or(file, f)
			return f, err
		},
	})
	return db, file, err
}

// Close closes the file, so that another process may open it. Calls that come later fail.
func (n *Node) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	err := n.checkpoint()
	if n.journalFile != nil {
		if err = errors.Join(err, n.journalFile.Close()); err == nil {
			// A journal that is left behind is ignored.
			_ = os.Remove(n.journalFile.Name())
		}
	}
	n.journal = nil
	n.journalFile = nil
	n.closed = true
	return errors.Join(err, n.db.Close())
}

// recoverJournal reads the journal of a process that was killed. The next update applies its batches.
func (n *Node) recoverJournal() error {
	return n.db.View(func(tx *bolt.Tx) error {
		r, err := loadRecord(tx)
		if err == nil && r.Journal != 0 {
			n.journal, err = readJournal(n.Name()+journalSuffix, r)
		}
		return err
	})
}

// prepareNextJournal prepares the journal's file for the batches that will follow r, and returns the new journal's ID.
// It returns 0 if the storage format allows no journal, or if the file cannot be written.
func (n *Node) prepareNextJournal(r record) uint64 {
	// Storage format 2 has no journal, and the store keeps it until it is upgraded. Only later formats are in r.Cluster.
	if !strings.Contains(r.Cluster, "; format ") {
		return 0
	}
	if n.journalFile == nil && n.journalErr == nil {
		n.journalFile, n.journalErr = createJournal(n.Name() + journalSuffix)
	}
	if n.journalErr != nil {
		return 0
	}
	var id [8]byte
	_, _ = rand.Read(id[:])                // never fails
	next := littleEndian.Uint64(id[:]) | 1 // An ID is never 0.
	if writeLink(n.journalFile, n.journalID(), next) != nil {
		return 0
	}
	return next
}

func (n *Node) journalID() uint64 {
	if n.journal == nil {
		return 0
	}
	return n.journal.record.Journal
}

// checkpoint empties the journal into the database. The caller must hold mu.
func (n *Node) checkpoint() error {
	if n.journal == nil {
		return n.rewriteMeta()
	}
	return n.update(func(*bolt.Tx) error { return nil })
}

// Name is the path of the file.
func (n *Node) Name() string { return filepath.Join(n.dir, fileName) }

// Connect fails only if a failed write has left the file closed, and it cannot be opened again. The errors are then
// those of Open.
func (n *Node) Connect(ctx context.Context) (quorum.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.needsReopen && !n.closed {
		fresh, err := Open(Config{Dir: n.dir})
		switch {
		case errors.Is(err, quorum.ErrUnwritable):
			return nil, err
		case err != nil && isDiskFull(err):
			return nil, n.wrapDiskError(err)
		case err != nil:
			return nil, fmt.Errorf("%w: the file cannot be opened again: %w", quorum.ErrUnwritable, err)
		}
		n.db = fresh.db
		n.file = fresh.file
		n.runID = fresh.runID
		n.needsReopen = false
	}
	return &conn{node: n}, ctx.Err()
}

// closeForReopen closes the files without a checkpoint, as a crash would, and the next Connect recovers them. Nothing
// else helps once bbolt has lost its memory map, as when it could not map a larger file.
func (n *Node) closeForReopen() {
	_ = n.db.Close() // The files are not used again, so errors from closing them do not matter.
	if n.journalFile != nil {
		_ = n.journalFile.Close()
	}
	n.journal = nil
	n.journalFile = nil
	n.journalErr = nil
	n.unflushedMeta = ""
	n.needsReopen = true
}

// update runs one transaction, which applies the journal's batches and then calls the function change. The transaction
// is on disk if update returns nil. After an error, the transaction has taken effect either completely or not at all.
// The caller must hold mu.
func (n *Node) update(change func(tx *bolt.Tx) error) error {
	if err := n.rewriteMeta(); err != nil {
		return n.wrapDiskError(err)
	}
	err := n.db.Update(func(tx *bolt.Tx) error {
		if n.journal != nil {
			// Even a commit that fails may end this journal, and later batches in it would never be replayed.
			n.journal.markFull()
			if err := n.journal.checkpoint(tx); err != nil {
				return err
			}
		}
		return change(tx)
	})
	if err == nil {
		n.journal = nil
		return nil
	}
	err = n.wrapDiskError(err)
	if n.db.View(n.resyncAfterFailure) != nil {
		n.closeForReopen()
		if !errors.Is(err, quorum.ErrUnwritable) {
			err = fmt.Errorf("%w: check the memory, and the disk with %s (%w)", quorum.ErrUnwritable, n.dir, err)
		}
	}
	return err
}

// resyncAfterFailure makes n.journal match what a failed transaction has left. If only its last flush failed, the
// transaction is visible. Then it has ended the journal, and may have begun another.
func (n *Node) resyncAfterFailure(tx *bolt.Tx) error {
	r, err := loadRecord(tx)
	switch {
	case err != nil:
		return err
	case r.Journal == 0:
		n.journal = nil
	case r.Journal != n.journalID():
		n.journal = newJournal(r)
		// The commit that names the new journal may not be on disk, so a crash could lose any batch in that journal.
		n.journal.markFull()
	}
	return n.copyMeta()
}

// copyMeta copies the two meta pages, which may not be on disk, for rewriteMeta.
func (n *Node) copyMeta() error {
	pages := make([]byte, 2*n.db.Info().PageSize)
	_, err := n.file.ReadAt(pages, 0)
	if err == nil {
		n.unflushedMeta = string(pages)
	}
	return err
}

// rewriteMeta writes and flushes the meta pages from copyMeta, if there are any. A flush alone would not do: Linux
// marks pages as clean when their flush fails, and a second flush skips them.
func (n *Node) rewriteMeta() error {
	if n.unflushedMeta == "" {
		return nil
	}
	_, err := n.file.WriteAt([]byte(n.unflushedMeta), 0)
	if err = cmp.Or(err, syncData(n.file)); err == nil {
		n.unflushedMeta = ""
	}
	return err
}

// isDiskFull looks at the text of an error, because bbolt does not wrap all of its errors.
func isDiskFull(err error) bool {
	return errno.Mentioned(err, syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG)
}

// wrapDiskError makes the error of a full or broken disk a quorum.ErrUnwritable with advice. Other errors pass through.
func (n *Node) wrapDiskError(err error) error {
	if isDiskFull(err) {
		return fmt.Errorf("%w: the disk with %s is full: free some space, and permitd resumes automatically (%w)",
			quorum.ErrUnwritable, n.dir, err)
	}
	if errno.Mentioned(err, syscall.EIO, syscall.EROFS) {
		return fmt.Errorf("%w: check the disk with %s (%w)", quorum.ErrUnwritable, n.dir, err)
	}
	return err
}
