//go:build modelcheck

package engine

import (
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
)

// This file tries every order of the model's steps. See ownership_test.go. It is a bounded check, and no proof. It
// treats two states as the same if their hashes of 64 bits are equal, and those leave out all times.

func TestModelOfOwnership(t *testing.T) {
	signer := open(t, Config{}).quorum
	for _, c := range searchCases {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()

			states, violatingPath := search(c, signer)

			if violatingPath != nil {
				t.Fatal(c.describeViolation(signer, violatingPath))
			}
			t.Logf("%d states", states)
		})
	}
}

// search visits all states of a case, and returns the shortest path that breaks an invariant, or nil. The real code
// cannot be copied, so search reaches each state by replaying its path.
func search(c modelCase, signer *quorum.Server) (states int, violatingPath []uint8) {
	seed := maphash.MakeSeed()
	seen := map[uint64]bool{}
	type queued struct {
		path  []uint8
		steps int
	}
	queue := []queued{{steps: len(c.replay(signer, nil, nil).steps())}}
	for ; len(queue) > 0; queue = queue[1:] {
		for i := range queue[0].steps {
			path := append(slices.Clip(queue[0].path), uint8(i))
			m := c.replay(signer, path, nil /* history */)
			if m.violation != "" {
				return len(seen), path
			}
			hash := maphash.Bytes(seed, m.appendState(nil))
			if !seen[hash] {
				seen[hash] = true
				queue = append(queue, queued{path: path, steps: len(m.steps())})
			}
		}
	}
	return len(seen), nil
}

// appendState appends all that can affect the further steps and the invariants.
func (m *model) appendState(b []byte) []byte {
	names := []string{sharedKey}
	for _, c := range m.callers {
		names = append(names, c.id)
		for i := range c.attempt {
			names = append(names, c.acquireID(i+1))
		}
		b = c.appendState(b)
		b = fmt.Appendln(b, c == m.owner, slices.Contains(m.displaced, c))
		for _, conn := range m.conns {
			if conn.caller == c && (conn.active || len(conn.unread) > 0 || conn == c.conn) {
				b = conn.appendState(b)
			}
		}
	}
	for _, s := range m.servers {
		b = s.appendState(b)
	}
	for _, item := range m.leader.inbox {
		for _, s := range m.servers {
			if item.from == s.connectedServer {
				b = fmt.Appendln(b, s.name, s.labels[item.command.N].text)
			}
		}
	}
	b = fmt.Appendln(b, m.faults, m.delaysPassed, m.sawSilence, m.ownerAttempt)
	b = fmt.Appendln(b, slices.Sorted(maps.Keys(m.leader.requests)), len(m.leader.renewers))
	return m.leader.state.AppendOwnership(b, modelHolder, names)
}

func (c *modelCaller) appendState(b []byte) []byte {
	if c.lease != nil {
		b = append(b, c.lease.ID...)
	}
	return fmt.Appendln(b, c.state, c.attempt, c.conn == nil, c.hedge == nil, c.place != "",
		c.justGranted, c.unused, c.mayRetry, c.retries, c.outcome)
}

func (conn *modelConn) appendState(b []byte) []byte {
	for _, message := range conn.unread {
		b = fmt.Appendln(b, message.kind, message.attempt)
	}
	if conn.active && conn.request.lease != nil {
		b = fmt.Appendln(b, conn.request.lease.Attach)
	}
	isAttach := conn.request != nil && conn.request.acquire == nil
	return fmt.Appendln(b, conn.server.name, conn.callerLeft, conn.active, conn.granted, conn.grantedLate,
		conn.releasing, isAttach)
}

func (s *modelServer) appendState(b []byte) []byte {
	b = fmt.Appendln(b, s.name)
	for _, c := range s.commands {
		b = fmt.Appendln(b, "sends", s.labels[c.N].text)
	}
	for _, n := range slices.Sorted(maps.Keys(s.engine.clients.unanswered)) {
		b = fmt.Appendln(b, "awaits", s.labels[n].text)
	}
	for i, answers := range s.answers {
		for _, a := range answers {
			b = fmt.Appendln(b, i, s.labels[a.N].text, a.Waiting != nil, a.Refused != nil, a.Lost)
			if a.Lease != nil {
				b = fmt.Appendln(b, a.Lease.ID, a.Lease.Attach)
			}
			if a.Failed != nil {
				b = fmt.Appendln(b, a.Failed.Kind)
			}
		}
	}
	return b
}
