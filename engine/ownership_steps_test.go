package engine

import (
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file lists what can happen next in a state of the model. See ownership_test.go.

// These limits keep the number of states finite.
const (
	roundCommandsMax = 3
	retriesMax       = 3
	delaysMax        = 2
	renewalsMax      = 3
)

// gatheringTime is longer than the gathering of a new leader that expects no followers.
const gatheringTime = reconnectHere + time.Millisecond

type stepKind int

const (
	ordinaryStep stepKind = iota
	// faultStep counts against modelCase.faults.
	faultStep
	releaseStep
)

// modelStep is something that a party does. The history has party, action and object as one sentence.
type modelStep struct {
	kind                  stepKind
	party, action, object string
	do                    func()
}

// stepList collects the steps that are possible.
type stepList struct {
	steps       []modelStep
	allowFaults bool
}

func (l *stepList) add(kind stepKind, party, action, object string, do func()) {
	if kind != faultStep || l.allowFaults {
		l.steps = append(l.steps, modelStep{kind: kind, party: party, action: action, object: object, do: do})
	}
}

// steps returns the possible steps, always in the same order.
func (m *model) steps() []modelStep {
	list := &stepList{steps: make([]modelStep, 0, 16), allowFaults: m.faults > 0}
	if !m.delaysAll && len(m.servers[0].answers)+len(m.servers[1].answers) > 0 {
		m.addFatesOfAnswers(list)
		return list.steps
	}
	m.addCommands(list)
	if m.inboxCommands > 0 { // The round has begun, and can only get more commands.
		return list.steps
	}
	m.addLeaderSteps(list)
	for _, s := range m.servers {
		m.addServerSteps(list, s)
	}
	for _, conn := range m.conns {
		if len(conn.unread) > 0 {
			party := "the server of " + conn.caller.id
			list.add(ordinaryStep, party, "reads its", string(conn.unread[0].kind), func() { m.read(conn) })
		}
	}
	for _, c := range m.callers {
		m.addConnectionSteps(list, c)
		addCallerSteps(list, c)
		if c.state == callerIdle { // The callers begin in their order.
			break
		}
	}
	return list.steps
}

// take takes a step, and checks the invariants.
func (m *model) take(s modelStep) {
	m.note("-", s.party, s.action, s.object)
	m.now += time.Microsecond
	if s.kind == faultStep {
		m.faults--
	}
	s.do()
	if !m.delaysAll {
		m.deliverWithoutDelay()
	}
	if m.isQuiet() {
		m.checkQuietState()
	}
}

// deliverWithoutDelay delivers the messages that cannot be late without modelCase.delaysAll.
func (m *model) deliverWithoutDelay() {
	if m.faults == 0 { // Otherwise the answers may still be lost.
		m.deliverAllAnswers()
	}
	for again := true; again; {
		again = false
		for _, conn := range m.conns {
			for len(conn.unread) > 0 && (conn.serverLeft || !conn.unread[0].kind.endsConnection()) {
				m.read(conn)
				again = true
			}
		}
	}
}

// addFatesOfAnswers lets the answers of the last round arrive, or be lost.
func (m *model) addFatesOfAnswers(list *stepList) {
	list.add(ordinaryStep, "the servers", "read", "their answers", m.deliverAllAnswers)
	list.add(faultStep, "the leader", "fails before its answers arrive,", "and another takes over", m.failOver)
	for _, s := range m.servers {
		if len(s.answers) > 0 {
			list.add(faultStep, s.name, "loses its link with its answers,", "and resends", func() {
				s.relink()
				m.runRound()
				m.deliverAllAnswers()
			})
		}
	}
}

// addCommands lets the next command of either server reach the leader, as the last of its round or not.
func (m *model) addCommands(list *stepList) {
	moreFollow := len(m.servers[0].commands)+len(m.servers[1].commands) > 1 && m.inboxCommands+1 < roundCommandsMax
	for _, s := range m.servers {
		if len(s.commands) == 0 {
			continue
		}
		c := &s.commands[0]
		text := s.labels[c.N].text
		list.add(ordinaryStep, s.name, "delivers", text, func() {
			s.deliverCommand()
			m.runRound()
		})
		if moreFollow && (m.delaysAll || c.Acquire != nil || c.Attach != nil) {
			list.add(ordinaryStep, s.name, "delivers, in one round with the next command,", text, s.deliverCommand)
		}
	}
}

func (m *model) addLeaderSteps(list *stepList) {
	if m.callers[0].state == callerIdle {
		return
	}
	list.add(faultStep, "the leader", "fails,", "and another takes over", m.failOver)
	if m.leader.gathering.active {
		list.add(ordinaryStep, "the leader", "ends", "its gathering", func() { m.pass(gatheringTime) })
	}
	if m.awaitsTakeover() && m.delaysPassed < delaysMax {
		list.add(ordinaryStep, "the clock", "passes", "the delay of a takeover", func() {
			m.delaysPassed++
			m.pass(semaphore.TakeoverDelay)
		})
	}
	if _, held := m.leader.state.HeldLease(strangerLease); held {
		list.add(ordinaryStep, "the stranger", "releases", "the lock", func() {
			m.inRound(func(now time.Duration) {
				if _, err := m.leader.state.Release(now, semaphore.Ref{ID: strangerLease}, 0); err != nil {
					panic(err)
				}
			})
		})
	}
}

// awaitsTakeover reports whether a run was refused while the holder of its key is disconnected.
func (m *model) awaitsTakeover() bool {
	for _, c := range m.callers {
		if c.exclusive && c.state == callerAsking && (c.mayRetry || c.retries > 0) {
			return m.disconnected
		}
	}
	return false
}

func (m *model) pass(d time.Duration) {
	m.now += d
	m.runRound()
}

func (m *model) failOver() {
	m.elect()
	if m.busy {
		m.runRound()
	} else { // The gathering only orders waiters, so it needs no step of its own.
		m.pass(gatheringTime)
	}
}

func (m *model) addServerSteps(list *stepList, s *modelServer) {
	c := &s.engine.clients
	if len(s.answers) > 0 {
		list.add(ordinaryStep, "the link of "+s.name, "delivers", "answers", s.deliverAnswers)
	}
	if len(s.answers)+len(m.leader.requests) > 0 {
		list.add(faultStep, s.name, "loses its link,", "and resends", func() {
			s.relink()
			m.runRound()
		})
	}
	if !m.delaysAll {
		return
	}
	if len(c.unanswered)+len(c.renewing) > 0 {
		list.add(faultStep, s.name, "gives up on", "the leader", func() {
			m.sawSilence = true
			s.giveUpOnLeader()
			m.runRound()
		})
	}
	if len(c.renewing) > 0 && m.renewals < renewalsMax {
		list.add(ordinaryStep, s.name, "renews", "its leases", func() {
			m.renewals++
			s.renewLeases()
		})
	}
}

// addConnectionSteps lets a caller connect, ask again, or lose its connection.
func (m *model) addConnectionSteps(list *stepList, c *modelCaller) {
	needsNoConnection := c.state == callerDone || (c.state == callerHolding && c.transport == overREST)
	hasRetries := c.retries < retriesMax
	if needsNoConnection || (c.conn == nil && c.mayRetry && !hasRetries) {
		return
	}
	if c.conn == nil {
		for _, s := range m.servers {
			list.add(ordinaryStep, c.id, "connects to", s.name, func() { c.connect(s) })
			if len(m.conns) == 0 { // The servers are alike until one is used.
				break
			}
		}
		return
	}
	list.add(faultStep, c.id, "loses its connection", "by a reset", func() { c.loseConnection(closes) })
	list.add(faultStep, c.id, "loses its connection", "silently", func() {
		m.sawSilence = true
		c.loseConnection(fallsSilent)
	})
	if c.mayRetry && hasRetries {
		list.add(ordinaryStep, c.id, "asks", "again", func() { c.enter(c.state) })
	}
	if c.transport == overREST && c.namesCall && c.state == callerAsking && c.hedge == nil {
		for _, s := range m.servers {
			if s != c.conn.server {
				list.add(faultStep, c.id, "also asks", s.name, func() {
					c.hedge = c.conn
					c.connect(s)
				})
			}
		}
	}
}

// addCallerSteps lets a caller release or give up.
func addCallerSteps(list *stepList, c *modelCaller) {
	switch {
	case c.state == callerAsking:
		list.add(faultStep, c.id, "gives", "up", c.giveUp)
	case c.state == callerHolding && c.transport == overHoldStream:
		list.add(releaseStep, c.id, "closes", "its stream", func() {
			c.hangUp(closes)
			c.finish(outcomeReleased)
		})
	case c.state == callerHolding:
		list.add(releaseStep, c.id, "releases", "its lease", func() { c.enter(callerReleasing) })
		if c.justGranted && c.namesCall && c.transport == overChannel {
			list.add(faultStep, c.id, "gives up", "just as its grant arrives", func() {
				c.unused = true
				c.enter(callerReleasing)
			})
		}
	}
}
