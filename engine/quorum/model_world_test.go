//go:build modelcheck

package quorum

import "math/bits"

// For the model check (model_test.go), this file defines a world, which is a state of the whole cluster, and the steps
// that lead from one world to the next. The servers are A, B and C, and they grant a single lease.

const (
	nodesMax   = 3
	serversMax = 3
)

func serverName(i uint8) string { return string(rune('A' + i)) }

func nodeName(i uint8) string { return string(rune('1' + i)) }

// nodeSet has one bit for each node.
type nodeSet uint8

func (s nodeSet) has(n uint8) bool { return s&(1<<n) != 0 }
func (s nodeSet) size() uint8      { return uint8(bits.OnesCount8(uint8(s))) }
func (s *nodeSet) add(n uint8)     { *s |= 1 << n }

// action is a kind of step. describe, in model_search_test.go, puts each into words.
type action uint8

const (
	// A server calls a node.
	poll action = iota + 1
	getVote
	getConfirmation
	takeOver
	// A write to a distant node takes these steps (model_link_test.go).
	send
	deliver
	takeAnswer
	missWrite // The node answers a write with an error, as a busy Redis does.
	breakConnection
	deliverLate // A write arrives although its connection has ended.
	// On any other node, a write and its answer are one step.
	write

	// A server acts by itself.
	campaign
	countVotes
	endWait // A candidate stops waiting for the other servers' reports of lost leases.
	stepDown
	stopCleanly
	heartbeat
	grant
	grantAgain // A leader grants the lease's permit a second time, which must never commit.

	// A server comes back to the leader. As a part of that, each hears the recovery events of the other.
	comeBack
	hearEvents

	// Something happens to the nodes.
	takeSnapshots
	emptyNodes
	restartNodes
)

func (a action) callsNode() bool { return a <= write }

type step struct {
	action  action
	server  uint8
	node    uint8   // node is the one that is called.
	leader  uint8   // leader is the server that comeBack finds.
	nodes   nodeSet // nodes are those that lose data.
	minTerm int32   // minTerm is the least term for campaign.
}

// event is something that a step has brought about. Each case names the events that it must reach after the lease is
// committed, since nothing is at stake before that.
type event uint8

const (
	noEvent event = iota
	failover
	firstStart
	coldStart
	skippedPause
	latePause
	keptBudgets
	restartFromSnapshot
	overlap
	refusedGap
	lateWrite
)

// concernsWrite reports whether the event happens on the way of a write. It counts before the lease is committed too.
func (e event) concernsWrite() bool { return e >= overlap }

func (e event) String() string {
	return [...]string{
		failover:            "a takeover without a loss",
		firstStart:          "a first start",
		coldStart:           "a cold start after a loss",
		skippedPause:        "a cold start that skips the pause",
		latePause:           "a late pause",
		keptBudgets:         "a cold start that keeps the budgets",
		restartFromSnapshot: "a restart from a snapshot",
		overlap:             "a write behind an unanswered one",
		refusedGap:          "a write behind a missed one",
		lateWrite:           "a write that is applied after its connection has ended",
	}[e]
}

// world is a state of the cluster.
type world struct {
	servers [serversMax]serverID
	nodes   [nodesMax]nodeID
	// broken has each server's connections that a restart has ended, until the server notices.
	broken [serversMax]nodeSet

	snapshots    [nodesMax]nodeID
	hasSnapshots bool

	// These count the steps that the bounds limit.
	campaigns  [serversMax]uint8
	losses     uint8
	polls      uint8
	stops      uint8
	heartbeats uint8
	faults     uint8

	// Nobody else can see that a server has ended its wait or made a batch. So that step may as well come right before
	// the server's next one, and the search tries no other order. While hasTurn is set, turn is the index of the
	// only server that may take a step.
	hasTurn bool
	turn    uint8

	duties duties // duties is what the cluster owes the holder of the lease.
}

// model is a case whose states are searched.
type model struct {
	bounds
	*cache
	reached map[event]bool
}

func (m *model) server(w *world, i uint8) *serverState { return m.serverStates[w.servers[i]] }

func (m *model) node(w *world, n uint8) *nodeState { return &m.nodeStates[w.nodes[n]] }

func (m *model) isQuorum(nodes nodeSet) bool { return nodes.size() > m.nodes/2 }

// start returns the world in which A has been elected on empty nodes, and has listed its followers. In a case
// with stops, A has then stopped.
func (m *model) start() (w world) {
	const a, b = 0, 1
	m.saveNode() // The empty node gets the ID 0, so all nodes of w are empty.
	for i, d := range m.drivers {
		w.servers[i] = m.saveServer(d)
	}
	pollAll := func(server uint8) {
		for n := range m.nodes {
			m.runServer(&w, step{action: poll, server: server, node: n})
		}
	}
	runA := func() {
		for len(m.server(&w, a).ready) > 0 {
			m.runServer(&w, m.server(&w, a).ready[0])
		}
	}
	pollAll(a)
	m.runServer(&w, step{action: campaign, server: a})
	runA()
	m.drivers[a].restore(m.server(&w, a))
	if m.follower {
		m.drivers[a].listFollowers(serverName(b))
	} else {
		m.drivers[a].listFollowers("")
	}
	w.servers[a] = m.saveServer(m.drivers[a])
	runA()
	pollAll(a)
	if m.follower {
		pollAll(b)
	}
	if m.stops > 0 {
		m.saveToDisks(&w)
		pollAll(a)
		m.runServer(&w, step{action: stopCleanly, server: a})
		runA()
	}
	return w
}

// steps appends all steps that can follow.
func (m *model) steps(steps []step, w *world) []step {
	if w.hasTurn {
		return m.serverSteps(steps, w, w.turn)
	}
	for i := range m.servers {
		steps = m.serverSteps(steps, w, i)
		if m.comebacks && w.duties.owesLatePause && m.isInCharge(w, i) {
			for other := range m.servers {
				if other != i {
					steps = append(steps, step{action: comeBack, server: other, leader: i})
				}
			}
		}
	}
	if w.losses == m.losses {
		return steps
	}
	if (m.restarts || m.stops > 0) && !w.hasSnapshots {
		steps = append(steps, step{action: takeSnapshots})
	}
	if m.stops > 0 {
		return append(steps, step{action: restartNodes, nodes: 1<<m.nodes - 1})
	}
	for nodes := nodeSet(1); nodes < 1<<m.nodes; nodes++ {
		if m.quorumKeepsData && !m.isQuorum(m.intactNodes(w)&^nodes) {
			continue
		}
		steps = append(steps, step{action: emptyNodes, nodes: nodes})
		if w.hasSnapshots {
			steps = append(steps, step{action: restartNodes, nodes: nodes})
		}
	}
	return steps
}

// serverSteps appends the steps of one server.
func (m *model) serverSteps(steps []step, w *world, i uint8) []step {
	r := m.server(w, i)
	steps = append(steps, r.ready...)
	if w.faults < m.faults {
		steps = append(steps, r.faults...)
	}
	if r.stopped { // All that is left is to write its last batch.
		return steps
	}
	if r.serves && r.stage == notCampaigning && w.stops < m.stops {
		steps = append(steps, step{action: stopCleanly, server: i})
	}

	// Once the elections are over, a poll has nobody to inform. But a leader may still connect, and get a late vote.
	electing := !m.electionsAreOver(w)
	mayConnect := electing || r.leadershipTerm != 0
	mayPoll := electing && w.polls < m.polls && (!m.pollsOnlyToReport || m.awaitsReportsOf(w, i))
	for n := range m.nodes {
		if mayPoll || (mayConnect && !r.connected.has(n)) {
			steps = append(steps, step{action: poll, server: i, node: n})
		}
	}
	if m.hasElectionsLeft(w) && w.campaigns[i] < m.electionsEach && m.isQuorum(r.connected) {
		// The nodes' clock may have passed all earlier terms, or not. If not, a term can be used twice after a loss.
		steps = append(steps,
			step{action: campaign, server: i, minTerm: int32(m.highestTerm(w) + 1)},
			step{action: campaign, server: i})
	}
	// Stepping down matters only to a leader that goes on to be elected again.
	if m.stepDowns && r.leadershipTerm != 0 && r.stage != notCampaigning {
		steps = append(steps, step{action: stepDown, server: i})
	}
	if r.serves && !r.awaitsSave && !w.duties.leaseWritten {
		steps = append(steps, step{action: grant, server: i})
	}
	if r.serves && w.campaigns[i] == 0 && w.heartbeats < m.heartbeats {
		steps = append(steps, step{action: heartbeat, server: i})
	}
	return steps
}

func (m *model) hasElectionsLeft(w *world) bool {
	var held uint8
	for _, campaigns := range w.campaigns {
		held += campaigns
	}
	return held < m.elections
}

func (m *model) electionsAreOver(w *world) bool {
	for i := range m.servers {
		if m.server(w, i).stage != notCampaigning {
			return false
		}
	}
	return !m.hasElectionsLeft(w)
}

// awaitsReportsOf reports whether a server other than reporter is waiting for reports in a cold start.
func (m *model) awaitsReportsOf(w *world, reporter uint8) bool {
	for i := range m.servers {
		if i != reporter && m.server(w, i).stage == awaitingReports {
			return true
		}
	}
	return false
}

func (m *model) highestTerm(w *world) (term int64) {
	for i := range m.servers {
		term = max(term, m.server(w, i).campaignTerm)
	}
	return term
}

func (m *model) intactNodes(w *world) (nodes nodeSet) {
	for n := range m.nodes {
		if m.node(w, n).record.Intact {
			nodes.add(n)
		}
	}
	return nodes
}

// isInCharge reports whether a server serves, and all nodes show that to anybody who polls them.
func (m *model) isInCharge(w *world, i uint8) bool {
	r := m.server(w, i)
	vote := Vote{Term: r.leadershipTerm, ServerID: serverName(i)}
	for n := range m.nodes {
		record := &m.node(w, n).record
		if !record.Intact || record.VotedFor != vote || record.Last.Term != vote.Term {
			return false
		}
	}
	return r.serves
}

// apply takes any step in w, counts it against the bounds, and updates the duties.
func (m *model) apply(w *world, s step) (e event) {
	switch s.action {
	case takeSnapshots:
		w.hasSnapshots = true
		if m.stops > 0 {
			m.saveToDisks(w)
		} else {
			w.snapshots = w.nodes
		}
	case stopCleanly:
		w.stops++
		e = m.runServer(w, s)
	case heartbeat:
		w.heartbeats++
		e = m.runServer(w, s)
	case missWrite, breakConnection:
		w.faults++
		e = m.runServer(w, s)
	case emptyNodes, restartNodes:
		e = m.loseData(w, s)
	case comeBack:
		e = m.comeBack(w, s)
	case campaign:
		w.campaigns[s.server]++
		e = m.runServer(w, s)
	case poll:
		connects := !m.server(w, s.server).connected.has(s.node) || w.broken[s.server].has(s.node)
		if !connects && m.polls != unlimited {
			w.polls++
		}
		e = m.runServer(w, s)
	default:
		e = m.runServer(w, s)
	}
	w.hasTurn, w.turn = false, 0
	if s.action == endWait || s.action == grant || s.action == heartbeat {
		w.hasTurn, w.turn = true, s.server
	}
	m.updateDuties(w, s, e)
	if e.concernsWrite() || (e != noEvent && m.leaseIsCommitted(w)) {
		m.reached[e] = true
	}
	return e
}

// runServer lets the real code of a server take a step, without the bookkeeping of apply.
func (m *model) runServer(w *world, s step) event {
	in := input{step: s, server: w.servers[s.server]}
	if s.action.callsNode() {
		in.node = w.nodes[s.node]
		in.broken = w.broken[s.server].has(s.node)
	}
	out := m.run(in)
	w.servers[s.server] = out.server
	if s.action.callsNode() {
		w.nodes[s.node] = out.node
	}
	w.broken[s.server] &= m.server(w, s.server).connected
	return out.event
}

// saveToDisks lets all nodes save, as a default Redis does by itself.
func (m *model) saveToDisks(w *world) {
	for n := range m.nodes {
		m.node(w, n).saved.restore()
		m.memory.Save()
		w.nodes[n] = m.saveNode()
	}
}

// loseData empties nodes while their connections go on, as FLUSHALL does, or restarts them from their snapshots.
func (m *model) loseData(w *world, s step) (e event) {
	for n := range m.nodes {
		if !s.nodes.has(n) {
			continue
		}
		if s.action == emptyNodes {
			w.nodes[n] = m.lose(nodeLoss{node: w.nodes[n]})
			continue
		}
		e = restartFromSnapshot
		w.nodes[n] = m.lose(nodeLoss{node: w.nodes[n], restarts: true, fromDisk: m.stops > 0, snapshot: w.snapshots[n]})
		for i := range m.servers {
			if m.server(w, i).connected.has(n) {
				w.broken[i].add(n)
			}
		}
	}
	w.losses++
	if w.losses == m.losses {
		// Nothing uses the snapshots any more, so they need not tell worlds apart.
		w.snapshots = [nodesMax]nodeID{}
		w.hasSnapshots = false
	}
	return e
}

// comeBack lets a server find the leader on all nodes, and exchange recovery events with it.
func (m *model) comeBack(w *world, s step) event {
	for n := range m.nodes {
		// The first poll may only find that the connection is broken.
		for range 2 {
			m.runServer(w, step{action: poll, server: s.server, node: n})
		}
	}
	hear := func(listener, speaker uint8) event {
		heard := step{action: hearEvents, server: listener}
		out := m.run(input{step: heard, server: w.servers[listener], speaker: w.servers[speaker]})
		w.servers[listener] = out.server
		return out.event
	}
	hear(s.server, s.leader)
	return hear(s.leader, s.server)
}

// hash is the same for worlds that differ only in the order of their nodes.
func (m *model) hash(w world) uint64 {
	var nodes uint64
	for n := range m.nodes {
		var column struct {
			nodeConns      [serversMax]uint64
			node, snapshot nodeID
			broken         [serversMax]bool
			reported       [serversMax][serversMax]bool
		}
		column.node = w.nodes[n]
		column.snapshot = w.snapshots[n]
		for i := range m.servers {
			column.nodeConns[i] = m.server(&w, i).hashes.nodeConns[n]
			column.broken[i] = w.broken[i].has(n)
			for reporter := range m.servers {
				column.reported[i][reporter] = w.duties.reported[i][reporter].has(n)
			}
		}
		nodes += hashOf(column) // A sum does not depend on the order.
	}
	sum := nodes
	for i := range m.servers {
		sum = combine(sum, m.server(&w, i).hashes.rest)
	}
	// The fields that name nodes are in the sum by now. All others are hashed as they are.
	var zero world
	w.servers = zero.servers
	w.nodes = zero.nodes
	w.snapshots = zero.snapshots
	w.broken = zero.broken
	w.duties.reported = zero.duties.reported
	return combine(sum, hashOf(w))
}
