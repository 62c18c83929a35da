//go:build modelcheck

package quorum

import (
	"context"
	"errors"
	"slices"
)

// For the model check (model_test.go), this file is the network between one server and one node. It holds the writes
// that the real code has sent, until the search lets them arrive, fail or lose their answers.

// underWayMax is how many writes to a distant node may be unanswered.
const underWayMax = 2

var errMissed = errors.New("the node is busy")

// link has the writes on their way. Saved states share its slices, so a change never writes to their elements.
type link struct {
	distant bool        // distant says that writes overlap here. Otherwise a write and its answer are one step.
	sent    []writeCall // sent has the writes that have not arrived yet.
	answers []answer    // answers has the results that the server has not taken yet.
	late    []writeCall // late has the writes of connections that have ended. They may still arrive, or never.
}

// answer is the result of a write.
type answer struct {
	err         error
	storedLease bool // storedLease says that the node has applied the write, and then had the lease.
}

// writeCall has the arguments of Conn.Write.
type writeCall struct {
	vote       Vote
	prev, last Last
	entries    []Entry
}

func (w writeCall) applyTo(node Conn) error {
	return node.Write(context.Background(), w.vote, w.prev, w.last, w.entries)
}

// ready returns what can happen next if nothing goes wrong.
func (l *link) ready() (actions []action) {
	if len(l.sent) > 0 {
		actions = append(actions, deliver)
	}
	if len(l.answers) > 0 {
		actions = append(actions, takeAnswer)
	}
	if len(l.late) > 0 {
		actions = append(actions, deliverLate)
	}
	return actions
}

// faults returns what can go wrong next.
func (l *link) faults() []action {
	switch {
	case len(l.sent) > 0:
		return []action{missWrite, breakConnection}
	case len(l.answers) > 0:
		return []action{breakConnection}
	}
	return nil
}

// deliver lets the oldest write arrive.
func (l *link) deliver(node Conn) event {
	followsMissed := slices.Contains(l.answers, answer{err: errMissed})
	err := l.sent[0].applyTo(node)
	hasLease := node.(*memoryConn).node.State()[keyLease] != ""
	l.answer(answer{err: err, storedLease: hasLease && err == nil})
	if followsMissed {
		return refusedGap
	}
	return noEvent
}

// miss answers the oldest write with an error, and does not apply it.
func (l *link) miss() { l.answer(answer{err: errMissed}) }

func (l *link) answer(result answer) {
	l.sent = l.sent[1:]
	l.answers = append(slices.Clip(l.answers), result)
}

// hangUp ends the connection, which loses its answers.
func (l *link) hangUp() { *l = link{distant: l.distant, late: slices.Concat(l.late, l.sent)} }

// deliverLate lets the oldest write of an ended connection arrive.
func (l *link) deliverLate(node Conn) event {
	err := l.late[0].applyTo(node)
	l.late = l.late[1:]
	if err != nil {
		return noEvent
	}
	return lateWrite
}

// linkConn is a connection whose writes go through the driver's link to the node.
type linkConn struct {
	*memoryConn
	driver *driver
	node   uint8
}

// Send implements Sender. If the real code awaits a write that has not arrived yet, it arrives at that moment.
func (c linkConn) Send(_ context.Context, v Vote, prev, last Last, batch []Entry) (await func() error) {
	l := &c.driver.links[c.node]
	l.sent = append(slices.Clip(l.sent), writeCall{vote: v, prev: prev, last: last, entries: slices.Clone(batch)})
	return func() error {
		if len(l.answers) == 0 {
			l.deliver(c.driver.called)
		}
		result := l.answers[0]
		l.answers = l.answers[1:]
		return result.err
	}
}
