// Package format1 reads what release 0.1 stored, in a directory or on Redis, and converts it to format 2, which every
// later release opens. It never writes.
//
// That release had no leader, so its nodes can disagree. Definitions, the cluster secret and the policy index were
// registers: values with a version, the ballot, of which the highest wins. A lease was held if a majority of the nodes
// had it. [ReadDirectory] and [ReadRedis] take a snapshot of each node, merge combines the snapshots, and convert
// encodes the result.
package format1

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// ErrInUse means that a server of release 0.1 is still using the data.
var ErrInUse = errors.New("a server of release 0.1 is still running: stop all of them first")

// State is the converted data.
type State struct {
	// Records are in format 2. Their times are on a clock that was 0 when the data was read.
	Records map[string]string

	Semaphores, Leases, Policies int

	// Pause is how long nothing may be granted, because leases may be missing. It is 0 if none can be missing.
	Pause       time.Duration
	PauseReason string
}

// snapshot is the content of one node, or of all after a merge. Its times are relative to the moment of reading.
type snapshot struct {
	// complete means that the node has lost no write that it acknowledged.
	complete    bool
	definitions map[string]register
	// values has the keys "secret" and "policies".
	values map[string]register
	leases []lease
	// cooling has the permits that min_hold keeps after a release.
	cooling []lease
	// released has the recent releases. Each ends the copies of a lease whose lease.owner is at most the given version.
	released map[attempt]version
	// modules maps the SHA-256 of a module to its content.
	modules map[string]string
	// fence is at least as large as every fence so far.
	fence       int64
	longestTTL  time.Duration
	pause       time.Duration
	pauseReason string
}

func newSnapshot() *snapshot {
	return &snapshot{
		definitions: map[string]register{},
		values:      map[string]register{},
		released:    map[attempt]version{},
		modules:     map[string]string{},
	}
}

func (s *snapshot) pauseFor(d time.Duration, reason string) {
	if d > s.pause {
		s.pause, s.pauseReason = d, reason
	}
}

const alreadyPaused = "the old release had paused grants after a loss of data"

// version orders the ballots of a register and the owners of a lease.
type version struct {
	counter int64
	nonce   string
}

func (v version) compare(w version) int {
	return cmp.Or(cmp.Compare(v.counter, w.counter), cmp.Compare(v.nonce, w.nonce))
}

type register struct {
	ballot  version
	deleted bool
	data    string
}

// attempt identifies one try to get a lease. A failed try may have left records under the same lease ID.
type attempt struct{ semaphore, id, nonce string }

type lease struct {
	attempt
	// owner says whose duty it is to renew and release the lease. A higher version supersedes a lower one.
	owner version
	// slots are in ascending order.
	slots []int
	fence int64
	// revision grows with each partial release.
	revision int64
	// left is the time until the lease ends, or semaphore.Never. age is the time since the grant.
	left, age time.Duration
	// info is a leaseInfo as JSON.
	info string
}

// slotMax bounds what a damaged record can make us allocate.
const slotMax = semaphore.LimitMax

func microseconds(n int64) time.Duration { return time.Duration(n) * time.Microsecond }

// merge combines the snapshots of all nodes of a cluster.
func merge(nodes []*snapshot) *snapshot {
	merged := newSnapshot()
	for _, node := range nodes {
		mergeRegisters(merged.definitions, node.definitions)
		mergeRegisters(merged.values, node.values)
		maps.Copy(merged.modules, node.modules)
		merged.cooling = append(merged.cooling, node.cooling...)
		merged.fence = max(merged.fence, node.fence)
		merged.longestTTL = max(merged.longestTTL, node.longestTTL)
		merged.pauseFor(node.pause, node.pauseReason)
	}
	merged.leases = mergeLeases(nodes)
	return merged
}

func mergeRegisters(into, from map[string]register) {
	for name, r := range from {
		if r.ballot.compare(into[name].ballot) > 0 {
			into[name] = r
		}
	}
}

// mergeLeases returns every lease that may be held, those with the most copies first. A lease is certainly over only if
// a node saw its release, or if a majority of the nodes lack it although they lost nothing. Say one of three
// nodes has a lease. The lease is dropped if both other nodes are complete, and kept if either may have lost it.
func mergeLeases(nodes []*snapshot) []lease {
	copies := map[string][]lease{}
	copiesOnCompleteNodes := map[string]int{}
	incompleteNodes := 0
	for _, node := range nodes {
		if !node.complete {
			incompleteNodes++
		}
		for _, l := range node.leases {
			if l.left <= 0 || slices.ContainsFunc(nodes, l.releasedOn) {
				continue
			}
			copies[l.id] = append(copies[l.id], l)
			if node.complete {
				copiesOnCompleteNodes[l.id]++
			}
		}
	}
	var held []lease
	for id, all := range copies {
		if copiesOnCompleteNodes[id]+incompleteNodes > len(nodes)/2 {
			held = append(held, mergeCopies(all))
		}
	}
	slices.SortFunc(held, func(a, b lease) int {
		return cmp.Or(
			cmp.Compare(len(copies[b.id]), len(copies[a.id])),
			cmp.Compare(b.fence, a.fence),
			cmp.Compare(a.id, b.id),
		)
	})
	return held
}

func (l lease) releasedOn(node *snapshot) bool {
	owner, released := node.released[l.attempt]
	return released && l.owner.compare(owner) <= 0
}

// mergeCopies picks the newest copy of a lease, or else the one that most nodes agree on, and gives it the latest end.
func mergeCopies(copies []lease) lease {
	agreeing := func(l lease) (n int) {
		for _, other := range copies {
			if other.fence == l.fence && slices.Equal(other.slots, l.slots) {
				n++
			}
		}
		return n
	}
	best := slices.MaxFunc(copies, func(a, b lease) int {
		if a.attempt == b.attempt && a.revision != b.revision {
			return cmp.Compare(a.revision, b.revision)
		}
		return cmp.Or(cmp.Compare(agreeing(a), agreeing(b)), cmp.Compare(a.fence, b.fence))
	})
	for _, l := range copies {
		best.left = max(best.left, l.left)
	}
	return best
}
