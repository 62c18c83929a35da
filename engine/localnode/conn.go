package localnode

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/permitd/permitd/engine/internal/millis"
	"github.com/permitd/permitd/engine/quorum"
)

// conn is a Conn without anything to connect: the file keeps all that is known. Each call is one transaction, or one
// frame of the journal.
type conn struct{ node *Node }

func (c *conn) Close() error { return nil }

// load reads the record; that of a new file is empty.
func load(tx *bolt.Tx) (r record, err error) {
	bucket := tx.Bucket(recordBucket)
	if bucket == nil {
		return r, nil
	}
	if data := bucket.Get(recordKey); data != nil {
		err = r.decode(data)
	}
	return r, err
}

const crcField = `,"crc":`

func (r *record) decode(data []byte) error {
	err := json.Unmarshal(data, r)
	covered, _, hasCRC := bytes.Cut(data, []byte(crcField))
	wrongCRC := hasCRC && r.CRC != crc32.ChecksumIEEE(covered)
	knownState := r.State == 0 || r.State == 1
	if err != nil || wrongCRC || !knownState {
		return quorum.ErrDamaged
	}
	return nil
}

func (r record) save(tx *bolt.Tx) error {
	r.CRC = 0
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	data = data[:len(data)-1]
	return tx.Bucket(recordBucket).Put(recordKey, fmt.Appendf(data, "%s%d}", crcField, crc32.ChecksumIEEE(data)))
}

func (r record) state(tx *bolt.Tx) *bolt.Bucket { return tx.Bucket(stateBuckets[r.State]) }

// loadIfPromised loads the record for a call that only the replica with the promise p may make.
func (c *conn) loadIfPromised(ctx context.Context, tx *bolt.Tx, p quorum.Promise) (record, error) {
	r, err := load(tx)
	switch {
	case ctx.Err() != nil:
		return r, ctx.Err()
	case err != nil:
		return r, err
	case r.Promised != p || r.Run != c.node.run:
		return r, fmt.Errorf("%w: term %d, replica %s", quorum.ErrRefused, r.Promised.Term, r.Promised.Replica)
	}
	return r, nil
}

// toQuorumRecord returns the record as others see it, with the changes that only the journal has.
func (r record) toQuorumRecord(tx *bolt.Tx, changes map[string]string) quorum.Record {
	value := func(key string) string {
		if changed, ok := changes[key]; ok {
			return changed
		}
		return string(r.state(tx).Get([]byte(key)))
	}
	return quorum.Record{
		Cluster: r.Cluster, Remembers: r.Whole, Promised: r.Promised, Last: r.Last, Parts: r.Parts,
		Leader: value(quorum.KeyLeader), Longest: millis.Parse(value(quorum.KeyLongest)),
		Time: time.Now(), Durable: true, Alone: true,
	}
}

func (c *conn) Record(ctx context.Context) (result quorum.Record, err error) {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	err = c.node.db.View(func(tx *bolt.Tx) error {
		if j := c.node.journal; j != nil {
			result = j.record.toQuorumRecord(tx, j.changes)
			return ctx.Err()
		}
		r, err := load(tx)
		result = r.toQuorumRecord(tx, nil)
		return errors.Join(err, ctx.Err())
	})
	return result, err
}

func (c *conn) Promise(
	ctx context.Context, p quorum.Promise, cluster quorum.Cluster,
) (result quorum.Record, err error) {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	err = c.node.update(func(tx *bolt.Tx) error {
		r, err := load(tx)
		result = r.toQuorumRecord(tx, nil)
		switch {
		case err != nil || ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case r.Cluster != "" && r.Cluster != cluster.Name && r.Cluster != cluster.Formerly:
			return fmt.Errorf("%w: %s", quorum.ErrOtherCluster, r.Cluster)
		case p.Term <= r.Promised.Term:
			return fmt.Errorf("%w: term %d, replica %s", quorum.ErrRefused, r.Promised.Term, r.Promised.Replica)
		case r.Parts > 0:
			err = empty(tx, stateBuckets[1-r.State])
		}
		r.Cluster = cluster.Name
		r.Promised = p
		r.Run = c.node.run
		r.Parts = 0
		result = r.toQuorumRecord(tx, nil)
		return errors.Join(err, r.save(tx))
	})
	return result, err
}

func (c *conn) Read(
	ctx context.Context, p quorum.Promise, cursor string, check bool,
) (page []quorum.Entry, next string, remembers bool, err error) {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	if err := c.node.checkpoint(); err != nil {
		return nil, "", false, err
	}
	err = c.node.db.View(func(tx *bolt.Tx) error {
		r, err := c.loadIfPromised(ctx, tx, p)
		if err != nil || check {
			remembers = r.Whole
			return err
		}
		remembers = r.Whole
		at := r.state(tx).Cursor()
		size := 0
		for key, value := at.Seek([]byte(cursor)); key != nil; key, value = at.Next() {
			size += len(key) + len(value)
			if len(page) == quorum.MergeMax || (len(page) > 0 && size > quorum.PartMax) {
				next = string(key)
				break
			}
			page = append(page, quorum.Entry{Key: string(key), Value: string(value)})
		}
		return nil
	})
	return page, next, remembers, err
}

func (c *conn) Write(ctx context.Context, p quorum.Promise, prev, last quorum.Last, batch []quorum.Entry) error {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	j := c.node.journal
	followsJournal := j != nil && j.record.Promised == p && j.record.Last.Compare(prev) == 0
	if followsJournal && j.add(c.node.journalFile, last, batch) {
		return nil
	}
	var r record
	err := c.node.update(func(tx *bolt.Tx) (err error) {
		r, err = c.loadIfPromised(ctx, tx, p)
		switch {
		case err != nil:
			return err
		case !r.Whole:
			return quorum.ErrForgot
		case r.Last.Compare(prev) != 0:
			return fmt.Errorf("%w: its last batch is %+v", quorum.ErrRefused, r.Last)
		}
		r.Last = last
		r.Journal = c.node.nextJournal(r)
		r.Linked = r.Journal != 0
		return errors.Join(put(r.state(tx), batch), r.save(tx))
	})
	if err == nil && r.Journal != 0 {
		c.node.journal = newJournal(r)
	}
	return err
}

func (c *conn) Put(ctx context.Context, p quorum.Promise, i int, entries []quorum.Entry) error {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	return c.node.update(func(tx *bolt.Tx) error {
		r, err := c.loadIfPromised(ctx, tx, p)
		if err != nil {
			return err
		} else if i != r.Parts {
			return fmt.Errorf("%w: it has %d parts of the reload", quorum.ErrRefused, r.Parts)
		}
		r.Parts++
		return errors.Join(put(tx.Bucket(stateBuckets[1-r.State]), entries), r.save(tx))
	})
}

func (c *conn) End(ctx context.Context, p quorum.Promise, parts int, last quorum.Last) error {
	c.node.mu.Lock()
	defer c.node.mu.Unlock()
	return c.node.update(func(tx *bolt.Tx) error {
		r, err := c.loadIfPromised(ctx, tx, p)
		if err != nil {
			return err
		} else if parts != r.Parts {
			return fmt.Errorf("%w: it has %d parts of the reload", quorum.ErrRefused, r.Parts)
		}
		old := stateBuckets[r.State]
		r.Whole = true
		r.State = 1 - r.State
		r.Parts = 0
		r.Last = last
		return errors.Join(empty(tx, old), r.save(tx))
	})
}

// put applies entries to a state.
func put(state *bolt.Bucket, entries []quorum.Entry) (err error) {
	for _, e := range entries {
		if e.Value == "" {
			err = state.Delete([]byte(e.Key))
		} else {
			err = state.Put([]byte(e.Key), []byte(e.Value))
		}
		if err != nil {
			return fmt.Errorf("key %q: %w", e.Key, err)
		}
	}
	return nil
}

func empty(tx *bolt.Tx, bucket []byte) error {
	if err := tx.DeleteBucket(bucket); err != nil {
		return err
	}
	_, err := tx.CreateBucket(bucket)
	return err
}
