package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/internal/storage"
)

// The storage formats that this release reads and writes. They are not exported because they change between releases.
const (
	oldestFormat = storage.OldestFormat
	newestFormat = storage.NewestFormat
)

// NewestFormat returns the storage format of new clusters, the newest that this release knows.
func NewestFormat() int { return newestFormat }

// KeyIncomplete is set in a state that may lack committed changes, after a cold start or a restore. The leader's state
// machine deletes it once it has allowed for that.
const KeyIncomplete = "incomplete"

// Errors that stop a replica; see Replica.Failed.
var (
	ErrNewerFormat = errors.New("the data was written by a newer release of permitd")
	ErrMoved       = errors.New("the cluster has moved")
	ErrDamaged     = errors.New("the stored data is damaged")
)

// label is a parsed Cluster.Name: "a b c; format 3; moved to d e f". Every release refuses a node whose cluster name it
// does not expect, so changing the name locks out older releases and, during a move or restore, all servers.
type label struct {
	nodes  string // nodes is "" if the node is unused.
	format int
	status string // status is "" while the node is in service.
}

// Values and prefixes of label.status.
const (
	statusMoving    = "moving to "
	statusMoved     = "moved to "
	statusRestoring = "restoring"
)

func parseLabel(name string) label {
	nodes, rest, versioned := strings.Cut(name, "; format ")
	number, status, _ := strings.Cut(rest, "; ")
	format, err := strconv.Atoi(number)
	if !versioned || err != nil {
		return label{nodes: name, format: oldestFormat}
	}
	return label{nodes, format, status}
}

func (l label) String() string {
	switch {
	case l.status != "":
		return fmt.Sprintf("%s; format %d; %s", l.nodes, l.format, l.status)
	case l.format > oldestFormat:
		return fmt.Sprintf("%s; format %d", l.nodes, l.format)
	}
	return l.nodes
}

// check returns why a server with this list of nodes must not use a node that has the label, or nil.
func (l label) check(nodes string) error {
	switch {
	case l.nodes == "":
		return nil
	case l.nodes != nodes:
		return fmt.Errorf("%w: it belongs to %s (to change the list, use `permitd move`; for snapshots, `permitd restore`)",
			ErrOtherCluster, l)
	case l.format > newestFormat:
		return fmt.Errorf("%w (storage format %d, this release reads up to %d): run the newer release",
			ErrNewerFormat, l.format, newestFormat)
	case strings.HasPrefix(l.status, statusMoved):
		return fmt.Errorf("%w to %s: start permitd there, after `permitd move` has succeeded",
			ErrMoved, strings.TrimPrefix(l.status, statusMoved))
	case l.status != "":
		return fmt.Errorf("%w: it is %s; if that command was interrupted, run it again", ErrInvalidNode, l.status)
	}
	return nil
}

func sortedNames(nodes []Node) (names []string) {
	for _, node := range nodes {
		names = append(names, node.Name())
	}
	slices.Sort(names)
	return names
}

// singleNode is label.nodes for every cluster of one node.
const singleNode = "a single node"

// listLength counts the nodes in a label.nodes.
func listLength(nodes string) int {
	if nodes == singleNode {
		return 1
	}
	return len(strings.Fields(nodes))
}

// listName validates a list of nodes and returns its label.nodes.
func listName(nodes []Node) (string, error) {
	names := sortedNames(nodes)
	switch {
	case len(names)%2 == 0:
		return "", fmt.Errorf("%d nodes: an odd number is needed. Use 3 or 5: an even number survives no more failures than one node less",
			len(names))
	case len(slices.Compact(slices.Clone(names))) < len(names):
		return "", fmt.Errorf("a node is listed twice: %s", strings.Join(names, " "))
	case len(names) == 1:
		// The label omits the address of a single node, so that the address may change.
		return singleNode, nil
	}
	return strings.Join(names, " "), nil
}

// Format returns the cluster's storage format, at most 250 ms old; 0 until a node has shown it.
func (r *Replica) Format() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.format
}

// Format returns the storage format, which is the same throughout a reign.
func (t *Reign) Format() int { return t.format }

// Upgrade ends the reign and has this replica run for the next one in the newest format. That election relabels the
// nodes, which cannot be undone. Upgrade does nothing if the reign is over or already has the newest format.
func (t *Reign) Upgrade() {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	if !t.ended && t.format < newestFormat {
		t.r.format = newestFormat
		t.end("the storage format is being upgraded")
		signal(t.r.wake)
	}
}

// upgradeEmbedded upgrades a store that no other server shares, after it has saved a copy of itself.
func (t *Reign) upgradeEmbedded() {
	nodes := t.r.cfg.Nodes
	log := t.r.cfg.Log
	file, ok := nodes[0].(interface {
		Backup(suffix string) (string, error)
	})
	if !ok || len(nodes) > 1 || t.format == newestFormat {
		return
	}
	path, err := file.Backup(fmt.Sprint(".format", t.format))
	if err != nil {
		log.Warn("the store keeps its format until a copy can be saved", "format", t.format, "error", err)
		return
	}
	log.Info("upgrading the store", "format", newestFormat, "copy", path)
	t.Upgrade()
}

// chooseFormat sets the label for an election. A reign in an older format cannot continue under it. The lock is held.
func (r *Replica) chooseFormat() {
	format := cmp.Or(r.format, newestFormat)
	r.cluster = Cluster{Name: label{nodes: r.list, format: format}.String(), Formerly: r.list, Durable: r.cfg.Durable}
	if r.reign != nil && r.reign.format != format {
		r.reign.end("the storage format was upgraded")
	}
}

// cluster returns what the node is labelled with in this election. A node that was away may have any older format. The
// lock is held.
func (l *link) cluster() Cluster {
	c := l.r.cluster
	if format := parseLabel(l.record.Cluster).format; format < parseLabel(c.Name).format {
		c.Formerly = label{nodes: l.r.list, format: format}.String()
	}
	return c
}

// Failed is closed when the replica has stopped for a reason that only an operator can remove. Ready then returns that
// reason: ErrNewerFormat, ErrMoved, ErrDamaged, the error of Config.Seed, or that given to Reign.Fail.
func (r *Replica) Failed() <-chan struct{} { return r.failed }

// Fail ends the reign and stops the replica for good; see Replica.Failed.
func (t *Reign) Fail(err error) {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	t.r.fail(err)
}

// fail stops the replica. The lock is held.
func (r *Replica) fail(err error) {
	if r.failure != nil {
		return
	}
	r.failure = err
	if r.reign != nil {
		r.reign.end(err.Error())
	}
	r.updateLeader()
	r.stop()
	close(r.failed)
}

// lockedOut says whether the node's label refuses this replica for good.
func (l *link) lockedOut() bool {
	return !l.up && (errors.Is(l.err, ErrNewerFormat) || errors.Is(l.err, ErrMoved))
}
