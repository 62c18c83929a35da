package quorum

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// Entry is one key of the state with its value. An empty value deletes the key.
type Entry struct{ Key, Value string }

// Keys of the state that every replica reads with a node's record.
const (
	KeyLeader  = "leader"  // what the leader says of itself: the term in which its reign began, its ID, the cluster's secret, Config.Announce
	KeyLongest = "longest" // the longest TTL in use, in milliseconds; the leader's state machine writes it. During a rest it also covers forgotten leases
	KeySecret  = "secret"  // see Replica.Secret; not read with the record
	KeyRests   = "rests"   // no grants before, in milliseconds on the leader's clock; not read with the record
)

// KeyFollowers lists the replicas that are connected to the leader, whose state machine writes it. A move or a restore deletes it.
const KeyFollowers = "followers"

// Last is the newest batch that a node has applied. Batches are ordered by term, then by number.
type Last struct {
	Term   int64
	Number int64
	Clock  time.Duration // the leader's clock when it made the batch
}

// Compare orders batches; the clock does not count.
func (l Last) Compare(m Last) int {
	return cmp.Or(cmp.Compare(l.Term, m.Term), cmp.Compare(l.Number, m.Number))
}

// Promise allows one replica to write to a node in one term.
type Promise struct {
	Term    int64
	Replica string
}

// Cluster is the nodes that belong together, as the replicas are configured.
type Cluster struct {
	Name     string // made of the list of nodes, readable: "r1:6379 r2:6379 r3:6379"
	Durable  bool   // the operator says that the nodes keep what they acknowledged when they restart, though they cannot tell
	Formerly string // a node that has this name instead takes Name with the promise; "": none
}

// Record is what a node keeps about itself.
type Record struct {
	Cluster   string  // the name of the one that the node belongs to; "": none yet
	Remembers bool    // nothing was lost since Last was written; a node that never had a state does not remember
	Promised  Promise // who may write here
	Last      Last
	Parts     int           // of a half-done reload: others see by it that the leader lives
	Leader    string        // the value of KeyLeader
	Longest   time.Duration // the value of KeyLongest
	Time      time.Time     // the node's clock
	Durable   bool          // it flushes every write to disk before it answers
	Alone     bool          // no other replica can reach the node now: a file that this process has locked
	Full      bool          // it is at its memory limit. It still takes writes, but the state should not grow
	LowMemory bool          // it is near that limit, and should not be sent what is dispensable
	Bulk      bool          // pages after the first, and parts of a reload, may be up to 16 times MergeMax and PartMax
	Server    string        // the same for nodes that one process serves; "": unknown
	FailsOver bool          // another server may take its place, with an older copy
	Original  bool          // the process that serves it gave the promise itself, so this is no copy made since; false: unknown
	HostsDown int           // how many of the hosts that say where it is, such as Sentinels, fail
	Unheard   string        // the hosts that have yet to confirm that this server is the node, for people; "": none
	Warning   string        // what is wrong with it although it works, for people; "": nothing
}

// Node is a passive store of the state: a Redis server, or a local file.
type Node interface {
	Name() string // for people, unique among the nodes
	// Connect makes an ordered connection, and checks that permitd may do there all that it needs. It does not retry.
	Connect(ctx context.Context) (Conn, error)
}

// Conn is one ordered connection to a node. Calls are made one at a time. After any error, and when the
// context of a call has ended, the connection is of no use any more: Close it and Connect again.
type Conn interface {
	// Record reads the node's record.
	Record(ctx context.Context) (Record, error)
	// Promise has the node accept p alone from now on, and drops a half-done reload. ErrRefused if a promise of the same term or a
	// later one was made before; the record tells which. The name of the cluster is written to a node that belongs to none or to c.Formerly,
	// and ErrOtherCluster is the answer of one that belongs to another. A durable node that was restarted and
	// remembered before goes on remembering.
	Promise(ctx context.Context, p Promise, c Cluster) (Record, error)

	// The calls below are refused with ErrRefused unless p is what the node promised last, in the same run of its process.

	// Read returns a page of the state; the first with cursor "", until next is "". remembers is as in Record. With check it
	// returns no entries and only says whether the node remembers.
	Read(ctx context.Context, p Promise, cursor string, check bool) (page []Entry, next string, remembers bool, err error)
	// Write applies a batch to the state, in which no key comes twice. ErrForgot unless the node remembers, ErrRefused unless its
	// last batch is prev. On an error nothing or all of the batch is applied. A batch may be empty, and is rarely larger than
	// MergeMax entries and PartMax bytes: only where the state machine made one such change. The slice is the caller's again when
	// Write returns.
	Write(ctx context.Context, p Promise, prev, last Last, batch []Entry) error
	// Put adds part i (0, 1, …) of a reload, which is kept beside the state. It has at most MergeMax entries, but see Record.Bulk.
	Put(ctx context.Context, p Promise, i int, entries []Entry) error
	// End makes the reload of this many parts, one at least, the state, as of last. The node remembers from now on.
	End(ctx context.Context, p Promise, parts int, last Last) error

	Close() error
}

// Bounds of what is sent to a node at once.
const (
	MergeMax = 1000      // entries, each of two arguments
	PartMax  = 512 << 10 // bytes, if more than one entry
)

// Errors of nodes. They are wrapped with more to tell.
var (
	ErrRefused      = errors.New("the node voted for another replica")
	ErrForgot       = errors.New("the node lost its data")
	ErrOtherCluster = errors.New("the node belongs to another cluster, or to one with another list of nodes")
	ErrUnwritable   = errors.New("writes fail")                                 // although the node answers, as with a full disk. It counts as down until a write succeeds
	ErrInvalidNode  = errors.New("the node cannot be used as it is configured") // a missing right, eviction, an old version: only a person can help
)
