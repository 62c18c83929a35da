package quorum

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/errno"
)

// This file has what operators see of a node: its NodeStatus, and the lines in the log.

const (
	// warnEvery is how often at most the log gets a warning about a node, or the same reason for an election.
	warnEvery = time.Minute
	// reasonsMax is how many reasons why a node stays down are logged in each warnEvery.
	reasonsMax = 3
	// stillDownAfter is how long a node must be down before a further reason is logged.
	stillDownAfter = time.Second
)

// logHistory is what was logged about a node, so that the log does not repeat it.
type logHistory struct {
	wasUp bool // wasUp is set once the status has been "up". Only then are its changes logged.

	warning  string    // warning is the last warning that was logged, or "" once the node has none.
	warnedAt time.Time // warnedAt is when a warning was last logged.

	downReason   string    // downReason is the last reason that was logged for the present outage.
	reasons      int       // reasons counts the reasons that were logged since reasonsSince.
	reasonsSince time.Time // reasonsSince is when that count was reset, which happens after each warnEvery.
}

// describe returns the State and the Reason of the node's status. The caller must hold Replica.mu.
func (l *link) describe() (state, reason string) {
	switch {
	case l.listedTwice:
		return NodeOut, "it is listed twice, under two names"
	case l.unwritable != nil && (l.up || errors.Is(l.err, ErrUnwritable)):
		return NodeDown, l.unwritable.Error()
	case !l.up:
		return NodeDown, describeError(l.err)
	case l.loading:
		return NodeLoading, "it lost its data or was too far behind"
	case l.integrity.damage != nil:
		return NodeOut, l.integrity.damage.Error()
	case l.r.snapshot().MayBeForeign(l.snapshot()):
		return NodeOut, "it is empty, so it may be the wrong store: waiting for " + l.record.Unheard +
			" to answer; take a host that is gone out of the list"
	case !l.record.Remembers && l.record.Left:
		return NodeOut, "it is the old primary: its address has moved, and DNS still gives this server the old one"
	case !l.record.Remembers && l.record.Last == Last{}:
		return NodeOut, "it is empty"
	case !l.record.Remembers && l.record.FailsOver:
		return NodeOut, "it failed over, was moved or restarted, and may lack the last changes"
	case !l.record.Remembers:
		return NodeOut, "it was restarted or failed over, or somebody deleted something, and may lack the last changes"
	case l.r.reign != nil && l.ballot.term == 0 && l.failedToJoin:
		return NodeOut, describeError(l.err)
	case l.r.reign != nil && l.ballot.term == 0:
		return NodeOut, "it answers, but has not joined the leader's term yet"
	}
	return NodeUp, l.record.Warning
}

// durabilityNote returns NodeStatus.NotDurable for a node with this record.
func (l *link) durabilityNote(record Record) string {
	if l.r.cfg.Durable {
		return record.NotDurableIfDeclared
	}
	return record.NotDurable
}

// updateStatus brings the status up to date, and wakes whoever may have waited for it. The caller must hold Replica.mu.
func (l *link) updateStatus() {
	state, reason := l.describe()
	if state != l.status.State {
		l.status.Since = time.Now()
		// Until the node has been up, Ready returns what is wrong. A failed write has its own warning.
		if l.logged.wasUp && l.unwritable == nil {
			level := slog.LevelInfo
			if state == NodeDown {
				level = slog.LevelWarn
			}
			l.r.cfg.Log.Log(context.Background(), level, "node is "+state, "node", l.node.Name(), "reason", reason)
		}
		l.logged.wasUp = l.logged.wasUp || state == NodeUp
		l.logged.downReason = reason
	} else if state == NodeDown && l.logged.wasUp && l.unwritable == nil {
		l.logNewReason(reason)
	}
	l.status.State = state
	l.status.Reason = reason
	l.status.NotDurable = l.durabilityNote(l.record)
	l.status.Refused = state == NodeDown && errors.Is(l.err, ErrRefused)
	signal(l.r.wake)
}

// logNewReason logs why a node stays down. An outage often begins with no more than a closed connection, and only a
// later attempt shows what to correct, such as a password. The caller must hold Replica.mu.
func (l *link) logNewReason(reason string) {
	if time.Since(l.logged.reasonsSince) >= warnEvery {
		l.logged.reasons = 0
		l.logged.reasonsSince = time.Now()
	}
	hasLasted := time.Since(l.status.Since) >= stillDownAfter
	if hasLasted && reason != l.logged.downReason && l.logged.reasons < reasonsMax {
		l.r.cfg.Log.Warn("node is still down", "node", l.node.Name(), "reason", reason)
		l.logged.downReason = reason
		l.logged.reasons++
	}
}

// describeError returns a short text for the error that ended a connection.
func describeError(err error) string {
	if err == nil {
		return "not connected yet"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("no answer within %v", answerTimeout)
	}
	if cause := errno.Of(err); cause != 0 {
		return cause.Error()
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return "unknown host " + dns.Name
	}
	return err.Error()
}

// warningFor returns the record's warning, and adds a warning if another node is on the same server. The caller must
// hold Replica.mu.
func (l *link) warningFor(record Record) string {
	for _, other := range l.r.links {
		if other != l && other.up && record.Server != "" && other.record.Server == record.Server {
			warning := record.Warning + "; it is on the same server as " + other.node.Name() + ", so they fail together"
			return strings.TrimPrefix(warning, "; ")
		}
	}
	return record.Warning
}

// logWarnings logs what is wrong with a node that works. record is about to replace l.record. The caller must hold
// Replica.mu.
func (l *link) logWarnings(record Record) {
	r := l.r
	if record.Warning == "" {
		l.logged.warning = ""
	} else if record.Warning != l.logged.warning && time.Since(l.logged.warnedAt) >= warnEvery {
		r.cfg.Log.Warn("node needs attention", "node", l.node.Name(), "reason", record.Warning)
		l.logged.warning = record.Warning
		l.logged.warnedAt = time.Now()
	}
	if note := l.durabilityNote(record); note != "" && note != l.durabilityNote(l.record) {
		level := slog.LevelInfo // Many nodes are not durable on purpose.
		if r.cfg.Durable {
			level = slog.LevelWarn
		}
		r.cfg.Log.Log(context.Background(), level, "node may lose data in a restart", "node", l.node.Name(), "reason", note)
	}
	firstPoll := l.record.Time.IsZero()
	volatile := !record.Durable && !record.Alone && !record.FailsOver && !r.cfg.Durable
	if firstPoll && len(r.links) == 1 && volatile {
		r.cfg.Log.Warn("the only node may lose data in a restart or a failover. If a server stops at about that time, "+
			"grants pause for the longest TTL in use. If all servers stop and no data is left, permitd starts empty "+
			"and without a pause, so permits may be held twice. To avoid both, use three nodes, "+
			"or one that has no replica, appendonly yes and appendfsync always. "+
			"Switch appendonly on with CONFIG SET first, or Redis restarts empty: see /docs/redis#switching-appendonly-on",
			"node", l.node.Name())
	}
}
