// Package eventlog keeps what operators did and what happened to the cluster, for the list /v1/events and for event
// streams. There are three kinds of event:
//
//   - An audit event, such as an operator's resize, is also stored on the nodes (store.go).
//   - Other events, such as an election, are only in memory. They have their own limit, so they evict no audit event.
//   - An unlisted event goes only to the server's log and to streams. Say pause-all changes 2,000 semaphores. Most of
//     those events are unlisted, because they would evict the whole audit log.
//
// A handler calls [Log.Record] for each change that it has made. audit.go has that, and this file the events in memory.
package eventlog

import (
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/httpio"
)

// EventsMax is how many audit events the leader keeps, and also how many other events.
const EventsMax = 1000

// unlistedMax is how many unlisted events the leader keeps for streams that lag behind.
const unlistedMax = 5000

// entry is an event as the log keeps it.
type entry struct {
	api.Event
	// audit is true if the event belongs to the audit log, because an operator caused it or it must outlast the leader.
	audit bool
	// unlisted says that the event goes only to the server's log and to streams. It is neither stored nor listed.
	unlisted bool
	// ration is zero unless the event comes from RecordRationed.
	ration Ration
	// number is the number in ID, or 0 if the event was loaded from the store.
	number int64
}

// Config is what a Log needs. All fields but TrustedProxies are required.
type Config struct {
	// Log gets a line for each action of an operator.
	Log            *slog.Logger
	TrustedProxies httpio.TrustedProxies
}

// Log holds the most recent events. It is safe for concurrent use.
type Log struct {
	log            *slog.Logger
	trustedProxies httpio.TrustedProxies
	// ctx and engine are set by Attach.
	ctx    context.Context
	engine *engine.Engine
	audit  auditStore

	// prefix begins each id. It distinguishes the ids from those of other servers and of earlier runs.
	prefix string
	// savedUpTo is the number of the last audit event that is stored.
	savedUpTo atomic.Int64

	// mu guards the fields below.
	mu sync.Mutex
	// kept has the listed events, the oldest first.
	kept []entry
	// unlisted has the events that only streams get, the oldest first.
	unlisted []entry
	// droppedAudit says that old audit events were dropped to make room, by this leader or an earlier one.
	droppedAudit bool
	// last is the number of the newest event.
	last int64
	// changed is closed and replaced when an event is added.
	changed chan struct{}
}

// New returns an empty log. The engine may call NoteEmptied, NoteOutdated and NoteSkippedPause at once. Call Attach
// before any other method.
func New(cfg Config) *Log {
	return &Log{
		log:            cfg.Log,
		trustedProxies: cfg.TrustedProxies,
		audit:          auditStore{lock: make(chan struct{}, 1)},
		prefix:         strings.ToLower(rand.Text()[:8]) + "-",
		changed:        make(chan struct{}),
	}
}

// Attach gives the log the engine that stores the audit events. Calls to that engine end with ctx.
func (l *Log) Attach(ctx context.Context, e *engine.Engine) {
	l.ctx = ctx
	l.engine = e
}

// ServerID returns the text with which the ids of this process's events begin. It differs for each start of a server.
func (l *Log) ServerID() string { return strings.TrimSuffix(l.prefix, "-") }

// Add adds an event that no operator has caused, such as an election. It is kept only in memory.
func (l *Log) Add(v api.Event) { l.insert(entry{Event: v}) }

// insert gives v its id and time, appends it, and wakes the streams. It ignores a duplicate.
func (l *Log) insert(v entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isDuplicate(&v) {
		return
	}
	if v.ration.Events > 0 {
		l.applyRation(&v)
	}
	l.last++
	v.number = l.last
	v.ID = l.prefix + strconv.FormatInt(v.number, 10)
	v.At = time.Now().UTC().Truncate(time.Millisecond)
	if v.unlisted {
		l.unlisted = append(l.unlisted, v)
		l.unlisted = l.unlisted[max(0, len(l.unlisted)-unlistedMax):]
	} else {
		l.kept = append(l.kept, v)
		l.trim(v.audit)
	}
	close(l.changed)
	l.changed = make(chan struct{})
}

// isDuplicate reports whether v repeats the latest revision of its semaphore, template or policy. Say a script sends
// the same PUT twice. Both result in revision 7, so only the first is listed. The caller must hold mu.
//
// The search ends at the subject's latest revision or deletion. Older events may be about an earlier subject of the
// same name, whose revision numbers are now used again.
func (l *Log) isDuplicate(v *entry) bool {
	if v.Rev == 0 || v.unlisted {
		return false
	}
	for _, old := range slices.Backward(l.kept) {
		sameSubject := old.Semaphore == v.Semaphore && old.Template == v.Template && old.Policy == v.Policy
		if !sameSubject {
			continue
		}
		if strings.HasSuffix(old.Type, "_deleted") {
			return false
		}
		if old.Rev > 0 {
			return old.Rev == v.Rev && (v.Reason == "" || v.Reason == old.Reason)
		}
	}
	return false
}

// trim keeps only the newest EventsMax audit events, or, if audit is false, the newest EventsMax other events. The
// caller must hold mu.
func (l *Log) trim(audit bool) {
	count := 0
	for i, kept := range slices.Backward(l.kept) {
		if kept.audit != audit {
			continue
		}
		count++
		if count > EventsMax {
			l.kept = slices.Delete(l.kept, i, i+1)
			l.droppedAudit = l.droppedAudit || audit
		}
	}
}

// CompleteSince returns the time of the oldest audit event if older ones were dropped, and otherwise nil.
func (l *Log) CompleteSince() *time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	oldest := slices.IndexFunc(l.kept, func(v entry) bool { return v.audit })
	if !l.droppedAudit || oldest < 0 {
		return nil
	}
	return new(l.kept[oldest].At)
}

// After returns the listed events after an id, or all of them if the id is unknown.
func (l *Log) After(id string) []api.Event {
	l.mu.Lock()
	defer l.mu.Unlock()
	from, _ := l.locate(id)
	found := make([]api.Event, 0, len(l.kept)-from)
	for _, v := range l.kept[from:] {
		found = append(found, v.Event)
	}
	return found
}

// StreamAfter is like After, but includes the unlisted events, in order. changed is closed by the next event.
func (l *Log) StreamAfter(id string) (found []api.Event, changed <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	from, seen := l.locate(id)
	unlisted := l.unlisted
	for len(unlisted) > 0 && unlisted[0].number <= seen {
		unlisted = unlisted[1:]
	}
	for _, v := range l.kept[from:] {
		for len(unlisted) > 0 && unlisted[0].number < v.number {
			found = append(found, unlisted[0].Event)
			unlisted = unlisted[1:]
		}
		found = append(found, v.Event)
	}
	for _, v := range unlisted {
		found = append(found, v.Event)
	}
	return found, l.changed
}

// locate finds where a reader goes on whose last event had this id. from is the index in kept of its next listed event.
// seen is the highest event number that the reader has, so it still needs the unlisted events above that. Both are 0 if
// the id is unknown. The caller must hold mu.
func (l *Log) locate(id string) (from int, seen int64) {
	from = 1 + slices.IndexFunc(l.kept, func(v entry) bool { return v.ID == id })
	listed := from > 0
	text, fromThisProcess := strings.CutPrefix(id, l.prefix)
	if number, err := strconv.ParseInt(text, 10, 64); err == nil && fromThisProcess && !listed {
		// The event is unlisted or was dropped. kept may still have older events, which the reader has seen.
		for from < len(l.kept) && l.kept[from].number <= number {
			from++
		}
		return from, number
	}
	for i := range from {
		seen = max(seen, l.kept[i].number)
	}
	return from, seen
}
