package engine

import (
	"fmt"
	"math"
	"slices"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file has the invariants of the model. See ownership_test.go.
//
//  1. No displaced caller ends or retakes a lease. The model checks that after each command.
//  2. At most one caller believes that it holds a lease, once no message is on its way.
//  3. No lease stays without an owner, once no message is on its way.
//  4. Under a quota, no run gets the lease of another run, and no retry replaces its own lease. So each run pays once.
//  5. A key that asks for any one of two locks never has both.
//
// Refusing everybody would satisfy them, so two more checks look for victims of the rule: a caller that has its key to
// itself never fails, and no caller waits for an answer that will not come.

// observer follows the lease at the leader. It has its own idea of who is displaced, and does not ask the state.
type observer struct {
	// leaseID is "" while no caller has the lock. attachment is the lease's count of attachments.
	leaseID    string
	attachment int
	// owner is the caller to which the leader has last given the lease. It is nil while a lease is uncollected.
	owner *modelCaller
	// ownerAttempt is the owner's attempt that got the lease last.
	ownerAttempt uint32
	// displaced has the callers that have lost the lease to another, and have not got it back.
	displaced []*modelCaller
	// disconnected says that the leader shows the lease as disconnected.
	disconnected bool
	// sawSilence says that a connection or a link has ended in a way that proves nothing about its caller.
	sawSilence bool
	// violation describes the first broken invariant, or is "".
	violation string
}

func (m *model) violate(format string, args ...any) {
	if m.violation == "" {
		m.violation = fmt.Sprintf(format, args...)
	}
}

// heldLease returns the callers' lease, or nil if they have none. It checks invariant 5.
func (m *model) heldLease() (held *semaphore.Lease) {
	for _, want := range m.wants() {
		for l := range m.leader.state.Held(want.Semaphore, math.MaxInt64) {
			if l.ID == strangerLease {
				continue
			}
			if held != nil {
				m.violate("one key has both locks, in the leases %s and %s", held.ID, l.ID)
			}
			held = l
		}
	}
	return held
}

// observe checks what a command has done to the lease.
func (m *model) observe(cause commandLabel) {
	l := m.heldLease()
	if m.leaseID != "" && (l == nil || l.ID != m.leaseID) {
		m.checkEnd(cause)
		next := observer{sawSilence: m.sawSilence, violation: m.violation}
		if l != nil && m.replacesRun(cause) {
			if owner, _ := m.attemptOf(l.ID); owner == cause.caller {
				next.displaced = append(m.displaced, m.owner)
			}
		}
		m.observer = next
	}
	if l == nil {
		return
	}
	switch {
	case l.Uncollected:
	case m.leaseID == "":
		m.owner, m.ownerAttempt = m.attemptOf(l.ID)
	case m.owner == nil:
		m.owner, m.ownerAttempt = cause.caller, cause.attempt
	case l.Attach != m.attachment:
		if cause.caller != m.owner {
			m.checkTakeover(cause)
			m.displaced = slices.DeleteFunc(m.displaced, func(c *modelCaller) bool { return c == cause.caller })
			m.displaced = append(m.displaced, m.owner)
		}
		m.owner, m.ownerAttempt = cause.caller, cause.attempt
	}
	m.leaseID = l.ID
	m.attachment = l.Attach
	m.disconnected = false
	if m.owner != nil && m.owner.exclusive { // The mark has no effect on any other lease.
		leases, _, _ := m.leader.state.Leases(m.now, "", "", 0 /* olderThan */, 0 /* after */, 1 /* count */)
		m.disconnected = leases[0].Disconnected
	}
}

// isAnonymous reports whether the leader cannot know who has sent a command. The manual lets such a command pass.
func (l commandLabel) isAnonymous() bool {
	switch l.verb {
	case "acquire", "attach":
		return !l.caller.namesCall
	case "release":
		return !l.caller.namesCallInRelease
	}
	return false
}

// replacesRun reports whether a command may end the lease, in order to give another run a lease that it pays for.
func (m *model) replacesRun(cause commandLabel) bool {
	return m.metered && m.disconnected && cause.verb == "acquire" && cause.caller.exclusive && cause.caller != m.owner
}

// checkEnd checks invariants 1 and 4 for a command that has ended the lease.
func (m *model) checkEnd(cause commandLabel) {
	if slices.Contains(m.displaced, cause.caller) && !cause.isAnonymous() {
		m.violate("%s is displaced, but its %s ends the lease", cause.caller.id, cause.verb)
	}
	if m.replacesRun(cause) {
		return
	}
	if cause.verb == "acquire" && cause.caller == m.owner {
		m.violate("%s replaces its own lease, and pays again", cause.text)
	}
	for _, c := range m.callers {
		holds := c.state == callerHolding && c.lease.ID == m.leaseID
		// A release ends the lease for all who share it, and so does the close of a connection without a grace.
		if holds && cause.verb != "release" && cause.verb != "disconnect" {
			m.violate("%s holds the lease, but %s ends it", c.id, cause.text)
		}
	}
}

// checkTakeover checks invariants 1 and 4 for a command that has moved the lease to another caller.
func (m *model) checkTakeover(cause commandLabel) {
	c := cause.caller
	if slices.Contains(m.displaced, c) && !cause.isAnonymous() {
		m.violate("%s is displaced, but its %s takes the lease back from %s", c.id, cause.verb, m.owner.id)
	}
	if c.exclusive && m.owner.exclusive && !m.disconnected {
		m.violate("%s takes the exclusive key of %s, which is connected", c.id, m.owner.id)
	}
	if c.exclusive && m.owner.exclusive && m.metered {
		m.violate("%s takes the lease of %s, and pays nothing", c.id, m.owner.id)
	}
}

// checkAnswer checks invariant 2 for an answer of the leader. Two callers with the same attachment would both be
// renewed, and neither would be told of the other.
func (m *model) checkAnswer(to commandLabel, a answer) {
	isCurrent := a.Lease != nil && a.Lease.ID == m.leaseID && a.Lease.Attach == m.attachment
	if isCurrent && m.owner != nil && to.caller != m.owner {
		m.violate("%s gets the lease, although %s keeps it", to.text, m.owner.id)
	}
}

// checkFence checks that a resource can tell a run from an earlier run with the same key.
func (m *model) checkFence(c *modelCaller, granted *Lease) {
	for _, other := range m.callers {
		if c.exclusive && other.exclusive && other.lease != nil && other.lease.Fence == granted.Fence {
			m.violate("%s gets the fence of %s", c.id, other.id)
		}
	}
}

// checkFailure checks that a caller which names its call loses only to a rival.
func (m *model) checkFailure(c *modelCaller, why string) {
	hasRival := slices.ContainsFunc(m.callers, func(other *modelCaller) bool {
		return other != c && other.state != callerIdle && !c.sendsOwnKey() && !other.sendsOwnKey()
	})
	if c.namesCall && c.state <= callerHolding && !hasRival {
		m.violate("%s has its key to itself, but gets %s", c.id, why)
	}
}

// isQuiet reports whether no message is on its way.
func (m *model) isQuiet() bool {
	linkIsBusy := slices.ContainsFunc(m.servers, func(s *modelServer) bool {
		return len(s.commands)+len(s.answers) > 0
	})
	hasUnread := slices.ContainsFunc(m.conns, func(conn *modelConn) bool { return len(conn.unread) > 0 })
	return m.inboxCommands == 0 && !m.leader.gathering.active && !linkIsBusy && !hasUnread
}

func (m *model) checkQuietState() {
	var holders []string
	for _, c := range m.callers {
		if m.keepsBelieving(c) {
			holders = append(holders, c.id)
		}
		if m.hangs(c) {
			m.violate("%s waits for an answer that will not come", c.id)
		}
	}
	if len(holders) > 1 {
		m.violate("%v all believe that they hold the lease", holders)
	}
	if m.owner == nil {
		return
	}
	if m.isOrphaned() {
		m.violate("the lease stays taken, but its owner %s has ended: %s", m.owner.id, m.owner.outcome)
	}
	if m.owner.exclusive && m.owner.conn == nil && !m.disconnected && !m.sawSilence {
		m.violate("%s has closed its connections, but no other run can take its key over", m.owner.id)
	}
}

// keepsBelieving reports whether c believes that it holds the lease, and nothing will tell it otherwise.
func (m *model) keepsBelieving(c *modelCaller) bool {
	switch {
	case c.state != callerHolding || c.lease.ID != m.leaseID:
		return false
	case c.transport == overREST: // The manual says that nothing tells a REST caller of a takeover.
		return !slices.Contains(m.displaced, c)
	case c.conn == nil: // Its attach will tell it, or the end of its validity.
		return false
	}
	r := c.conn.request
	nextRenewalFails := !r.ended && r.lease != nil && r.lease.Attach != m.attachment
	return !nextRenewalFails
}

// hangs reports whether c waits on an open connection, although nobody owes it an answer.
func (m *model) hangs(c *modelCaller) bool {
	switch {
	case c.conn == nil:
		return false
	case c.state == callerAsking && !c.mayRetry:
		id := c.conn.request.acquire.ID
		_, isQueued := m.leader.state.Waiter(m.now, id)
		return !isQueued || m.leader.requests[id] == nil
	case c.state == callerHolding:
		return c.conn.request.ended || c.conn.request.lease == nil
	}
	return c.state == callerReleasing || c.state == callerCancelling
}

// isOrphaned reports whether the lease stays taken for its TTL although its owner has ended, and the manual has no
// exception for that.
func (m *model) isOrphaned() bool {
	c := m.owner
	switch {
	case c.state != callerDone:
		return false
	case c.outcome != outcomeGaveUp && c.outcome != outcomeReleased:
		// A late attempt without a number can take the lease from its own caller.
		return c.namesCall || m.ownerAttempt == c.attempt
	case !c.namesCall || c.transport == overREST:
		return false // Such a caller can cancel only over the connection of its request, which may have failed.
	}
	// A cancel leaves a lease alone under which another caller may be working.
	return len(m.displaced) == 0
}
