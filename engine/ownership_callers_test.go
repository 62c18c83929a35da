package engine

import (
	"errors"
	"strconv"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file has the callers of the model, which follow deploy/clients/PROTOCOL.md. See ownership_test.go.

type transport int

const (
	overChannel transport = iota
	overREST
	overHoldStream
)

// callerKind is a way to use permitd. Unless ownKey is set, all callers send sharedKey.
type callerKind struct {
	name      string
	transport transport
	// namesCall sends a Call with each acquire, attach and cancel, and namesCallInRelease with each release.
	namesCall, namesCallInRelease bool
	exclusive                     bool
	// hasGrace keeps the lease after the caller's connection has closed.
	hasGrace bool
	// ownKey sends the ID of the call as the key, as a library does if its program has chosen none.
	ownKey bool
	// hasPlace sends the place of an earlier refusal, which replaces the key with sharedKey.
	hasPlace bool
	polls    bool
}

const sharedKey = "job"

var (
	library        = callerKind{name: "library", namesCall: true, namesCallInRelease: true, hasGrace: true}
	oldLibrary     = library.as("old_library", func(k *callerKind) { k.namesCallInRelease = false })
	libraryNoGrace = library.as("library_without_grace", func(k *callerKind) { k.hasGrace = false })
	libraryNoKey   = library.as("library_without_key", func(k *callerKind) { k.ownKey = true })
	libraryAtPlace = libraryNoKey.as("library_with_place", func(k *callerKind) { k.hasPlace = true })
	libraryPoller  = library.as("polling_library", func(k *callerKind) { k.polls = true })
	runWithKey     = library.as("run", func(k *callerKind) { k.exclusive = true })
	rawChannel     = callerKind{name: "raw_channel", hasGrace: true}
	holdStream     = callerKind{name: "hold_stream", transport: overHoldStream}
	restCaller     = callerKind{name: "rest", transport: overREST}
	restWithCall   = restCaller.as("rest_with_call", func(k *callerKind) { k.namesCall = true })
	restPoller     = restCaller.as("polling_rest", func(k *callerKind) { k.polls = true })

	callerKinds = []callerKind{
		library, oldLibrary, libraryNoGrace, libraryNoKey, libraryAtPlace, libraryPoller, runWithKey,
		rawChannel, holdStream, restCaller, restWithCall, restPoller,
	}
)

func (k callerKind) sendsOwnKey() bool { return k.ownKey && !k.hasPlace }

// as returns a variant of k.
func (k callerKind) as(name string, change func(*callerKind)) callerKind {
	k.name = name
	change(&k)
	return k
}

type callerState int

const (
	callerIdle callerState = iota
	callerAsking
	callerHolding
	callerReleasing
	callerCancelling
	callerDone
)

// modelCaller makes one call, holds its lease for a while, and releases it.
type modelCaller struct {
	callerKind
	id      string
	state   callerState
	attempt uint32
	// conn is nil while the caller is disconnected. hedge is an earlier REST request that is still open.
	conn, hedge *modelConn
	place       string
	// lease is nil until the grant.
	lease *Lease
	// justGranted says that the program may not have received the lease yet, and unused that it never will.
	justGranted, unused bool
	// mayRetry says that the caller was refused, and may ask again. retries counts how often it has.
	mayRetry bool
	retries  int
	// outcome is how the call has ended, or "".
	outcome string
}

// These outcomes are the caller's own decision. Any other is the kind of an error, or the reason of a loss.
const (
	outcomeReleased = "released by itself"
	outcomeGaveUp   = "gave up"
)

func (c *modelCaller) acquireID(attempt uint32) string { return c.id + strconv.Itoa(int(attempt)) }

// attemptOf undoes acquireID. A lease has the ID of the acquire to which it was granted.
func (m *model) attemptOf(acquireID string) (*modelCaller, uint32) {
	attempt, _ := strconv.Atoi(acquireID[1:])
	return m.callers[acquireID[0]-'A'], uint32(attempt)
}

func (c *modelCaller) key() string {
	if c.ownKey {
		return c.id
	}
	return sharedKey
}

func (c *modelCaller) call(attempt uint32) Call {
	if !c.namesCall {
		return Call{}
	}
	return Call{ID: c.id, Attempt: attempt}
}

// connect opens a connection, and sends what is outstanding.
func (c *modelCaller) connect(s *modelServer) {
	c.conn = &modelConn{caller: c, server: s}
	s.model.conns = append(s.model.conns, c.conn)
	c.enter(max(c.state, callerAsking))
}

// enter moves to a state or stays in it, and sends the messages of that state if there is a connection.
func (c *modelCaller) enter(state callerState) {
	c.state = state
	if c.conn == nil {
		return
	}
	if c.mayRetry {
		c.mayRetry = false
		c.retries++
	}
	switch state {
	case callerAsking:
		c.attempt++
		c.send(sendsAcquire)
	case callerHolding:
		c.attempt++
		c.justGranted = false
		c.send(sendsAttach)
	case callerReleasing:
		if c.unused {
			c.send(sendsUndo)
		}
		c.send(sendsRelease)
	case callerCancelling:
		c.send(sendsCancel)
	}
}

func (c *modelCaller) send(kind messageKind) {
	c.conn.unread = append(c.conn.unread, callerMessage{kind: kind, attempt: c.attempt, place: c.place})
}

// hangUp ends the caller's connections. how is closes or fallsSilent.
func (c *modelCaller) hangUp(how messageKind) {
	for _, conn := range []*modelConn{c.conn, c.hedge} {
		if conn == nil || conn.callerLeft {
			continue
		}
		conn.callerLeft = true
		if how == fallsSilent {
			conn.unread = nil
		}
		conn.unread = append(conn.unread, callerMessage{kind: how})
	}
	c.conn, c.hedge = nil, nil
}

// loseConnection is hangUp for a connection that has failed. Most callers will reconnect.
func (c *modelCaller) loseConnection(how messageKind) {
	c.hangUp(how)
	switch {
	case c.transport == overHoldStream, c.state == callerCancelling && !c.namesCall:
		c.finish(outcomeGaveUp)
	case c.state == callerHolding && !c.hasGrace && c.transport == overChannel:
		c.state = callerReleasing // A library reports the loss, but still sends a release.
	}
}

// giveUp ends a call that has no lease yet.
func (c *modelCaller) giveUp() {
	canCancel := c.transport == overChannel && (c.namesCall || c.conn != nil)
	if canCancel {
		c.enter(callerCancelling)
		return
	}
	c.hangUp(closes)
	c.finish(outcomeGaveUp)
}

// finish ends the call. An outcome that is already set stays.
func (c *modelCaller) finish(outcome string) {
	c.state = callerDone
	c.mayRetry = false
	if c.outcome == "" {
		c.outcome = outcome
	}
}

// hear passes an event of a request to its caller, if that still reads the connection.
func (m *model) hear(conn *modelConn, e Event) {
	c := conn.caller
	if conn.callerLeft || c.state == callerDone {
		return
	}
	switch {
	case e.Waiting != nil:
		c.place = e.Waiting.Place
	case e.Refused != nil && c.state == callerAsking: // Only a poll is refused.
		c.place = e.Refused.Place
		c.mayRetry = true
		if c.transport == overREST {
			c.hangUp(closes)
		}
	case e.Granted != nil && c.state == callerAsking:
		m.note("   ", c.id, "holds lease", e.Granted.ID)
		m.checkFence(c, e.Granted)
		c.state = callerHolding
		c.lease = e.Granted
		c.justGranted = true
		if c.transport == overREST {
			c.hangUp(closes)
		}
	case e.Lost != "":
		m.note("   ", c.id, "hears that its lease is lost:", e.Lost)
		mayBeOwnAttempt := e.Lost == semaphore.EndMoved && c.ownKey && c.attempt > 1
		if c.state != callerCancelling && (c.state != callerReleasing || !mayBeOwnAttempt) {
			m.checkFailure(c, e.Lost)
			c.finish(e.Lost)
		}
	case e.Failed != nil && (c.state <= callerHolding || errors.Is(e.Failed, ErrNoLeader)):
		m.hearError(conn, e.Failed)
	}
}

// hearError passes an error to a caller. That includes the errors of its release and of its cancel.
func (m *model) hearError(conn *modelConn, err error) {
	c := conn.caller
	if conn.callerLeft || c.state == callerDone {
		return
	}
	kind := asError(err).Kind
	m.note("   ", c.id, "gets", kind)
	switch {
	case errors.Is(err, ErrNoLeader):
		c.hangUp(closes)
		if c.transport == overHoldStream {
			c.finish(outcomeGaveUp)
		}
	case conn == c.hedge:
		c.hedge = nil
	case errors.Is(err, semaphore.ErrKeyInUse):
		c.mayRetry = true
	case c.state == callerAsking && c.attempt > 1 && c.namesCall && c.transport == overChannel:
		m.checkFailure(c, kind)
		c.outcome = kind
		c.enter(callerCancelling) // An earlier attempt may have been granted.
	default:
		m.checkFailure(c, kind)
		c.finish(kind)
	}
}
