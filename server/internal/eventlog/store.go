package eventlog

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/api"
)

// This file stores the audit log, which mainly has what operators did, such as a resize. Other events are only in
// memory, but audit events are also written to the nodes, so that the next leader can list them too. They are stored
// under engine.ActsPrefix, in a ring of EventsMax records in which the newest overwrites the oldest.

const (
	// auditCountKey has the number of all audit events that were ever stored.
	auditCountKey       = engine.ActsPrefix + "count"
	auditEventsPerBatch = 25
	// TextMax is how many characters of a reason or a definition are stored. The server's log has the whole text.
	TextMax = 2000
)

// auditRecord is an audit event in the storage format. Number counts from 0, across all leaders.
type auditRecord struct {
	Number int       `json:"number"`
	Event  api.Event `json:"event"`
}

// auditStore lets only one goroutine at a time load or save the audit log.
type auditStore struct {
	// lock is a mutex in the form of a channel with capacity 1. It is held while the store waits for the engine.
	lock chan struct{}
	// term is the term in which the audit log was last loaded.
	term int64
}

// Load adds the stored audit events to the events in memory, once in each term.
func (l *Log) Load() error {
	l.audit.lock <- struct{}{}
	defer func() { <-l.audit.lock }()
	leader, _ := l.engine.Leader()
	if leader.Term == l.audit.term {
		return nil
	}
	values, err := l.engine.Read(l.ctx, engine.ActsPrefix)
	if err != nil {
		return err
	}
	var stored []auditRecord
	for key, value := range values {
		var record auditRecord
		if key != auditCountKey && json.Unmarshal([]byte(value), &record) == nil {
			stored = append(stored, record)
		}
	}
	slices.SortFunc(stored, func(a, b auditRecord) int { return cmp.Compare(a.Number, b.Number) })
	l.merge(stored)
	l.audit.term = leader.Term
	return nil
}

// save writes the unsaved audit events to the nodes, and waits for that. They stay unsaved for a later call if
// the write fails or the nodes are out of memory.
func (l *Log) save() {
	if l.engine.Full() {
		return
	}
	l.audit.lock <- struct{}{}
	defer func() { <-l.audit.lock }()
	for batch := range slices.Chunk(l.unsavedAuditEvents(), auditEventsPerBatch) {
		err := l.engine.Change(l.ctx, func(read func(string) string) (entries []engine.Entry, _ error) {
			count, _ := strconv.Atoi(read(auditCountKey)) // A missing count is 0.
			for _, v := range batch {
				// Strings and numbers cannot fail.
				value, _ := json.Marshal(auditRecord{Number: count, Event: v.Event})
				key := engine.ActsPrefix + strconv.Itoa(count%EventsMax)
				entries = append(entries, engine.Entry{Key: key, Value: string(value)})
				count++
			}
			return append(entries, engine.Entry{Key: auditCountKey, Value: strconv.Itoa(count)}), nil
		})
		if err != nil {
			return
		}
		l.savedUpTo.Store(batch[len(batch)-1].number)
	}
}

// Sync stores the audit events that could not be stored when they happened, and loads those of earlier leaders.
// The leader calls it regularly, so after an error the next call tries again.
func (l *Log) Sync() {
	l.Flush()
	_ = l.Load()
}

// Flush stores the audit events that are not stored yet, and waits for that.
func (l *Log) Flush() {
	if len(l.unsavedAuditEvents()) > 0 {
		l.save()
	}
}

func (l *Log) unsavedAuditEvents() (unsaved []entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	saved := l.savedUpTo.Load()
	for i := range l.kept {
		if v := &l.kept[i]; v.audit && v.number > saved {
			unsaved = append(unsaved, *v)
		}
	}
	return unsaved
}

// merge inserts the stored events that are not yet in memory, each at its time. It keeps the order within both
// lists, even if the clocks of two leaders differed.
func (l *Log) merge(stored []auditRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(stored) > 0 && stored[0].Number > 0 { // The ring has overwritten its first record.
		l.droppedAudit = true
	}
	known := map[string]bool{}
	for _, v := range l.kept {
		known[v.ID] = true
	}
	var merged []entry
	rest := l.kept
	for _, a := range stored {
		if known[a.Event.ID] {
			continue
		}
		for len(rest) > 0 && rest[0].At.Before(a.Event.At) {
			merged = append(merged, rest[0])
			rest = rest[1:]
		}
		known[a.Event.ID] = true
		merged = append(merged, entry{Event: a.Event, audit: true})
	}
	l.kept = slices.Concat(merged, rest)
	const audit = true
	l.trim(audit)
}
