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

// This file opens and closes the node, and recovers from failed writes. The node has two files: a bbolt database, and a
// journal with the batches since the last transaction (journal.go). Each transaction first takes in those batches.
//
// A transaction can fail at its last flush, and then be visible although it is not on disk. So the node keeps a copy of
// bbolt's two meta pages, which name the newest commit, and writes them again before the next transaction (reflush).

// Config is what a Node needs.
type Config struct {
	Dir string // Dir has the files of the node, and is created if it is missing. Default: "permitd-data".
}

// What is in the directory.
const (
	fileName  = "permitd.db"
	ownerName = "permitd.owner" // ownerName is the file that tells people who has the database open.
)

// lockWait is how long to wait for the file lock of a process that is just ending.
const lockWait = 100 * time.Millisecond

// The file has three buckets. One has the record, and one the state. The third takes a reload, in which the leader
// replaces the whole state in parts. After a reload, those two change roles.
var (
	recordBucket = []byte("record")
	stateBuckets = [2][]byte{[]byte("state 0"), []byte("state 1")}
	recordKey    = []byte("record")
)

// Node is a file that this process has locked. It is safe for concurrent use. What it has answered is on disk.
type Node struct {
	dir string

	mu          sync.Mutex // mu is held during every call.
	db          *bolt.DB
	file        *os.File // file is the file of db.
	run         string   // run is a random ID that differs each time the file is opened.
	closed      bool     // closed is set by Close.
	abandoned   bool     // abandoned says that Connect must open the file.
	journal     *journal // journal is nil if db has everything.
	journalFile *os.File // journalFile is nil until it is created.
	journalErr  error    // journalErr says why it could not be created. Then every batch is a transaction.
	unflushed   string   // unflushed has the meta pages if the disk may have older ones. See reflush.
}

// record is what the node keeps about itself.
type record struct {
	Cluster  string         `json:"cluster"`
	Promised quorum.Promise `json:"promised"`
	// Run is the run in which the promise was made.
	Run  string      `json:"run"`
	Last quorum.Last `json:"last"`
	// Whole says that there is a state.
	Whole bool `json:"whole"`
	// State says which of the two buckets has it. The other is for reloads.
	State int `json:"state"`
	// Parts counts the parts of a reload.
	Parts int `json:"parts"`
	// Journal is the ID of the journal that has later batches, or 0.
	Journal uint64 `json:"journal,omitempty"`
	// Linked says that the journal's file names this ID in its link frame (journal.go). Release 0.3 writes no link.
	Linked bool `json:"linked,omitempty"`
	// CRC covers the text before this field. Release 0.2 drops it.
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
		return &Node{dir: c.dir(), db: &bolt.DB{}, abandoned: true}, nil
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
	_, err := ReadFile(path)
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
	n := &Node{dir: dir, db: db, file: file, run: rand.Text()}
	// The last process may have ended before a flush.
	if err := errors.Join(n.rememberMeta(), n.recoverJournal()); err != nil {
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

// recoverJournal reads the journal of a process that was killed, for the next update.
func (n *Node) recoverJournal() error {
	return n.db.View(func(tx *bolt.Tx) error {
		r, err := load(tx)
		if err == nil && r.Journal != 0 {
			n.journal, err = readJournal(n.Name()+journalSuffix, r)
		}
		return err
	})
}

// nextJournal returns the ID of a journal to follow the record, or 0 if there can be none.
func (n *Node) nextJournal(r record) uint64 {
	// Storage format 2 must stay readable for a release without journals. Only later formats are named in r.Cluster.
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
	_, _ = rand.Read(id[:])          // never fails
	next := little.Uint64(id[:]) | 1 // An ID is never 0.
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

// checkpoint empties the journal into the database. The lock is held.
func (n *Node) checkpoint() error {
	if n.journal == nil {
		return n.reflush()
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
	if n.abandoned && !n.closed {
		fresh, err := Open(Config{Dir: n.dir})
		switch {
		case errors.Is(err, quorum.ErrUnwritable):
			return nil, err
		case err != nil && isDiskFull(err):
			return nil, n.explain(err)
		case err != nil:
			return nil, fmt.Errorf("%w: the file cannot be opened again: %w", quorum.ErrUnwritable, err)
		}
		n.db = fresh.db
		n.file = fresh.file
		n.run = fresh.run
		n.abandoned = false
	}
	return &conn{node: n}, ctx.Err()
}

// abandon leaves the files as a crash would, for the next Connect to recover. That is the only way on once bbolt has
// lost its memory map, as when it could not map a larger file.
func (n *Node) abandon() {
	_ = n.db.Close() // nothing more may be written, whatever becomes of these
	if n.journalFile != nil {
		_ = n.journalFile.Close()
	}
	n.journal = nil
	n.journalFile = nil
	n.journalErr = nil
	n.unflushed = ""
	n.abandoned = true
}

// update is a transaction that is on disk when it returns nil. After an error all of it or nothing has happened. It
// begins with the journal's batches. The lock is held.
func (n *Node) update(change func(tx *bolt.Tx) error) error {
	if err := n.reflush(); err != nil {
		return n.explain(err)
	}
	err := n.db.Update(func(tx *bolt.Tx) error {
		if n.journal != nil {
			// Marked as full, the journal takes no more batches, whatever becomes of the commit.
			n.journal.end = journalSize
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
	err = n.explain(err)
	if n.db.View(n.resyncAfterFailure) != nil {
		n.abandon()
		if !errors.Is(err, quorum.ErrUnwritable) {
			err = fmt.Errorf("%w: check the memory, and the disk with %s (%w)", quorum.ErrUnwritable, n.dir, err)
		}
	}
	return err
}

// resyncAfterFailure makes n.journal match what a failed transaction has left. If only its last flush failed, the
// transaction is visible. Then it has ended the journal, and may have begun another.
func (n *Node) resyncAfterFailure(tx *bolt.Tx) error {
	r, err := load(tx)
	switch {
	case err != nil:
		return err
	case r.Journal == 0:
		n.journal = nil
	case r.Journal != n.journalID():
		n.journal = newJournal(r)
		// The journal is marked as full, since no batch may depend on a commit that is not on disk.
		n.journal.end = journalSize
	}
	return n.rememberMeta()
}

// rememberMeta copies the meta pages, which may not be on disk, for reflush.
func (n *Node) rememberMeta() error {
	pages := make([]byte, 2*n.db.Info().PageSize)
	_, err := n.file.ReadAt(pages, 0)
	if err == nil {
		n.unflushed = string(pages)
	}
	return err
}

// reflush puts the visible commit on disk before bbolt reuses the pages of the one before it. A flush alone would not
// do: Linux marks pages as clean when their flush fails.
func (n *Node) reflush() error {
	if n.unflushed == "" {
		return nil
	}
	_, err := n.file.WriteAt([]byte(n.unflushed), 0)
	if err = cmp.Or(err, syncData(n.file)); err == nil {
		n.unflushed = ""
	}
	return err
}

// isDiskFull looks at the text of an error, because bbolt does not wrap all of its errors.
func isDiskFull(err error) bool {
	return errno.Mentioned(err, syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG)
}

// explain marks the errors of a disk that takes no writes, and says what to do about a full one.
func (n *Node) explain(err error) error {
	if isDiskFull(err) {
		return fmt.Errorf("%w: the disk with %s is full: free some space, and permitd resumes automatically (%w)",
			quorum.ErrUnwritable, n.dir, err)
	}
	if errno.Mentioned(err, syscall.EIO, syscall.EROFS) {
		return fmt.Errorf("%w: check the disk with %s (%w)", quorum.ErrUnwritable, n.dir, err)
	}
	return err
}
