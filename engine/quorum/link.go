package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/bulk"
	"github.com/permitd/permitd/engine/internal/errno"
)

const (
	pollEvery = 250 * time.Millisecond // for the nodes' records, and at most so often a node is dialled
	answerMax = 2 * time.Second        // for each answer of a node
	warnEvery = time.Minute            // at most, for a node

	busyPollTrips = 10 // round trips to a node between two polls, while writes are waiting
)

// link is a node and the one connection to it, which a goroutine of its own uses.
type link struct {
	r      *Replica
	node   Node
	calls  chan call     // of elections; the newest replaces one that has not begun
	wake   chan struct{} // there may be something to write
	soon   *time.Timer   // for an extra poll, see pollSoon
	merger merger        // for the goroutine alone, as the next
	late   *time.Timer   // ends the connection when an answer does not come
	parts  int           // of a reload, written since the promise
	putAt  time.Time     // when the last of them was, or the promise

	// Guarded by Replica.mu.
	up          bool // connected, and record was read since
	record      Record
	polled      time.Time // when the record was last read
	changed     time.Time // when it last showed a new batch, promise or part of a reload
	leaderSince time.Time // when its Leader last changed
	err         error     // why the last connection ended; nil after a success
	unwritable  error     // an ErrUnwritable, until the node takes a batch
	status      NodeStatus
	warned      string // the warning that was logged last, while it lasts
	warnedAt    time.Time
	wasUp       bool
	twice       bool // another node of the list is the same server

	asked        int64         // the term whose promise the node is asked for on this connection
	promised     int64         // the term in which it is ours; 0: none
	at           time.Duration // when it promised, by Config.Now
	remembers    bool          // it did when it promised, or was reloaded since
	last         Last          // its newest batch
	confirmed    int64         // the term whose promise it still held in step 2 of the election
	loading      bool
	acknowledged int64 // the newest batch that it took in the present term

	damage    error // found in its state as of damagedAt; nil: none
	damagedAt Last
	scrubAt   time.Time // when its state is verified next
	scrubbing bool
}

// call uses the connection. Any error ends it.
type call func(context.Context, Conn) error

func (l *link) run(ctx context.Context) {
	for ctx.Err() == nil {
		began := time.Now()
		err := l.serve(ctx)
		if ctx.Err() != nil {
			return
		}
		l.lost(err)
		select {
		case <-time.After(pollEvery - time.Since(began)):
		case <-ctx.Done():
		}
	}
}

// serve connects to the node and uses the connection until it breaks.
func (l *link) serve(ctx context.Context) error {
	ctx, cut := context.WithCancelCause(ctx)
	defer cut(nil)
	l.late = time.AfterFunc(answerMax, func() { cut(context.DeadlineExceeded) })
	defer l.late.Stop()
	conn, err := l.node.Connect(ctx)
	l.late.Stop()
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	defer func() { _ = conn.Close() }()
	poll := time.NewTicker(pollEvery)
	defer poll.Stop()
	err = l.poll(ctx, conn)
	for err == nil {
		select {
		case <-l.wake:
			runtime.Gosched() // requests that have been read already get into the same write
			err = l.advance(ctx, conn)
		case call := <-l.calls:
			err = call(ctx, conn)
		case <-l.soon.C:
			if len(l.wake) == 0 { // an extra poll must not delay a write
				err = l.poll(ctx, conn)
			}
		case <-poll.C:
			if l.pollYields() {
				continue
			}
			if err = l.poll(ctx, conn); err == nil {
				err = l.heartbeat(ctx, conn)
			}
			if err == nil {
				err = l.scrub(ctx, conn)
			}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return cmp.Or(context.Cause(ctx), err)
}

// pollYields reports whether a routine poll is left out because a write is waiting. It would delay that write by a round trip, which
// on a distant node costs short leases their renewal. If writes never pause, the nodes are polled seldom and one at a time, so that
// the others commit meanwhile.
func (l *link) pollYields() bool {
	r := l.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reign == nil || len(l.wake) == 0 {
		return false
	}
	roundTrip := l.status.Latency
	if busyPollTrips*roundTrip < pollEvery { // the node is near
		return false
	}
	if time.Since(l.polled) < busyPollTrips*roundTrip || l.anotherReads() {
		return true
	}
	r.reign.busyPoll = time.Now()
	return false
}

// anotherReads reports whether writes to another node are held up by a poll or a scrub. The lock is held, and this replica leads.
func (l *link) anotherReads() bool {
	return time.Since(l.r.reign.busyPoll) < l.status.Latency || l.r.count(func(o *link) bool { return o.scrubbing }) > 0
}

// lost notes that the connection has ended: the node's part in the present term is over.
func (l *link) lost(err error) {
	l.r.mu.Lock()
	defer l.r.mu.Unlock()
	l.up = false
	l.asked = 0
	l.promised = 0
	l.loading = false
	l.err = err
	if errors.Is(err, ErrUnwritable) && l.unwritable == nil {
		l.r.cfg.Log.Warn("node is down", "node", l.node.Name(), "reason", err)
		l.unwritable = err
	}
	l.note()
	l.r.follow()
	if l.lockedOut() && l.r.count((*link).lockedOut) >= l.r.quorum {
		l.r.fail(fmt.Errorf("%s: %w", l.node.Name(), err))
	}
}

// timed gives a call to the node its time, and measures it.
func (l *link) timed(do func() error) error {
	l.late.Reset(answerMax)
	began := time.Now()
	err := do()
	l.late.Stop()
	l.r.mu.Lock()
	l.status.Latency = time.Since(began)
	l.r.mu.Unlock()
	return err
}

func (l *link) poll(ctx context.Context, conn Conn) error {
	var record Record
	err := l.timed(func() (err error) {
		record, err = conn.Record(ctx)
		return err
	})
	if err == nil {
		err = parseLabel(record.Cluster).check(l.r.list)
	}
	if err != nil {
		return err
	}
	l.r.mu.Lock()
	defer l.r.mu.Unlock()
	l.up = true
	l.observe(l.discount(record))
	l.pollSoon()
	return nil
}

// observe remembers what a record says. The lock is held.
func (l *link) observe(record Record) {
	r := l.r
	l.polled = time.Now()
	if record.Promised != l.record.Promised || record.Last != l.record.Last || record.Parts != l.record.Parts {
		l.changed = l.polled
		if record.Promised.Replica != r.leader.ID && record.Promised.Term >= r.promised { // a candidate is at work
			r.hurry()
		}
	}
	if !l.record.Time.IsZero() && record.Last.Compare(l.record.Last) > 0 {
		r.lively = l.polled
	}
	if record.Last.Compare(l.record.Last) > 0 && record.Last.Compare(l.last) > 0 { // another replica's write has succeeded
		l.unwritable = nil
	}
	l.watchLeader(record)
	record.Warning = l.withSharedServer(record)
	l.warn(record)
	l.record = record
	if record.Cluster != "" {
		r.format = max(r.format, parseLabel(record.Cluster).format)
	}
	if record.Promised.Term > r.promised {
		r.promised = record.Promised.Term
		r.unfollowed++
	}
	if record.Last.Compare(r.newest) > 0 {
		r.newest = record.Last
		r.longest = record.Longest
		r.unfollowed = 0
	}
	l.note()
	r.follow()
}

// withSharedServer returns the record's warning, with one more if another node is on the same server. The lock is held.
func (l *link) withSharedServer(record Record) string {
	for _, other := range l.r.links {
		if other != l && other.up && record.Server != "" && other.record.Server == record.Server {
			return strings.TrimPrefix(record.Warning+"; it is on the same server as "+other.node.Name()+", so they fail together", "; ")
		}
	}
	return record.Warning
}

// warn logs what is wrong with a node that works. record is about to replace l.record. The lock is held.
func (l *link) warn(record Record) {
	r := l.r
	if record.Warning == "" {
		l.warned = ""
	} else if record.Warning != l.warned && time.Since(l.warnedAt) >= warnEvery {
		r.cfg.Log.Warn("node needs attention", "node", l.node.Name(), "reason", record.Warning)
		l.warned = record.Warning
		l.warnedAt = time.Now()
	}
	if first := l.record.Time.IsZero(); first && len(r.links) == 1 && !record.Durable && !record.Alone && !record.FailsOver && !r.cfg.Durable {
		r.cfg.Log.Warn("the only node may lose data in a restart, and then nothing is granted for the longest TTL in use: "+
			"set appendonly yes and appendfsync always, or use three nodes", "node", l.node.Name())
	}
}

// ask has the node's goroutine make a call of an election.
func (l *link) ask(c call) {
	select {
	case <-l.calls:
	default:
	}
	l.calls <- c // only elections send, one at a time
}

// promise asks the node for its promise.
func (l *link) promise(p Promise) call {
	return func(ctx context.Context, conn Conn) error {
		l.r.mu.Lock()
		late := p.Term != l.r.asked
		cluster := l.cluster()
		l.r.mu.Unlock()
		if late { // the node was away for a whole election
			return nil
		}
		var record Record
		var at time.Duration
		err := l.timed(func() (err error) {
			record, err = conn.Promise(ctx, p, cluster)
			at = l.r.cfg.Now()
			return err
		})
		l.r.mu.Lock()
		defer l.r.mu.Unlock()
		if errors.Is(err, ErrRefused) && record.Promised == p { // Each node is asked once, so it has voted under another name.
			l.twice = true
		}
		if err != nil {
			return err
		}
		record = l.discount(record)
		if !record.Remembers && p.Term <= l.r.sealed { // rule: a node that is out joins before step 2 or not at all
			return fmt.Errorf("%w: it rejoins in the next term", ErrForgot)
		}
		l.promised = p.Term
		l.at = at
		l.remembers = record.Remembers
		l.last = record.Last
		l.acknowledged = 0
		l.parts = 0
		l.putAt = time.Now()
		if l.damage != nil {
			l.last = Last{} // no election takes its state
		}
		l.observe(record)
		poke(l.wake)
		return nil
	}
}

// confirm asks whether the node still holds its promise.
func (l *link) confirm(p Promise) call {
	return func(ctx context.Context, conn Conn) error {
		err := l.timed(func() error {
			_, _, _, err := conn.Read(ctx, p, "", true)
			return err
		})
		if err != nil {
			return err
		}
		l.r.mu.Lock()
		defer l.r.mu.Unlock()
		l.confirmed = p.Term
		poke(l.r.wake)
		return nil
	}
}

// read fetches the state and hands it over, unless it is damaged.
func (l *link) read(p Promise, done func(*history)) call {
	return func(ctx context.Context, conn Conn) error {
		state, err := readState(ctx, conn, p, l.remembers, func(read func() error) error {
			if err := l.heartbeat(ctx, conn); err != nil {
				return err
			}
			return l.timed(read)
		})
		if err != nil {
			return err
		}
		sum, sound := l.sound(state)
		if !sound {
			return nil
		}
		l.r.mu.Lock()
		defer l.r.mu.Unlock()
		done(&history{state: state, checksum: sum})
		poke(l.r.wake)
		return nil
	}
}

// readState reads a node's whole state, each page through a call of each. remembered is what the node said when it promised.
func readState(ctx context.Context, conn Conn, p Promise, remembered bool, each func(read func() error) error) (map[string]string, error) {
	var pages [][]Entry
	entries := 0
	for cursor := ""; ; {
		var page []Entry
		var remembers bool
		err := each(func() (err error) {
			page, cursor, remembers, err = conn.Read(ctx, p, cursor, false)
			return err
		})
		if err != nil {
			return nil, err
		}
		if remembered && !remembers { // rule: no state from a node that has just forgotten
			return nil, ErrForgot
		}
		pages = append(pages, page)
		entries += len(page)
		if cursor == "" {
			break
		}
	}
	state := make(map[string]string, entries)
	for _, page := range pages {
		put(state, page)
	}
	return state, nil
}

// advance writes what the node lacks: the batches since its last one, as many as fit into one write, or the whole state.
func (l *link) advance(ctx context.Context, conn Conn) error {
	r := l.r
	r.mu.Lock()
	t := r.reign
	if t == nil || l.promised != t.promise.Term {
		r.mu.Unlock()
		return nil
	}
	p := t.promise
	missing, ok := r.history.after(l.last)
	if !ok || !l.remembers {
		parts := r.history.parts()
		last := r.history.newest()
		l.loading = true
		l.note()
		r.mu.Unlock()
		return l.load(ctx, conn, t, p, parts, last)
	}
	if len(missing) == 0 {
		r.mu.Unlock()
		return nil
	}
	last, entries := l.merger.merge(missing)
	r.mu.Unlock()

	err := l.timed(func() error { return conn.Write(ctx, p, l.last, last, entries) })
	if err != nil {
		return err
	}
	l.took(t, p, last)
	return nil
}

// load writes the whole state, as of the batch last.
func (l *link) load(ctx context.Context, conn Conn, t *Reign, p Promise, parts [][]Entry, last Last) error {
	r := l.r
	for scale := 1; len(parts) > 0; {
		n := min(scale, len(parts))
		if err := l.put(ctx, conn, p, slices.Concat(parts[:n]...)); err != nil {
			return err
		}
		parts = parts[n:]
		r.mu.Lock()
		if l.record.Bulk {
			scale = bulk.Next(scale, l.status.Latency)
		}
		t.lively = time.Now()
		over := t.ended
		r.mu.Unlock()
		if over {
			return errors.New("leadership ended before the node was in sync")
		}
	}
	err := l.timed(func() error { return conn.End(ctx, p, l.parts, last) })
	l.parts = 0
	if err != nil {
		return err
	}
	r.mu.Lock()
	l.loading = false
	l.remembers = true
	l.record.Remembers = true
	l.damage = nil
	l.note()
	r.mu.Unlock()
	l.took(t, p, last)
	return nil
}

// took notes that the node has all batches up to last.
func (l *link) took(t *Reign, p Promise, last Last) {
	l.r.mu.Lock()
	defer l.r.mu.Unlock()
	l.last = last
	l.err = nil
	if l.unwritable != nil {
		l.unwritable = nil
		l.note()
	}
	if l.r.reign != t || t.promise != p {
		return
	}
	l.acknowledged = last.Number
	if last.Number < l.r.history.newest().Number {
		poke(l.wake)
	}
	t.commit()
	if t.resigned {
		poke(l.r.wake)
	}
}

// describe returns the State and the Reason of the node's status. The lock is held.
func (l *link) describe() (state, reason string) {
	switch {
	case l.twice:
		return "out", "it is listed twice, under two names"
	case l.unwritable != nil && (l.up || errors.Is(l.err, ErrUnwritable)):
		return "down", l.unwritable.Error()
	case !l.up:
		return "down", plain(l.err)
	case l.loading:
		return "loading", "it lost its data or was too far behind"
	case l.damage != nil:
		return "out", l.damage.Error()
	case l.r.mayBeForeign(l):
		return "out", "it is empty, so it may be the wrong store: waiting for " + l.record.Unheard + " to answer; take a host that is gone out of the list"
	case !l.record.Remembers && l.record.Last == Last{}:
		return "out", "it is empty"
	case !l.record.Remembers && l.record.FailsOver:
		return "out", "it failed over, was moved or restarted, and may lack the last changes"
	case !l.record.Remembers:
		return "out", "it was restarted, or somebody deleted something, and may lack the last changes"
	case l.r.reign != nil && l.promised == 0:
		return "out", plain(l.err)
	}
	return "up", l.record.Warning
}

// note brings the status up to date, and wakes whoever may have waited for it. The lock is held.
func (l *link) note() {
	state, reason := l.describe()
	if state != l.status.State {
		l.status.Since = time.Now()
		if l.wasUp && l.unwritable == nil { // until then Ready tells what is wrong; a failed write has its own warning
			l.r.cfg.Log.Info("node is "+state, "node", l.node.Name(), "reason", reason)
		}
		l.wasUp = l.wasUp || state == "up"
	}
	l.status.State = state
	l.status.Reason = reason
	poke(l.r.wake)
}

// plain says in few words what went wrong with a connection.
func plain(err error) string {
	if err == nil {
		return "not connected yet"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Sprintf("no answer within %v", answerMax)
	}
	if cause := errno.Of(err); cause != 0 {
		return cause.Error()
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return "unknown host " + dns.Name
	}
	return err.Error()
}

// poke wakes the one goroutine that waits for c, now or when it looks.
func poke(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
