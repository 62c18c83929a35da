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
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/permitd/permitd/engine/quorum"
)

// Config is what a Node needs.
type Config struct {
	Dir string // has the files of the node and is created if it is missing; "permitd-data"
}

// What is in the directory.
const (
	fileName  = "permitd.db"
	ownerName = "permitd.owner" // says who has the file open, for people
)

const lockWait = 100 * time.Millisecond // for a process that is just ending

// The file has three buckets: the record, and two that take turns in having the state and a reload.
var (
	recordBucket = []byte("record")
	stateBuckets = [2][]byte{[]byte("state 0"), []byte("state 1")}
	recordKey    = []byte("record")
)

// Node is a file that this process has locked. It is safe for concurrent use. What it has answered is on disk.
type Node struct {
	dir string
	db  *bolt.DB
	run string // differs each time the file is opened
}

// record is what the node keeps about itself.
type record struct {
	Cluster  string         `json:"cluster"`
	Promised quorum.Promise `json:"promised"`
	Run      string         `json:"run"` // in which that was promised
	Last     quorum.Last    `json:"last"`
	Whole    bool           `json:"whole"`         // there is a state
	State    int            `json:"state"`         // which of the buckets has it; the other is for reloads
	Parts    int            `json:"parts"`         // of a reload
	CRC      uint32         `json:"crc,omitempty"` // of the text before this field; release 4e410f4 drops it
}

// Open opens the file, or makes it. It fails at once if another process has it, and with a quorum.ErrDamaged, leaving
// the file as it is, if its structure is damaged.
func Open(c Config) (*Node, error) {
	dir := cmp.Or(c.Dir, "permitd-data")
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
	db, err := open(path)
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, inUse(path)
	} else if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	n := &Node{dir: dir, db: db, run: rand.Text()}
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
func open(path string) (*bolt.DB, error) {
	return bolt.Open(path, 0o600, &bolt.Options{Timeout: lockWait, NoFreelistSync: true, FreelistType: bolt.FreelistMapType})
}

// Close closes the file, so that another process may open it. Calls that come later fail.
func (n *Node) Close() error { return n.db.Close() }

// Name is the path of the file.
func (n *Node) Name() string { return filepath.Join(n.dir, fileName) }

// Connect always succeeds until the node is closed.
func (n *Node) Connect(ctx context.Context) (quorum.Conn, error) { return &conn{node: n}, ctx.Err() }

// update is a transaction that is on disk when it returns nil, and changed nothing otherwise.
func (n *Node) update(change func(tx *bolt.Tx) error) error {
	err := n.db.Update(change)
	if err == nil {
		return nil
	}
	for _, full := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG} {
		if strings.Contains(err.Error(), full.Error()) { // bbolt does not wrap all of them
			return fmt.Errorf("the disk with %s is full: make room, then permitd goes on by itself (%w)", n.dir, err)
		}
	}
	return err
}
