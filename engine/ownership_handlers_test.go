package engine

import (
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// This file passes the callers' messages to the engine, as the lease channel and the REST handlers do. Those import
// this package, so the model cannot use them. See ownership_test.go.

// messageKind is what a server reads from a connection.
type messageKind string

const (
	sendsAcquire messageKind = "acquire"
	sendsAttach  messageKind = "attach"
	sendsRelease messageKind = "release"
	sendsCancel  messageKind = "cancel"
	// sendsUndo is the cancel that precedes the release of a lease which the program never received.
	sendsUndo   messageKind = "cancel of an unused grant"
	closes      messageKind = "close"
	fallsSilent messageKind = "silence"
)

func (k messageKind) endsConnection() bool { return k == closes || k == fallsSilent }

type callerMessage struct {
	kind    messageKind
	attempt uint32
	place   string
}

// modelConn is a caller's connection to a server. The server's messages reach the caller immediately, or never.
type modelConn struct {
	caller *modelCaller
	server *modelServer
	unread []callerMessage
	// callerLeft and serverLeft say which side has stopped reading.
	callerLeft, serverLeft bool

	// request is the latest request on the connection, and active says that its events still count.
	request *Request
	active  bool
	// granted says that the server has written the grant, and grantedLate that the caller had left before.
	granted, grantedLate bool
	releasing            bool
}

const (
	modelGrace = 10 * time.Minute
	modelStay  = 20 * time.Second
)

// read lets the server handle the next message of a connection.
func (m *model) read(conn *modelConn) {
	message := conn.unread[0]
	conn.unread = conn.unread[1:]
	if conn.serverLeft {
		return
	}
	m.actor, m.actorAttempt = conn.caller, message.attempt
	switch message.kind {
	case sendsAcquire:
		m.handleAcquire(conn, message)
	case sendsAttach:
		c, e := conn.caller, conn.server.engine
		const revocable = true
		conn.request = e.AttachCall("", c.lease.Secret, revocable, c.call(message.attempt), m.begin(conn))
	case sendsRelease:
		m.handleRelease(conn)
	case sendsCancel, sendsUndo:
		m.handleCancel(conn, message.kind)
	case closes, fallsSilent:
		conn.handleDisconnect(message.kind)
	}
}

// begin prepares a connection for a new request, and returns the function that gets the request's events.
func (m *model) begin(conn *modelConn) func(Event) {
	conn.active = true
	conn.granted = false
	return func(e Event) {
		if !conn.active {
			return
		}
		switch {
		case e.Waiting != nil, e.Renewed != nil:
		case e.Granted != nil:
			conn.granted = true
			conn.grantedLate = conn.callerLeft
			if conn.caller.transport == overREST && !conn.callerLeft { // The response ends the handler.
				conn.active = false
				conn.serverLeft = true
			}
		case e.Failed != nil && conn.granted: // No leader has answered a renewal, so the server closes the connection.
			conn.active = false
			conn.serverLeft = true
		case e.Lost == semaphore.EndReleased && conn.releasing: // The answer to the release reports the end.
			conn.active = false
			return
		default:
			conn.active = false
		}
		m.hear(conn, e)
	}
}

func (m *model) handleAcquire(conn *modelConn, message callerMessage) {
	c, e := conn.caller, conn.server.engine
	a := Acquire{
		Wants: m.wants(), Any: m.pool, Holder: modelHolder, Wait: time.Hour,
		Key: c.key(), Call: c.call(message.attempt), ExclusiveKey: c.exclusive,
	}
	if c.polls {
		a.Wait = 0
		a.Stay = modelStay
	}
	if c.hasPlace && message.place == "" {
		const arrival, issued = time.Millisecond, time.Second
		message.place = placeString(e.keyring().current(), arrival, issued, sharedKey, a.Wants)
	}
	autoRenew := c.transport != overREST
	conn.request = e.Ask(a, message.place, autoRenew, m.begin(conn))
}

func (m *model) handleRelease(conn *modelConn) {
	c := conn.caller
	callID := ""
	if c.namesCallInRelease {
		callID = c.id
	}
	conn.releasing = conn.active && conn.granted
	usage := Usage{Unfinished: c.exclusive}
	conn.server.engine.ReleaseCallThen("", c.lease.Secret, callID, 0, usage, func(_ Released, err error) {
		if err != nil {
			conn.releasing = false
			m.hearError(conn, err)
		} else if !conn.callerLeft {
			c.finish(outcomeReleased)
		}
	})
}

func (m *model) handleCancel(conn *modelConn, kind messageKind) {
	c := conn.caller
	if conn.active && c.namesCall && conn.request.acquire != nil {
		conn.request.Undelivered()
	} else if conn.active {
		conn.request.Withdraw()
	}
	conn.active = false
	answer := func(err error) {
		if err != nil {
			m.hearError(conn, err)
		} else if !conn.callerLeft && kind == sendsCancel {
			c.finish(outcomeGaveUp)
		}
	}
	if c.namesCall {
		conn.server.engine.CancelCall(modelHolder, c.key(), c.id, answer)
	} else {
		answer(nil)
	}
}

// handleDisconnect follows the table of channel.ReleaseOnDisconnect.
func (conn *modelConn) handleDisconnect(how messageKind) {
	c := conn.caller
	conn.serverLeft = true
	var grace time.Duration
	if c.hasGrace {
		grace = modelGrace
	}
	undelivered := !conn.granted || (c.transport == overHoldStream && conn.grantedLate && how == closes)
	switch {
	case !conn.active:
	case c.transport == overREST && how == fallsSilent:
		return // The handler notices nothing, and will write a response that nobody reads.
	case c.transport == overREST:
		conn.request.Cancel()
	case undelivered && how == closes:
		conn.request.LeaveUndelivered(grace)
	case undelivered:
		conn.request.Undelivered()
	case how == closes:
		conn.request.Leave(grace)
	default:
		conn.request.Abandon()
	}
	conn.active = false
}
