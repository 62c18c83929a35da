package localnode

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/permitd/permitd/engine/internal/millis"
	"github.com/permitd/permitd/engine/quorum"
)

// This file handles the store, which is the node's database file, as a whole: it reads one without a server, creates
// one, backs it up, and replaces it in a restore.

// Path returns the store's file in a data directory.
func Path(dir string) string { return filepath.Join(dir, fileName) }

// ReadFile reads a store's file, or a copy of one, and its journal without changing them. It fails if a server has the
// file open. With a quorum.ErrDamaged it still returns all that is readable. The state's checksum is left to package
// quorum.
func ReadFile(path string) (quorum.Image, error) {
	unlock, err := lock(path)
	if err != nil {
		return quorum.Image{}, err
	}
	defer unlock()
	file, err := readIfStore(path)
	if err != nil {
		return quorum.Image{}, err
	}
	buckets, damage := scan(file)
	stored := buckets[string(recordBucket)][string(recordKey)]
	states := [2]map[string]string{buckets[string(stateBuckets[0])], buckets[string(stateBuckets[1])]}
	var r record
	if stored != "" || len(states[0])+len(states[1]) > 0 {
		if r.decode([]byte(stored)) != nil {
			damage = cmp.Or(damage, errors.New("its header record is invalid"))
			// The record no longer tells which bucket has the state, so the bucket with more keys is the best guess.
			r = record{HasState: true, Last: r.Last}
			if len(states[1]) > len(states[0]) {
				r.StateIndex = 1
			}
		}
	}
	if len(buckets) > 0 && (states[0] == nil || states[1] == nil) {
		damage = cmp.Or(damage, errors.New("a bucket is missing"))
	}
	if state := states[r.StateIndex]; r.Journal != 0 && state != nil {
		j, err := readJournal(path+journalSuffix, r)
		if j == nil {
			return quorum.Image{}, err
		}
		maps.Copy(state, j.changes)
		maps.DeleteFunc(state, func(_, value string) bool { return value == "" })
		r = j.record
		damage = cmp.Or(damage, err)
	}
	image := quorum.Image{
		Record: quorum.Record{Cluster: r.Cluster, Intact: r.HasState, VotedFor: r.VotedFor, Last: r.Last},
		State:  states[r.StateIndex],
	}
	image.Record.Longest = millis.Parse(image.State[quorum.KeyLongest])
	if damage != nil {
		return image, fmt.Errorf("%s: %w (%w)", path, quorum.ErrDamaged, damage)
	}
	return image, nil
}

// readIfStore reads a file whole only if it begins with a valid meta page. Otherwise it returns that beginning, in
// which scan finds the same damage as in the whole file.
func readIfStore(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // It was only read.
	head, err := io.ReadAll(io.LimitReader(file, 2*int64(os.Getpagesize())))
	if err != nil || newScanner(head).meta() == nil {
		return head, err
	}
	return os.ReadFile(path)
}

// lock keeps servers from opening the file until unlock is called. A missing or invalid file is not locked.
func lock(path string) (unlock func(), _ error) {
	// Opening reads only the meta pages.
	db, err := bolt.Open(path, 0, &bolt.Options{Timeout: lockWait, ReadOnly: true})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return nil, inUse(path)
	case err != nil:
		return func() {}, nil
	}
	// Nothing was written, and unlock may be called twice.
	return func() { _ = db.Close() }, nil
}

// ErrInUse matches the error for a store that another process has open.
var ErrInUse = errors.New("in use")

func inUse(path string) error {
	// The owner only adds to the message, so it may be missing.
	owner, _ := os.ReadFile(filepath.Join(filepath.Dir(path), ownerName))
	return fmt.Errorf("%s is %w by %s: use that server, or stop it first. "+
		"A store in another directory has separate limits, so it would grant the same permits again",
		path, ErrInUse, cmp.Or(string(owner), "another process"))
}

// create makes the file under another name first, so that an empty or short file is always damage and never an
// interrupted start.
func create(path string) error {
	temp := path + ".new-" + rand.Text()[:8]
	defer func() { _ = os.Remove(temp) }()
	db, _, err := open(temp)
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	// Unlike a rename, a hard link never replaces a file that another server has just created. On a file system without
	// hard links, Open goes on to create the file in place.
	_ = os.Link(temp, path)
	return syncPath(filepath.Dir(path))
}

// Backup saves a consistent copy beside the file, with the suffix added to its name, and returns its path. It replaces
// an earlier backup with that suffix.
func (n *Node) Backup(suffix string) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.checkpoint(); err != nil {
		return "", err
	}
	path := n.Name() + suffix
	temp := n.Name() + suffix + ".new"
	defer func() { _ = os.Remove(temp) }()
	if err := n.db.View(func(tx *bolt.Tx) error { return tx.CopyFile(temp, 0o600) }); err != nil {
		return "", err
	}
	return path, install(temp, path)
}

// Replace calls fill to write a new store, which then atomically replaces the store in dir. The old store may be
// damaged, but not in use. kept is the path of a copy of the old store, or "" if dir had no store.
//
// Called by root, Replace gives the new store to the owner of the old store or of dir. The copy stays root's, because
// that owner may have made the old store a link to a file that only root can read.
func Replace(dir string, fill func(*Node) error) (kept string, _ error) {
	path := Path(dir)
	staging := filepath.Join(dir, "permitd.restoring")
	unlock, err := lock(path)
	if err != nil {
		return "", err
	}
	defer unlock()
	// An interrupted run may have left its files.
	if err := os.RemoveAll(staging); err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(staging) }()
	n, err := Open(Config{Dir: staging})
	if err != nil {
		return "", err
	}
	if err := errors.Join(fill(n), n.Close(), giveToOwner(n.Name(), path)); err != nil {
		return "", err
	}
	old, err := os.ReadFile(path)
	if err == nil {
		kept = path + ".replaced-" + time.Now().UTC().Format("20060102T150405.000")
		err = cmp.Or(os.WriteFile(kept, old, 0o600), syncPath(kept))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", err
	}
	// Windows cannot replace an open file. Unlocking is safe there: if a server opens the file now, install fails.
	if runtime.GOOS == "windows" {
		unlock()
	}
	if err := install(n.Name(), path); err != nil {
		return "", err
	}
	if kept != "" {
		// There is a journal only after a crash.
		_ = os.Rename(path+journalSuffix, kept+journalSuffix)
	}
	return kept, nil
}

// GiveToOwner hands a store that root has made, as under sudo, to the owner of its directory. For other users it does
// nothing.
func GiveToOwner(dir string) error { return giveToOwner(Path(dir), Path(dir)) }

// install renames a file so that after a power cut path is the old file or the whole new one.
func install(temp, path string) error {
	if err := syncPath(temp); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	return syncPath(filepath.Dir(path))
}

// syncPath flushes a file or a directory to disk.
func syncPath(path string) error {
	flag := os.O_RDONLY
	// Windows cannot flush a directory, or a file that is open for reading.
	if runtime.GOOS == "windows" {
		if info, err := os.Stat(path); err != nil || info.IsDir() {
			return err
		}
		flag = os.O_RDWR
	}
	f, err := os.OpenFile(path, flag, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
