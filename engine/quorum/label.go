package quorum

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// label marks which cluster a node belongs to, so that no server uses it with another list of nodes. It is the parsed
// Cluster.Name that each node stores. Every release refuses a node whose cluster name it does not expect, so changing
// the name locks out older releases and, during a move or restore, all servers.
//
// The names are stored, and other releases read them, so their text must never change:
//
//	a b c                                                 in service, in the oldest format
//	a b c; format 3                                       in service
//	a b c; format 3; restoring                            a restore is writing the state
//	a b c; format 3; moving to d e f                      a move is copying the state
//	a b c; format 3; moving to d e f, under a new name    the same, on an old node that was renamed (move_rename.go)
//	a b c; format 3; moved to d e f                       the copy is complete
type label struct {
	nodes  string // nodes is "" if the node is unused.
	format int
	status labelStatus
}

// labelStatus is the last part of a label. It stays a text, so that a status of a newer release is kept as it is.
type labelStatus string

const (
	statusInService labelStatus = ""
	statusRestoring labelStatus = "restoring"
)

// The texts of which the statuses of a move are made.
const (
	movingPrefix  = "moving to "
	movedPrefix   = "moved to "
	renamedSuffix = ", under a new name"
)

func statusMoving(destination string) labelStatus { return labelStatus(movingPrefix + destination) }
func statusMoved(destination string) labelStatus  { return labelStatus(movedPrefix + destination) }

func statusRenamed(destination string) labelStatus { return statusMoving(destination) + renamedSuffix }

// isMoving, isMoved and isRenamed match a move to any destination. A renamed node is also moving.
func (s labelStatus) isMoving() bool  { return strings.HasPrefix(string(s), movingPrefix) }
func (s labelStatus) isMoved() bool   { return strings.HasPrefix(string(s), movedPrefix) }
func (s labelStatus) isRenamed() bool { return strings.HasSuffix(string(s), renamedSuffix) }

func parseLabel(name string) label {
	nodes, rest, versioned := strings.Cut(name, "; format ")
	number, status, _ := strings.Cut(rest, "; ")
	format, err := strconv.Atoi(number)
	if !versioned || err != nil {
		return label{nodes: name, format: oldestFormat}
	}
	return label{nodes: nodes, format: format, status: labelStatus(status)}
}

func (l label) String() string {
	switch {
	case l.status != statusInService:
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
		return fmt.Errorf("%w: it belongs to %s: correct this list of nodes, or see /docs/moving", ErrOtherCluster, l)
	case l.format > newestFormat:
		return fmt.Errorf("%w (storage format %d, this release reads up to %d): run the newer release",
			ErrNewerFormat, l.format, newestFormat)
	case l.status.isMoved():
		return fmt.Errorf("%w to %s: start permitd there, once the move has succeeded; see /docs/moving",
			ErrMoved, strings.TrimPrefix(string(l.status), movedPrefix))
	case l.status != statusInService:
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
