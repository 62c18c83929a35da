//go:build modelcheck

package quorum

import "slices"

// This file has the invariants that the model check (model_test.go) tests in each world, or state of the cluster. Any
// leader may grant a lease of an hour, once, at any moment. From its commit on, every leader that lacks the lease tries
// in every world to grant its permit again. That must never be committed.
//
// The manual makes one exception. Say A grants the lease and is cut off, the nodes are emptied, and the new server B
// is elected. Nobody has reported the lease, so B is excused. When A comes back, B must begin a late pause.

const (
	keepsCommits    = "a committed batch survives while a quorum keeps its data"
	pausesAfterLoss = "after a loss of data, nobody grants before the forgotten leases have expired"
	keepsCharges    = "a cold start that keeps the budgets has every committed charge"
)

// duties is what the cluster owes the holder of the lease, by web/docs/guarantees.md. No server can read it.
type duties struct {
	// leaseWritten is set once a leader has made the batch with the lease.
	leaseWritten bool
	// quorumLost is set once most nodes lack data at the same time. From then on a pause may replace the lease.
	quorumLost bool
	// excused is set while the manual's exception holds: no server has reported the forgotten lease.
	excused bool
	// owesLatePause is set if the excuse ends when the server that granted the lease comes back.
	owesLatePause bool
	// forgotCharge is set once a cold start has kept the budgets, although it lacks the lease.
	forgotCharge bool
	// reported[candidate][other] has the nodes that the other server, which knew of the lease, has polled during the
	// second that the candidate waits for reports.
	reported [serversMax][serversMax]nodeSet
}

// updateDuties records how the step s, which caused the event e, changes what the cluster owes.
func (m *model) updateDuties(w *world, s step, e event) {
	d := &w.duties
	r := m.server(w, s.server)
	switch s.action {
	case grant:
		d.leaseWritten = true
	case emptyNodes, restartNodes:
		d.quorumLost = d.quorumLost || !m.isQuorum(m.intactNodes(w))
	case poll:
		for candidate := range m.servers {
			waits := candidate != s.server && m.server(w, candidate).stage == awaitingReports
			if waits && r.sawLease && r.connected.has(s.node) {
				d.reported[candidate][s.server].add(s.node)
			}
		}
	case campaign:
		d.reported[s.server] = [serversMax]nodeSet{}
	case takeOver:
		if e == keptBudgets && m.leaseIsCommitted(w) && !r.hasLease {
			d.forgotCharge = true
		}
		if e != noEvent && e != failover && d.quorumLost {
			m.judgeColdStart(w, s.server, e)
		}
		d.reported[s.server] = [serversMax]nodeSet{}
	case comeBack:
		if r.grantedLease {
			d.excused = false
			d.owesLatePause = false
		}
	}
}

// judgeColdStart decides whether a cold start is excused, by "When no server reports" of web/docs/data-loss.md.
func (m *model) judgeColdStart(w *world, candidate uint8, e event) {
	d := &w.duties
	if (m.leaseIsCommitted(w) || m.leaseAwaitsAnswer(w)) && !d.excused && !m.mustKnowOfLease(w, candidate, e) {
		d.excused = true
		d.owesLatePause = true
	}
	// If the nodes kept older data, a server that comes back need not notice the loss.
	if e == coldStart || e == keptBudgets {
		d.owesLatePause = false
	}
}

// mustKnowOfLease reports whether a candidate that has just made a cold start has no excuse for forgetting the lease.
func (m *model) mustKnowOfLease(w *world, candidate uint8, e event) bool {
	r := m.server(w, candidate)
	if r.sawLease || r.hasLease || r.pauses {
		return true
	}
	for other := range m.servers {
		if m.isQuorum(w.duties.reported[candidate][other]) {
			return true
		}
	}
	// A has listed B as its follower. So A may not skip the pause without B's report, however late B is.
	const a, b = 0, 1
	return e == skippedPause && m.follower && candidate == a && m.server(w, b).grantedLease
}

func (m *model) leaseIsCommitted(w *world) bool {
	for i := range m.servers {
		if m.server(w, i).grantedLease {
			return true
		}
	}
	return false
}

// leaseAwaitsAnswer reports whether a node has taken the lease, and its answer is still on the way to the leader. That
// leader can commit the lease even after the nodes have lost it.
func (m *model) leaseAwaitsAnswer(w *world) bool {
	for i := range m.servers {
		for _, l := range m.server(w, i).links {
			if slices.Contains(l.answers, answer{storedLease: true}) {
				return true
			}
		}
	}
	return false
}

// respectsLease reports whether the leadership of a server leaves the permit to the holder of the lease.
func respectsLease(w *world, r *serverState) bool {
	return r.hasLease || (w.duties.quorumLost && r.pauses)
}

// brokenInvariant returns the invariant that a world breaks and the leader that can grant the permit again, or "".
func (m *model) brokenInvariant(w *world) (invariant string, leader uint8) {
	if w.duties.forgotCharge {
		return keepsCharges, 0
	}
	if !m.leaseIsCommitted(w) || w.duties.excused {
		return "", 0
	}
	for i := range m.servers {
		r := m.server(w, i)
		if !r.serves || respectsLease(w, r) || !m.canGrantAgain(*w, i) {
			continue
		}
		if w.duties.quorumLost {
			return pausesAfterLoss, i
		}
		return keepsCommits, i
	}
	return "", 0
}

// canGrantAgain lets a leader write a second lease to all nodes, in a copy of the world, and reports whether that is
// committed.
func (m *model) canGrantAgain(w world, leader uint8) bool {
	m.runServer(&w, step{action: grantAgain, server: leader})
	for n := range m.nodes {
		m.runServer(&w, step{action: write, server: leader, node: n})
	}
	return m.server(&w, leader).grantedAgain
}

// isSettled reports that no later world can break an invariant, so the search need not go on. Either the loss is
// excused for good, or no new leadership will begin and the present ones cannot disagree about the lease.
func (m *model) isSettled(w *world) bool {
	if w.duties.forgotCharge {
		return false
	}
	excuseCanEnd := m.comebacks && w.duties.owesLatePause
	if w.duties.excused && !excuseCanEnd {
		return true
	}
	if !m.electionsAreOver(w) {
		return false
	}
	leaderships, unaware := 0, 0
	for i := range m.servers {
		r := m.server(w, i)
		if r.leadershipTerm == 0 {
			continue
		}
		leaderships++
		if !respectsLease(w, r) {
			unaware++
		}
	}
	if w.duties.leaseWritten {
		return unaware == 0
	}
	return leaderships < 2
}
