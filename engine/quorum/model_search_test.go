//go:build modelcheck

package quorum

import (
	"fmt"
	"slices"
	"strings"
)

// This file has the search of the model check (model_test.go). It visits every world, or state of the cluster, and
// checks that no permit can be granted twice there. It goes breadth first, so it finds a shortest failing history.

// A case that exceeds one of these numbers fails, before it takes too much memory.
const (
	worldsMax       = 20_000_000
	serverStatesMax = 300_000
)

// arrival is how the search first came to a world. Worlds are numbered in that order, from 0 for the start.
type arrival struct {
	from int32
	step step
}

// search visits every world within the bounds, and returns their number. It fails if one of them breaks an invariant,
// or if there are too many.
func (m *model) search() (worlds int, err error) {
	start := m.start()
	seen := map[uint64]struct{}{m.hash(start): {}}
	arrivals := []arrival{{}}
	var steps []step
	queue := []world{start}
	for number := int32(0); len(queue) > 0; number++ {
		steps = m.steps(steps[:0], &queue[0])
		for _, s := range steps {
			w := queue[0]
			m.apply(&w, s)
			if m.isSettled(&w) { // No later world can break an invariant.
				continue
			}
			hash := m.hash(w)
			if _, known := seen[hash]; known {
				continue
			}
			seen[hash] = struct{}{}
			arrivals = append(arrivals, arrival{from: number, step: s})
			queue = append(queue, w)
			if invariant, _ := m.brokenInvariant(&w); invariant != "" {
				story := m.narrate(start, stepsToLast(arrivals))
				return len(seen), fmt.Errorf("broken invariant: %s\n%s", invariant, story)
			}
		}
		if len(seen) > worldsMax || len(m.serverStates) > serverStatesMax {
			return len(seen), fmt.Errorf("the search gave up at %d states of the cluster and %d of its servers: "+
				"narrow the bounds, or see whether a new field belongs in ignoredFields",
				len(seen), len(m.serverStates))
		}
		queue = queue[1:]
	}
	return len(seen), nil
}

// stepsToLast returns the steps from the start to the last world.
func stepsToLast(arrivals []arrival) (steps []step) {
	for i := len(arrivals) - 1; i > 0; i = int(arrivals[i].from) {
		steps = append(steps, arrivals[i].step)
	}
	slices.Reverse(steps)
	return steps
}

// narrate puts a history that breaks an invariant into words. It counts the terms from 1.
func (m *model) narrate(w world, steps []step) string {
	termZero := m.highestTerm(&w) - 1
	lines := []string{"A leads in term 1, and no other server has started."}
	if m.follower {
		lines[0] = "A leads in term 1, and B follows."
	}
	if m.stops > 0 {
		lines[0] = "A has led in term 1, and stopped cleanly. The nodes have not saved that yet."
	}
	for _, s := range steps {
		before := w
		e := m.apply(&w, s)
		line := m.describe(&before, &w, s, termZero)
		if e != noEvent && e != restartFromSnapshot {
			line += fmt.Sprintf(" This is %v.", e)
		}
		lines = append(lines, line)
	}
	if invariant, leader := m.brokenInvariant(&w); invariant != keepsCharges {
		lines = append(lines, serverName(leader)+" lacks the lease, grants its permit again, and commits that.")
	}
	var text strings.Builder
	for i, line := range lines {
		fmt.Fprintf(&text, "%2d. %s\n", i, line)
	}
	return text.String()
}

// describe puts a step into words. It subtracts termZero from each term, since real terms are as large as Unix times.
func (m *model) describe(before, after *world, s step, termZero int64) string {
	name := serverName(s.server)
	r := m.server(after, s.server)
	switch s.action {
	case campaign:
		return fmt.Sprintf("%s campaigns in term %d.", name, r.campaignTerm-termZero)
	case countVotes:
		voters := strings.Join(r.plan.Voters, " and node ")
		if r.plan.Cold {
			return fmt.Sprintf("%s has the vote of node %s. No quorum is intact, so it waits for reports.",
				name, voters)
		}
		return fmt.Sprintf("%s has the vote of node %s, and asks for confirmation.", name, voters)
	case endWait:
		return name + " stops waiting for reports, and asks for confirmation."
	case stepDown:
		return name + " steps down."
	case stopCleanly:
		return name + " makes its last batch, and stops."
	case heartbeat:
		return name + " makes an empty batch."
	case missWrite:
		return fmt.Sprintf("Node %s answers a write of %s with an error.", nodeName(s.node), name)
	case breakConnection:
		return fmt.Sprintf("The connection of %s to node %s breaks.", name, nodeName(s.node))
	case grant:
		return name + " makes a batch with a lease of an hour."
	case comeBack:
		return fmt.Sprintf("%s finds the leader %s, and they exchange recovery events.", name, serverName(s.leader))
	case takeSnapshots:
		return "The nodes save snapshots."
	case emptyNodes:
		return fmt.Sprintf("Somebody empties node %s.", m.nodeNames(s.nodes))
	case restartNodes:
		return fmt.Sprintf("Somebody restarts node %s from the snapshot.", m.nodeNames(s.nodes))
	}
	return m.describeCall(before, after, s, termZero)
}

// describeCall is describe for a step that calls a node.
func (m *model) describeCall(before, after *world, s step, termZero int64) string {
	was, is := m.server(before, s.server), m.server(after, s.server)
	old, record := m.node(before, s.node).record, m.node(after, s.node).record
	node := "node " + nodeName(s.node)
	if !old.Intact {
		node += " (out)"
	}
	var text string
	switch s.action {
	case poll:
		text = "polls " + node
		if record.Report != old.Report {
			text += fmt.Sprintf(", which then has a report with a longest TTL of %v", record.Report.Longest)
		}
	case getVote:
		text = "gets the vote of " + node
	case getConfirmation:
		text = "gets the confirmation of " + node
	case takeOver:
		text = "takes over without the lease"
		if is.hasLease {
			text = "takes over with the lease"
		}
		if is.pauses {
			text += ", and pauses grants"
		}
	case write:
		text = fmt.Sprintf("writes to %s, up to batch %d of term %d",
			node, record.Last.Number, record.Last.Term-termZero)
	case send:
		text = "sends its new batches to " + node
	case deliver, deliverLate:
		text = fmt.Sprintf("has a write arrive at %s, whose last batch is then %d of term %d",
			node, record.Last.Number, record.Last.Term-termZero)
	case takeAnswer:
		text = "takes an answer of " + node
	}
	if is.serves && !was.serves {
		text += ", and now leads"
	}
	if is.grantedLease && !was.grantedLease {
		text += ". The lease is committed"
	}
	if was.connected.has(s.node) && !is.connected.has(s.node) {
		text = "calls " + node + " in vain, and loses its connection"
	}
	return serverName(s.server) + " " + text + "."
}

func (m *model) nodeNames(nodes nodeSet) string {
	var names []string
	for n := range m.nodes {
		if nodes.has(n) {
			names = append(names, nodeName(n))
		}
	}
	return strings.Join(names, " and node ")
}
