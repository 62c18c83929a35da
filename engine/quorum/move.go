package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// MoveConfig says what Move moves where.
type MoveConfig struct {
	// From is the cluster's list of nodes. A quorum must answer, under these names or under new ones in To.
	From []Node
	// To is its new list. All of these nodes must answer, and be unused or part of From.
	To []Node
	// Note distinguishes To from other stores with the same node names, such as "(prefix b)".
	Note string
	// Durable is as in Config.
	Durable bool
	// Check is as in Config.
	Check func(key, value string) error
	// DryRun only finds out whether the move would be refused, and changes nothing. Servers may be running.
	DryRun bool
}

// ErrNoState is the error of a move from nodes that have nothing.
var ErrNoState = errors.New("there is no data to move")

// Move moves a cluster to another list of nodes, with its whole state and in its storage format. Replicas that use the
// old list can never commit again. After an error or a kill, call it again: at no time can both lists serve.
//
//  1. All nodes are labelled "moving", which locks every replica out.
//  2. The newest state of the old nodes is copied to the new ones.
//  3. The old nodes are labelled "moved". Until then a move to another list, or to the old one, may replace this one.
//  4. The new nodes get the label of their own list.
func Move(ctx context.Context, cfg MoveConfig) error {
	from, errFrom := listName(cfg.From)
	to, errTo := listName(cfg.To)
	if err := errors.Join(errFrom, errTo); err != nil {
		return err
	}
	m := &move{session: newSession(ctx, cfg.Durable), cfg: cfg, quorum: len(cfg.From)/2 + 1}
	defer m.close()
	m.sources, m.connectErr = m.connect(cfg.From)
	var err error
	if m.targets, err = m.connect(cfg.To); err != nil {
		return fmt.Errorf("all new nodes must answer: %w", err)
	}
	where := strings.TrimSpace(strings.Join(sortedNames(cfg.To), " ") + " " + cfg.Note)
	m.moving = label{from, 0, statusMoving + where}
	m.moved = label{from, 0, statusMoved + where}
	m.final = label{nodes: to}
	if len(m.sources) < m.quorum {
		if err := m.findRenamed(); err != nil {
			return err
		}
	}
	format := formatOf(m.sources)
	if err := (label{nodes: from, format: format}).check(from); err != nil {
		return err
	}
	m.moving.format = format
	m.moved.format = format
	m.final.format = format
	if !slices.ContainsFunc(m.sources, m.handedOver) {
		if err := m.checkNodes(); err != nil || cfg.DryRun {
			return err
		}
		if err := m.copyState(); err != nil {
			return err
		}
	}
	return m.finish()
}

// CheckUnused returns why a move must not write to these nodes, none of which is an old one. It changes nothing. It is
// the dry run for a store that cannot be read while its server runs.
func CheckUnused(ctx context.Context, nodes []Node) (err error) {
	if _, err := listName(nodes); err != nil {
		return err
	}
	m := &move{session: newSession(ctx, false)}
	defer m.close()
	if m.targets, err = m.connect(nodes); err != nil {
		return fmt.Errorf("all new nodes must answer: %w", err)
	}
	return m.checkTargets()
}

// move is one run of Move. Its sources are the old nodes that answer, and its targets are the new nodes.
type move struct {
	*session
	cfg                  MoveConfig
	quorum               int
	sources, targets     []*member
	renamed              []*member // renamed are the targets that are sources too; see findRenamed.
	connectErr           error     // connectErr has the errors of the sources that do not answer.
	moving, moved, final label     // moving, moved and final are the labels of steps 1, 3 and 4.
}

// handedOver says whether an old node shows that the copy is complete.
func (m *move) handedOver(source *member) bool {
	return source.label() == m.moved || (source.label() == m.final && m.final.nodes != m.moved.nodes)
}

// isAlsoSource says whether a new node is one of the old ones, under whichever address. Replica IDs are random, so an
// equal promise identifies the cluster.
func (m *move) isAlsoSource(target *member) bool {
	return target.record.Cluster != "" && slices.ContainsFunc(m.sources, func(source *member) bool {
		return source.record.Cluster == target.record.Cluster && source.record.Promised == target.record.Promised
	})
}

// checkNodes refuses a move that cannot work, before anything is changed.
func (m *move) checkNodes() error {
	for _, source := range m.sources {
		l := source.label()
		if strings.HasPrefix(l.status, statusMoving) {
			l.status = ""
		}
		if err := l.check(m.moving.nodes); err != nil {
			return fmt.Errorf("%s: %w", source.name, err)
		}
	}
	if !slices.ContainsFunc(m.sources, func(source *member) bool { return source.record.Last != Last{} }) {
		return fmt.Errorf("%s: %w", strings.Join(sortedNames(m.cfg.From), ", "), ErrNoState)
	}
	if err := m.checkTargets(); err != nil {
		return err
	}
	complete := filter(m.sources, func(source *member) bool { return source.record.Remembers || m.durable })
	return m.checkQuorum(len(complete))
}

func (m *move) checkTargets() error {
	for _, target := range m.targets {
		l := target.label()
		inUse := l.nodes != "" && l != m.moving && !strings.HasPrefix(l.status, statusMoved)
		if inUse && !m.isAlsoSource(target) {
			return fmt.Errorf("%s: %w (%s): choose an unused node or prefix", target.name, ErrOtherCluster, l)
		}
	}
	return nil
}

// checkQuorum applies the rule of elections: a quorum of nodes that have kept their data, or else all nodes.
func (m *move) checkQuorum(complete int) error {
	if complete < m.quorum && m.connectErr != nil {
		return fmt.Errorf("too many of the old nodes have lost data, so all must answer: %w", m.connectErr)
	}
	return nil
}

// copyState is steps 1 and 2.
func (m *move) copyState() error {
	// The unused nodes are labelled first. If one of them refuses, the cluster still serves.
	unused := filter(m.targets, func(target *member) bool {
		return !m.isAlsoSource(target) || (len(m.renamed) > 0 && !slices.ContainsFunc(m.sources, target.isSameNode))
	})
	if err := m.relabel(unused, m.moving); err != nil {
		return err
	}
	if err := m.relabelInTerm(m.renamed, m.renamedLabel()); err != nil {
		return err
	}
	if err := m.relabelInTerm(slices.Concat(m.sources, m.targets), m.moving); err != nil {
		return err
	}
	images, err := m.readImages(m.sources)
	if err != nil {
		return err
	}
	intact := intactImages(images, m.cfg.Check)
	complete := filter(intact, func(i Image) bool { return i.Record.Remembers })
	if err := m.checkQuorum(len(complete)); err != nil {
		return err
	}
	switch {
	case len(complete) >= m.quorum:
		return m.writeImage(m.targets, complete[0])
	case len(intact) == 0:
		err := fmt.Errorf("%w on all old nodes: run `permitd restore` there first", ErrDamaged)
		return errors.Join(err, m.relabel(m.sources, label{nodes: m.moving.nodes, format: m.moving.format}))
	}
	for _, image := range images { // As in a cold start, any node may have had the newest state.
		intact[0].pause(longestTTL(image.Record))
	}
	return m.writeImage(m.targets, intact[0])
}

// finish is steps 3 and 4.
func (m *move) finish() error {
	moving := filter(m.sources, func(source *member) bool {
		return source.label() == m.moving || source.label() == m.renamedLabel()
	})
	if len(moving)+len(filter(m.sources, m.handedOver)) < m.quorum {
		return fmt.Errorf("%w: too few of the old nodes are part of this move", ErrOtherCluster)
	}
	waiting := filter(m.targets, func(target *member) bool {
		l := target.label()
		return l == m.moving || l == m.renamedLabel() || l == m.moved
	})
	inService := func(target *member) bool { return target.label() == m.final }
	if len(waiting) == 0 && !slices.ContainsFunc(m.targets, inService) {
		return fmt.Errorf("%w already, and the new nodes do not have its data: check their prefix, or run `permitd restore` there", ErrMoved)
	}
	if m.cfg.DryRun {
		return nil
	}
	if err := m.relabel(moving, m.moved); err != nil {
		return err
	}
	return m.relabel(waiting, m.final)
}
