package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"
)

// An operator who runs Move knows that the data is on the old nodes. A server that is configured with both lists does
// not. It may be the first to restart, or the last, or it may start a week after somebody has moved the data back. So
// it reads the labels (label.go) of both lists, and this file decides from them whether Move is safe and needed.
//
// A list is in service if most of its nodes say so. It was never used if it has never granted anything. Definitions are
// no sign of use, because a server may import them at a trial start.
//
// EnsureMoved moves the data if the old list is in service and the new nodes are empty, or if their move is unfinished.
// It finishes a move even if the new list is in service. A mover that was killed in its last step can leave one of
// three nodes locked out, and that cluster would not survive the loss of a node.
//
// It lets the server start without a move if the new list is in service, and the old store says that it was moved
// there. It also does so, with a warning, in these cases:
//
//   - Both lists name the same store, as after a change of the password.
//   - The new list is in service and has most of the old nodes, as after adding nodes or with swapped lists.
//   - The new list is in service and has been used, while the old store is empty, silent or says something else.
//
// It returns ErrTooFewAnswer if too few nodes can be read, or a new node is down before the move. It also does so if
// the new list is in service but was never used, and the old store cannot be read. It refuses in these cases:
//
//   - The new list is in service but was never used, and the old store does not say that it was moved there.
//   - Both lists are in service, as two clusters.
//   - The data has moved away from the new nodes, or most of them were emptied after the move.
//   - A new node belongs to another cluster or application, is listed twice, or is full before the move.
//   - Both stores are empty, even if they are the same. An operator who changes the key prefix, and forgets to name the
//     old prefix, would otherwise get a second cluster beside the first.

const (
	// stragglerTimeout is how long a survey waits for the remaining nodes once it has the answers that it needs.
	stragglerTimeout = 250 * time.Millisecond
	// oldListTimeout is how long a survey waits for the old nodes once the cluster is known to be on the new ones.
	oldListTimeout = 1500 * time.Millisecond
)

// These are errors of EnsureMoved.
var (
	// ErrTooFewAnswer means that silent nodes hide where the data is, or keep it from moving.
	ErrTooFewAnswer = errors.New("too few nodes can be read")
	// ErrBothInService means that the old and the new nodes are two clusters. Nothing was changed.
	ErrBothInService = errors.New("two clusters are in service")

	errNotMovedHere = errors.New("the data has not moved here")
)

// startsWithoutMove is logged if the new nodes are in service, but nothing shows that the old store was moved there.
const startsWithoutMove = "starting without a move"

// EnsureMoved prepares cfg.To for a server. If the cluster is still on cfg.From, or on its way from there, it calls
// Move, and moved is true. If a cluster that has been used is on cfg.To already, cfg.From need not answer. It refuses
// wherever a server on cfg.To would start an empty or a second cluster, and it never takes back a later move.
//
// Call it again after ErrTooFewAnswer and ErrInterrupted. Another mover can also cause any other error, because the
// nodes are not read at one instant. So an error is final only if the next call repeats it.
func EnsureMoved(ctx context.Context, cfg MoveConfig) (moved bool, _ error) {
	m, err := newMove(ctx, cfg)
	if err != nil {
		return false, err
	}
	from, to := m.survey()
	oneStore := m.oldList == m.newList && from.isSameStore(to)
	movedOn := filter(to.answers, m.hasMovedOn)
	foreign := filter(to.answers, m.isForeign)
	hasForeignData := errors.Is(errors.Join(to.errs...), ErrForeignData)
	switch {
	case oneStore && to.most(isUnused):
		return false, fmt.Errorf("%s: %w: the old and the new store are the same, and it is empty", to, ErrNoState)
	case oneStore:
		m.cfg.Log.Warn(startsWithoutMove, "reason", "the old and the new store are the same")
		return false, nil
	case to.inService() && from.inService():
		return false, fmt.Errorf("%w: the old one on %s%s, and the new one on %s%s; %s",
			ErrBothInService, from, from.noteIfNeverUsed(), to, to.noteIfNeverUsed(), seeFailedMoves)
	case m.hasArrived(from, to):
		// A mover that was killed in its last step has left some nodes locked out. The others serve even if this fails.
		canFinish := slices.ContainsFunc(to.answers, m.isPartOfMove) && to.silence() == ""
		moved = canFinish && m.runWithoutSilent(from) == nil
		if !moved {
			m.logOldStore(from, to)
		}
		return moved, nil
	case to.inService():
		finding, kind := describeUnmoved(from)
		return false, fmt.Errorf("%w: the new store was never used, and %s", kind, finding)
	case len(movedOn) > 0:
		return false, fmt.Errorf("%s: %w on, and this new node says %q: start permitd there. "+
			"Only `permitd move` brings the data back; see /docs/moving",
			movedOn[0].name, ErrMoved, movedOn[0].label().status)
	case len(foreign) > 0:
		return false, fmt.Errorf("%s: %w (%s); %s", foreign[0].name, ErrOtherCluster, foreign[0].label(), seeFailedMoves)
	case hasForeignData: // rule: a move does not wait for a new node with another application's data
		return false, errors.New(to.silence())
	case to.silence() != "":
		return false, fmt.Errorf("%w: all new nodes must answer: %s", ErrTooFewAnswer, to.silence())
	case to.most(isUnused) && slices.ContainsFunc(to.answers, to.saysInService):
		// Move would take that node for proof that the move is done. But the node may have missed a later move.
		return false, fmt.Errorf("%s: %w: most new nodes were emptied, and the data on the rest may be outdated",
			to, ErrNoState)
	case from.most(isUnused):
		// A node that missed an earlier move may still have a state, but that is outdated.
		return false, fmt.Errorf("%s: %w", from, ErrNoState)
	case from.most(hasAnswered) && !from.most(isUsed):
		return false, fmt.Errorf("%w: some old nodes are empty, so all must answer: %s",
			ErrTooFewAnswer, from.silence())
	}
	// Move can do without a quorum of the old names if it finds the same nodes under new ones (move_rename.go).
	err = m.runWithoutSilent(from)
	if err != nil && !from.most(hasAnswered) {
		return false, fmt.Errorf("%w: %s", ErrTooFewAnswer, err.Error())
	}
	return err == nil, err
}

// hasArrived reports whether the cluster is on the new nodes. Their being in service does not prove that, because
// somebody may have started a server there only to try the connection.
func (m *move) hasArrived(from, to *listSurvey) bool {
	return to.inService() && (to.hasBeenUsed() || m.saysMoved(from, to))
}

// hasBeenUsed reports whether a node that is in service has a record of use. A server that somebody starts to try the
// connection labels the new nodes just as a move does. Asking the old store at every start would make a cluster depend
// on nodes that it has left, so only a cluster that has never granted anything asks. A move does not overwrite such a
// cluster, whose server may still run, and grant at any moment.
func (s *listSurvey) hasBeenUsed() bool {
	showsUse := func(node *member) bool { return s.saysInService(node) && !node.record.NeverUsed }
	return slices.ContainsFunc(s.answers, showsUse)
}

// noteIfNeverUsed returns words for an error, which tell the operator which of two clusters cannot have the data.
func (s *listSurvey) noteIfNeverUsed() string {
	if s.hasBeenUsed() || s.silence() != "" {
		return ""
	}
	return " (never used)"
}

// saysMoved reports whether the old nodes say that their data has moved to the new ones. An old node that stays in the
// list has the new list's label instead of the status "moved".
func (m *move) saysMoved(from, to *listSurvey) bool {
	hasStayed := func(node *member) bool {
		return to.saysInService(node) && slices.ContainsFunc(to.answers, node.isSameNode)
	}
	return slices.ContainsFunc(from.answers, m.hasLeft) || from.most(hasStayed)
}

// hasLeft reports whether an old node has the mark of a finished move to the new nodes.
func (m *move) hasLeft(node *member) bool { return node.label().status == statusMoved(m.destination) }

// logOldStore tells the operator whether the old store was moved, which decides whether its data may be deleted.
func (m *move) logOldStore(from, to *listSurvey) {
	switch {
	case slices.ContainsFunc(from.answers, m.hasLeft):
		m.cfg.Log.Info("the old store was moved to the new one; see /docs/moving#cleaning-up")
	case m.saysMoved(from, to): // Swapped flags look like this too, if the lists overlap.
		m.cfg.Log.Warn(startsWithoutMove, "reason", "most old nodes are part of the new store, and have its live data")
	default:
		finding, _ := describeUnmoved(from)
		m.cfg.Log.Warn(startsWithoutMove, "reason", finding)
	}
}

// describeUnmoved says what an old store shows that is neither in service nor moved to the new nodes. kind is the error
// that a refusal for this reason wraps.
func describeUnmoved(from *listSurvey) (finding string, kind error) {
	switch {
	case from.most(isUnused):
		return "the old store is empty", ErrNoState
	case from.silence() != "":
		return "the old store cannot be read: " + from.silence(), ErrTooFewAnswer
	}
	node := filter(from.answers, isUsed)[0]
	return fmt.Sprintf("the old node %s says %q; %s", node.name, node.label(), seeFailedMoves), errNotMovedHere
}

// isPartOfMove reports whether a node has a label that this move gives before its last step.
func (m *move) isPartOfMove(node *member) bool {
	l := node.label()
	statuses := []labelStatus{statusMoving(m.destination), statusRenamed(m.destination), statusMoved(m.destination)}
	return l.nodes == m.oldList && slices.Contains(statuses, l.status)
}

// hasMovedOn reports whether a new node shows that another move has taken the cluster away from the new list, or is
// doing so. One such node is enough. After a move from abc to abd and back, only d knows that abd has been in service.
func (m *move) hasMovedOn(target *member) bool {
	l := target.label()
	return l.nodes == m.newList && (l.status.isMoving() || l.status.isMoved()) && !m.isPartOfMove(target)
}

// isForeign reports whether a new node is used by a third list, as after the cluster has grown from the new one.
func (m *move) isForeign(target *member) bool {
	l := target.label()
	return isUsed(target) && l.nodes != m.oldList && l.nodes != m.newList && !l.status.isMoved()
}

func hasAnswered(*member) bool   { return true }
func isUnused(node *member) bool { return node.record.Cluster == "" }
func isUsed(node *member) bool   { return !isUnused(node) }

// runWithoutSilent calls Move, in which the old nodes that were silent in the survey fail at once. Move would otherwise
// wait offlineCallTimeout for each of them, while the only server is down.
func (m *move) runWithoutSilent(from *listSurvey) error {
	cfg := m.cfg
	cfg.From = slices.Clone(cfg.From)
	for i, node := range cfg.From {
		if err := from.errs[i]; err != nil {
			cfg.From[i] = skippedNode{node, err}
		}
	}
	return Move(m.ctx, cfg)
}

// skippedNode stands in for a node that has just failed to answer.
type skippedNode struct {
	Node
	err error
}

func (n skippedNode) Connect(context.Context) (Conn, error) { return nil, n.err }
func (n skippedNode) Location() string                      { return locationOf(n.Node) }

// listSurvey is what the nodes of one list have answered.
type listSurvey struct {
	nodes   []Node
	list    string    // list is what listName returns for nodes.
	answers []*member // answers are the nodes that have answered, without their connections.
	errs    []error   // errs says for each of nodes why it is silent, and has nil for one that has answered.
}

func newListSurvey(nodes []Node, list string) *listSurvey {
	return &listSurvey{nodes: nodes, list: list, errs: slices.Repeat([]error{errors.New("no answer")}, len(nodes))}
}

func (s *listSurvey) String() string { return strings.Join(sortedNames(s.nodes), ", ") }

// most reports whether a majority of the nodes has given an answer that matches.
func (s *listSurvey) most(matches func(*member) bool) bool {
	return len(filter(s.answers, matches)) > len(s.nodes)/2
}

func (s *listSurvey) inService() bool { return s.most(s.saysInService) }

func (s *listSurvey) saysInService(node *member) bool {
	return node.label().nodes == s.list && node.label().status == statusInService
}

// silence names the nodes that have not answered, with the reasons. It is "" if all have answered.
func (s *listSurvey) silence() string {
	var reasons []string
	for i, err := range s.errs {
		if err != nil {
			reasons = append(reasons, s.nodes[i].Name()+": "+describeError(err))
		}
	}
	return strings.Join(reasons, "; ")
}

// isSameStore reports whether two lists with equal labels lead to the same data. They then have the same names, or each
// has a single node, which may have two addresses.
func (s *listSurvey) isSameStore(other *listSurvey) bool {
	if s.String() == other.String() {
		first := s.nodes[0]
		return slices.ContainsFunc(other.nodes, func(node Node) bool {
			return node.Name() == first.Name() && locationOf(node) == locationOf(first)
		})
	}
	return s.most(func(node *member) bool {
		return node.record.ProcessID != "" && slices.ContainsFunc(other.answers, node.isSameNode)
	})
}

// survey reads the records of all old and new nodes at once. It waits for a silent node only as long as it must.
func (m *move) survey() (from, to *listSurvey) {
	from = newListSurvey(m.cfg.From, m.oldList)
	to = newListSurvey(m.cfg.To, m.newList)
	ctx, cancel := context.WithTimeout(m.ctx, offlineCallTimeout)
	defer cancel()
	var mu sync.Mutex // mu guards from and to.
	var reads sync.WaitGroup
	for _, s := range []*listSurvey{from, to} {
		for i, node := range s.nodes {
			reads.Go(func() {
				record, err := readRecord(ctx, node)
				mu.Lock()
				defer mu.Unlock()
				if ctx.Err() != nil {
					return
				}
				s.errs[i] = err
				if err == nil {
					answer := &member{name: node.Name(), location: locationOf(node), record: record}
					s.answers = append(s.answers, answer)
				}
				time.AfterFunc(m.timeForStragglers(from, to), cancel)
			})
		}
	}
	reads.Wait()
	byName := func(a, b *member) int { return cmp.Compare(a.name, b.name) } // Errors must repeat.
	slices.SortFunc(from.answers, byName)
	slices.SortFunc(to.answers, byName)
	return from, to
}

// timeForStragglers returns how much longer a survey waits for the nodes that have not answered yet.
func (m *move) timeForStragglers(from, to *listSurvey) time.Duration {
	canMove := to.silence() == "" && from.most(func(node *member) bool { return node.record.Intact })
	// If one old node is in service and one is empty, a slow third one decides whether there are two clusters.
	outOfService := from.most(func(node *member) bool { return !from.saysInService(node) })
	oldIsKnown := from.inService() || outOfService || (from.most(hasAnswered) && m.saysMoved(from, to))
	switch {
	case canMove && !to.inService(), m.hasArrived(from, to) && oldIsKnown:
		return stragglerTimeout
	case m.hasArrived(from, to):
		return oldListTimeout
	}
	return offlineCallTimeout
}

// readRecord reads a node's record over a connection of its own.
func readRecord(ctx context.Context, node Node) (Record, error) {
	conn, err := node.Connect(ctx)
	if err != nil {
		return Record{}, err
	}
	defer func() { _ = conn.Close() }() // Nothing was written.
	return conn.Record(ctx)
}
