package quorum_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// This simulation gives an old and a new store a random past, and starts servers on them while nodes are slow, silent
// or full, or refuse the login. allowedOutcomes has the rules at the top of move_at_start.go. Whatever
// they say, checkStart also requires that no start makes a second cluster serve, or loses the data.

const (
	pastsPerSeed  = 10
	startsPerPast = 16
)

func TestSimulationOfStartsWithAnOldAndANewStore(t *testing.T) {
	t.Parallel()
	simSeeds.Run(t, func(t *testing.T, seed uint64) {
		random := rand.New(rand.NewPCG(seed, 0))
		for range pastsPerSeed {
			synctest.Test(t, func(t *testing.T) {
				s := &twoStores{cluster: newCluster(t, 7), random: random}
				s.choosePast()
				s.replay(s.past)
				for range startsPerPast {
					s.chooseConditions()
					s.checkStartAndRewind()
				}
			})
		}
	})
}

// The random pasts seldom have a list that shrinks, a full node and a move that is killed at the right step.
func TestAnUnfinishedMoveToAFullNodeIsFinished(t *testing.T) {
	for changes := 1; changes < 10; changes++ {
		synctest.Test(t, func(t *testing.T) {
			s := &twoStores{cluster: newCluster(t, 4), from: "abc", to: "d"}
			s.past = fmt.Sprint("serve abc, begin abc d ", changes)
			s.newSide = map[string]condition{"d": {full: true}}
			s.replay(s.past)
			s.checkStart()
		})
	}
}

// twoStores has the nodes of both lists. The node g is in neither, so a move there goes elsewhere.
type twoStores struct {
	*cluster
	random *rand.Rand
	// from and to are the lists, with a letter for each node.
	from, to string
	past     string
	// oldSide and newSide say how each node behaves when it is reached as a part of that list.
	oldSide, newSide map[string]condition
}

// condition is how a node behaves during one start.
type condition struct {
	delay                 time.Duration
	silent, refuses, full bool
}

func (c condition) answers() bool { return !c.silent && !c.refuses }

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// choosePast chooses the lists, and the steps for replay.
func (s *twoStores) choosePast() {
	lists := oneOf(s.random, "abc def", "abc def", "abc def", "abc d", "a d", "a def", "abc abd", "abc ade", "a abc",
		"abc a", "abc abc")
	s.from, s.to, _ = strings.Cut(lists, " ")
	first := oneOf(s.random, "serve OLD", "serve OLD", "try OLD")
	pasts := []string{first, oneOf(s.random, "", "try NEW", "serve NEW")}
	if s.from != s.to {
		moved := first + ", move OLD NEW"
		if len(s.from) > 1 {
			moved += oneOf(s.random, "", " c")
		}
		changes := len(s.from)*2 + len(s.to)*4 // A whole move makes at most so many.
		unfinished := fmt.Sprint(first, ", begin OLD NEW ", oneOf(s.random, 1+s.random.IntN(changes), changes-1))
		pasts = append(pasts, first, unfinished, moved, moved, moved+", serve NEW", unfinished, unfinished, first+", move OLD g",
			moved+oneOf(s.random, ", move NEW g", ", begin NEW g 4"), moved+", move NEW "+s.to[:1]+"fg",
			first+", move OLD NEW, move NEW OLD")
	}
	if !strings.ContainsAny(s.from, s.to) {
		pasts = append(pasts, first+", move OLD g, "+oneOf(s.random, "try NEW", "serve NEW"))
		if s.random.IntN(3) == 0 { // Two clusters are what matters most.
			pasts = []string{first + oneOf(s.random, ", try NEW", ", serve NEW", ", serve NEW")}
		}
	}
	s.past = oneOf(s.random, pasts...)
	for _, list := range []string{s.from, s.to} {
		if s.random.IntN(3) == 0 {
			s.past += ", empty " + oneOf(s.random, list, list[:1], list[:1], list[len(list)/2:])
		}
	}
	s.past = strings.NewReplacer("OLD", s.from, "NEW", s.to).Replace(s.past)
}

// chooseConditions leaves most nodes healthy. A node of both lists behaves alike in both, except that the old list may
// have a wrong login.
func (s *twoStores) chooseConditions() {
	s.oldSide = map[string]condition{}
	s.newSide = map[string]condition{}
	choose := func(list string, delayMax time.Duration) {
		shared := s.random.IntN(4) == 0 // All nodes of a list often suffer from the same cause.
		var c condition
		for i, name := range strings.Split(list, "") {
			slow := condition{delay: time.Duration(s.random.Int64N(int64(delayMax))).Truncate(time.Millisecond)}
			if i == 0 || !shared {
				c = oneOf(s.random, condition{}, condition{}, condition{}, slow, slow, slow,
					condition{silent: true}, condition{refuses: true}, condition{full: true}, condition{full: true})
			}
			s.oldSide[name] = c
			s.newSide[name] = c
		}
	}
	choose(s.to, 4*time.Second)
	choose(s.from, 1400*time.Millisecond) // An old store that takes much longer counts as silent.
	if s.random.IntN(10) == 0 {
		for name := range s.oldSide {
			s.oldSide[name] = condition{refuses: true}
		}
	}
}

// nodeView is what the table needs to know of a node.
type nodeView struct {
	condition
	name string
	// list and status are the first and the last part of the node's label.
	list, status string
	used         bool
	lease        string
}

// storeView has the nodes of a list.
type storeView struct {
	// list is how a label names the list, and destination how it names a move to the list.
	list, destination string
	nodes             []nodeView
}

func (s *twoStores) view(list string, conditions map[string]condition) storeView {
	names := strings.Split(list, "")
	v := storeView{list: strings.Join(names, " "), destination: strings.Join(names, " ")}
	if len(names) == 1 {
		v.list = "a single node"
	}
	for i, node := range s.subset(list).nodes {
		conn, err := node.Connect(s.t.Context())
		testenv.NoError(s.t, err)
		record, err := conn.Record(s.t.Context())
		testenv.NoError(s.t, errors.Join(err, conn.Close()))
		parts := append(strings.Split(record.Cluster, "; "), "", "")
		state := node.State()
		v.nodes = append(v.nodes,
			nodeView{conditions[names[i]], names[i], parts[0], parts[2], state["fence"] != "", state["lease"]})
	}
	return v
}

// count returns how many nodes answer and match.
func (v storeView) count(matches func(nodeView) bool) (count int) {
	for _, n := range v.nodes {
		if n.answers() && matches(n) {
			count++
		}
	}
	return count
}

func (v storeView) some(matches func(nodeView) bool) bool { return v.count(matches) > 0 }
func (v storeView) most(matches func(nodeView) bool) bool { return v.count(matches) > len(v.nodes)/2 }

func (v storeView) allAnswer() bool { return v.count(anyNode) == len(v.nodes) }

func (v storeView) serves(n nodeView) bool { return n.list == v.list && n.status == "" }
func (v storeView) inService() bool        { return v.most(v.serves) }
func (v storeView) wasUsed() bool {
	return v.some(func(n nodeView) bool { return v.serves(n) && n.used })
}

func (v storeView) has(n nodeView) bool {
	return slices.ContainsFunc(v.nodes, func(own nodeView) bool { return own.name == n.name })
}

func anyNode(nodeView) bool     { return true }
func isEmpty(n nodeView) bool   { return n.list == "" }
func isDelayed(n nodeView) bool { return n.delay > 0 }

// hasMovedTo reports whether the old nodes say that their data is on the new ones.
func (v storeView) hasMovedTo(next storeView) bool {
	return v.some(func(n nodeView) bool { return n.status == "moved to "+next.destination }) ||
		v.most(func(n nodeView) bool { return next.has(n) && next.serves(n) })
}

// These are the things that a server can do.
const (
	serves = "serves"
	exits  = "exits"
	waits  = "waits"
)

// allowedOutcomes returns the rule that applies, and what the server may do then.
func (s *twoStores) allowedOutcomes(old, next storeView) (row string, outcomes []string) {
	inThisMove := func(n nodeView) bool {
		return n.list == old.list && strings.HasSuffix(n.status, " to "+next.destination)
	}
	hasLeft := func(n nodeView) bool { return n.list == next.list && n.status != "" && !inThisMove(n) }
	isDue := func(n nodeView) bool { return old.serves(n) || inThisMove(n) || next.serves(n) }
	isFull := func(n nodeView) bool { return n.full && (!old.has(n) || len(s.to) < len(s.from)) }
	switch {
	case s.from == s.to && next.most(isEmpty):
		return "both stores are empty", []string{exits}
	case s.from == s.to:
		return "the two stores are one", []string{serves}
	case next.inService() && old.inService():
		return "both stores are in service", []string{exits}
	case next.inService() && (next.wasUsed() || old.hasMovedTo(next)):
		return "the new nodes are in service", []string{serves}
	case next.inService() && !old.most(isEmpty) && !old.allAnswer():
		return "the new nodes were never used, and the old store cannot be read", []string{waits}
	case next.inService():
		return "the new nodes were never used, and the old store has not moved there", []string{exits}
	case next.some(hasLeft):
		return "the data has moved away from the new nodes", []string{exits}
	case next.some(func(n nodeView) bool { return !isEmpty(n) && !isDue(n) && !strings.HasPrefix(n.status, "moved") }):
		return "a new node belongs to another cluster", []string{exits}
	case !next.allAnswer():
		return "a new node is down", []string{waits}
	case old.most(isEmpty), next.most(isEmpty) && next.some(next.serves) && old.list != next.list:
		return "the old store is empty, or most of the new nodes were emptied", []string{exits}
	case !old.most(anyNode) && (s.newListHasMostOldNodes() || next.some(next.serves)):
		return "too few old nodes answer, but new ones may stand in for them", []string{serves, waits, exits}
	case !old.most(anyNode):
		return "too few old nodes answer", []string{waits}
	case !old.most(func(n nodeView) bool { return !isEmpty(n) }):
		return "too few old nodes with data answer", []string{waits}
	case old.some(func(n nodeView) bool { return n.status == "moved to g" }):
		return "the data has moved elsewhere", []string{exits, waits}
	case old.count(inThisMove) == 0 && old.inService() && next.some(isFull) && !s.hasLostData():
		return "a new node is full", []string{exits}
	case s.hasLostData() || (next.some(isFull) && old.inService() && old.some(isDelayed)):
		// The move depends on which nodes have lost their data, or on whether it hears that it has begun before.
		return "some nodes were emptied, or are late", []string{serves, waits, exits}
	}
	return "the move is due or unfinished", []string{serves}
}

func (s *twoStores) hasLostData() bool { return strings.Contains(s.past, "empty") }

func (s *twoStores) newListHasMostOldNodes() bool {
	return len(s.from) > 1 && strings.HasPrefix(s.to, s.from[:2])
}

// conditionedNode tells its process ID and whether it is full, as Redis does.
type conditionedNode struct {
	quorum.Node
	full bool
}

func (n conditionedNode) Connect(ctx context.Context) (quorum.Conn, error) {
	conn, err := n.Node.Connect(ctx)
	return conditionedConn{identifiedConn{conn, n.Name()}, n.full}, err
}

type conditionedConn struct {
	quorum.Conn
	full bool
}

func (c conditionedConn) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	record.Full = c.full
	return record, err
}

// reach returns the nodes of a list in their conditions. Each call that changes a node adds to changes.
func (s *twoStores) reach(list string, conditions map[string]condition, changes *atomic.Int32) (nodes []quorum.Node) {
	for _, node := range s.subset(list).nodes {
		c := conditions[node.Name()]
		wire := quorumtest.NewWire(conditionedNode{node, c.full})
		wire.Set(func(ctx context.Context, op string, deliver func() error) error {
			switch {
			case c.silent:
				return quorumtest.Silence(ctx, op, deliver)
			case c.refuses:
				return fmt.Errorf("%w: wrong password", quorum.ErrInvalidNode)
			case op == "connect":
				select {
				case <-time.After(c.delay):
				case <-ctx.Done():
					return ctx.Err()
				}
			case op != "record":
				changes.Add(1)
			}
			return deliver()
		})
		nodes = append(nodes, wire)
	}
	return nodes
}

// checkStartAndRewind takes back what the start has changed, so that the next one finds the same stores.
func (s *twoStores) checkStartAndRewind() {
	for _, node := range s.nodes {
		defer node.Rewind(node.Snapshot())
	}
	s.checkStart()
}

// checkStart calls EnsureMoved as a starting server does, and judges what it did.
func (s *twoStores) checkStart() {
	old, next := s.view(s.from, s.oldSide), s.view(s.to, s.newSide)
	usedBefore := s.view(s.to, nil).wasUsed()
	row, allowed := s.allowedOutcomes(old, next)
	var changes atomic.Int32
	var log bytes.Buffer
	began := time.Now()

	moved, err := quorum.EnsureMoved(s.t.Context(), quorum.MoveConfig{
		From: s.reach(s.from, s.oldSide, &changes),
		To:   s.reach(s.to, s.newSide, &changes),
		Log:  slog.New(slog.NewTextHandler(&log, nil)),
	})

	took := time.Since(began)
	outcome := exits
	if err == nil {
		outcome = serves
	} else if errors.Is(err, quorum.ErrTooFewAnswer) || errors.Is(err, quorum.ErrInterrupted) {
		outcome = waits
	}
	fail := func(format string, args ...any) {
		s.t.Fatalf("%s\npast: %s\nold: %+v\nnew: %+v\nrow: %s\nresult: moved=%v, error %v, after %v\nlog: %s",
			fmt.Sprintf(format, args...), s.past, old.nodes, next.nodes, row, moved, err, took, &log)
	}
	// These views have all nodes, whether or not the server could read them.
	oldAfter, nextAfter := s.view(s.from, nil), s.view(s.to, nil)
	twoClusters := outcome == serves && s.from != s.to && oldAfter.inService()
	couldNotKnow := usedBefore && !old.inService()
	wantLease := strings.HasPrefix(s.past, "serve "+s.from)
	hasLease := func(n nodeView) bool { return nextAfter.serves(n) && (n.lease == "held") == wantLease }
	hasData := nextAfter.most(hasLease) || (s.hasLostData() && nextAfter.some(hasLease))
	isQuick := !old.some(isDelayed) && !next.some(isDelayed)
	couldFinish := isQuick && next.allAnswer() && old.allAnswer() && !s.hasLostData() &&
		strings.Contains(s.past, "begin "+s.from+" "+s.to)
	holdsUp := func(n nodeView) bool { return isDelayed(n) || n.status != "" } // A status has the move finished first.
	pointsToCleaningUp := strings.Contains(log.String(), "cleaning-up")
	wasMoved := s.from != s.to && old.some(func(n nodeView) bool { return n.status == "moved to "+next.destination })
	switch {
	case twoClusters && !couldNotKnow:
		fail("two clusters serve")
	case !slices.Contains(allowed, outcome):
		fail("the server %s, want %v", outcome, allowed)
	case !moved && changes.Load() > 0 && !next.inService():
		fail("got %d changes to nodes without a move, want none", changes.Load())
	case moved && !hasData:
		fail("got the new nodes %+v after the move, want them in service with the old data", nextAfter.nodes)
	case outcome == serves && couldFinish && nextAfter.count(nextAfter.serves) < len(s.to):
		fail("got the new nodes %+v, want all in service", nextAfter.nodes)
	case outcome != serves || moved:
		if log.Len() > 0 {
			fail("got a line in the log, want none")
		}
	case strings.Count(log.String(), "\n") != 1:
		fail("want one line in the log, about the old store")
	case pointsToCleaningUp && !wasMoved, !pointsToCleaningUp && wasMoved && isQuick:
		fail("the log points to cleaning up: got %v, want %v", pointsToCleaningUp, wasMoved)
	case next.wasUsed() && next.inService() && !next.some(holdsUp) && took > 2*time.Second:
		fail("want a delay of at most 2 s")
	}
}
