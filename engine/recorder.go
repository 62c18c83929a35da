package engine

import (
	"cmp"
	"context"
	"encoding/json"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/internal/history"
	"github.com/permitd/permitd/engine/internal/storage"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// This file records the lease history without slowing grants. Ended leases are queued, and stored together after
// saveAfter. If the leader fails before that, the next one reports a gap in the history.

// ActsPrefix begins the keys of the audit log, which records what operators did. Use them only from format 3 on.
const ActsPrefix = "h/a/"

const (
	timelineKey = "h/timeline"
	// unsavedKey has the time at which the oldest lease ended that is not stored yet. It is written in the batch that
	// ends that lease, and a new leader that finds it knows that the history has a gap. With the time of the last save
	// instead, an idle leader would have to keep saving, or every crash would report a gap.
	unsavedKey = "h/unsaved"

	saveAfter = 3 * time.Second
	// lastSaveTimeout is how long flush waits for a save.
	lastSaveTimeout = time.Second
	// drainAt is the length of the queue at which the recorder's goroutine empties it.
	drainAt = 1024
	// recordingMax limits the queue. Beyond it the queued leases are dropped, and become a gap in the history.
	recordingMax = 200_000
)

// recorder keeps the lease history of one reign. The leader's loop only queues the leases that end. A goroutine of the
// recorder encodes them, stores them and answers queries.
type recorder struct {
	leader *leader
	jobs   chan func()
	first  chan struct{} // first signals that the queue has got its first lease. Its capacity is 1.
	full   chan struct{} // full signals that the queue has drainAt leases. Its capacity is 1.

	// Only the leader's loop uses these fields.
	timeline history.Timeline
	queue    []leaseSpan
	unsaved  bool // unsaved says that unsavedKey is set.
	steps    []func(now time.Duration)

	// Only the recorder's goroutine uses these fields.
	log     func() *history.Log // log loads the history on first use.
	spare   []leaseSpan
	changed bool // changed says that the log has changed since the last save.
}

// leaseSpan is a lease with its wall times.
type leaseSpan struct {
	lease           *semaphore.Lease
	start, end      time.Time
	outcome, reason string
}

// entry describes the permits of the lease's semaphore i.
func (s *leaseSpan) entry(i int) HistoryEntry {
	l := s.lease
	p := &s.lease.Permits[i]
	return HistoryEntry{
		Semaphore: p.Semaphore,
		ID:        l.ID,
		FirstID:   l.FirstID,
		Fence:     l.Fence,
		Slots:     p.Slots,
		SlotNames: p.SlotNames,
		Share:     p.Share,
		Cost:      p.Cost,
		Holder:    l.Holder.Name,
		Principal: l.Holder.Principal,
		Address:   l.Holder.Address,
		Waited:    l.Waited,
		Start:     s.start,
		End:       s.end,
		Outcome:   s.outcome,
		Revoked:   l.Revoked,
		Reason:    cmp.Or(s.reason, l.RevokeReason),
	}
}

// newRecorder takes over the history in the state with which the reign began.
func newRecorder(l *leader) *recorder {
	var records []Entry
	for key, value := range l.values {
		if strings.HasPrefix(key, history.Prefix) {
			records = append(records, Entry{Key: key, Value: value})
		}
	}
	r := &recorder{
		leader: l, jobs: make(chan func()), first: make(chan struct{}, 1), full: make(chan struct{}, 1),
		log: sync.OnceValue(func() *history.Log { return history.Load(records) }),
	}
	if json.Unmarshal([]byte(l.values[timelineKey]), &r.timeline) != nil {
		r.timeline = history.Timeline{} // The history counts as complete from now on.
	}
	clock, wall := l.reign.Clock(), time.Now()
	if from, err := time.Parse(time.RFC3339, l.values[unsavedKey]); err == nil {
		r.timeline.AddGap(from, wall)
		r.markUnsaved()
	} else if l.values[quorum.KeyIncomplete] != "" && !r.timeline.Began.IsZero() {
		r.timeline.AddGap(r.timeline.Wall(clock), wall)
	}
	r.timeline.Sync(clock, wall)
	r.putTimeline()
	return r
}

// put adds a small record to the batch of this round. Like the methods down to endRound, it runs in the leader's loop.
func (r *recorder) put(key, value string) {
	if r.leader.reign.Format() >= storage.FormatHistory {
		r.leader.entries = append(r.leader.entries, Entry{Key: key, Value: value})
	}
}

func (r *recorder) putTimeline() {
	value, _ := json.Marshal(&r.timeline) // Numbers and present times always marshal.
	r.put(timelineKey, string(value))
}

// markUnsaved records that all ended leases are stored but those in the queue.
func (r *recorder) markUnsaved() {
	r.unsaved = len(r.queue) > 0
	if r.unsaved {
		r.put(unsavedKey, r.queue[0].end.UTC().Format(time.RFC3339Nano))
	} else {
		r.put(unsavedKey, "")
	}
}

// setGrantedAt gives a lease the same time of grant as the history has. A waiter that was revoked has no grant, and
// gets the present time.
func (r *recorder) setGrantedAt(info *LeaseInfo) {
	if info.Fence == 0 {
		info.GrantedAt = time.Now()
		return
	}
	info.GrantedAt = r.timeline.Wall(info.Granted)
}

// syncClock updates the timeline, which maps the leader's clock to wall time, when the two have drifted apart.
func (r *recorder) syncClock(now time.Duration) {
	if !r.timeline.Drifted(now, time.Now()) {
		return
	}
	// The loop may have paused between the two readings above, so both clocks are read again.
	clock, wall := r.leader.reign.Clock(), time.Now()
	if r.timeline.Drifted(clock, wall) {
		r.timeline.Sync(now, wall.Add(now-clock))
		r.putTimeline()
	}
}

func (r *recorder) ended(now time.Duration, e *semaphore.Ended) {
	span := leaseSpan{
		lease:   e.Lease,
		start:   r.timeline.Wall(e.Lease.Granted),
		end:     r.timeline.Wall(now),
		outcome: e.Why,
		reason:  e.Reason,
	}
	if span.start.After(span.end) { // The wall clock was set back.
		span.start = span.end
	}
	if len(r.queue) == recordingMax {
		r.timeline.AddGap(r.queue[0].end, span.end)
		r.putTimeline()
		r.queue = nil
	}
	r.queue = append(r.queue, span)
	switch len(r.queue) {
	case 1:
		notify(r.first)
	case drainAt:
		notify(r.full)
	}
	if !r.unsaved {
		r.markUnsaved()
	}
	if onEnded := r.leader.cfg.Ended; onEnded != nil {
		for i := range e.Lease.Permits {
			entry := span.entry(i)
			entry.OverLimit = e.Lease.OverLimit
			entry.Unpaid = e.Lease.Permits[i].Unpaid
			r.leader.afterCommit.callbacks = append(r.leader.afterCommit.callbacks, func() { onEnded(entry) })
		}
	}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// shrunk records the slots that a lease gave back when it kept only some. Its cost is recorded at its end.
func (r *recorder) shrunk(now time.Duration, before semaphore.Lease, keepPermits int) {
	if p := before.Permits[0]; keepPermits < p.Weight {
		p.Slots = p.Slots.Minus(p.Slots.Lowest(keepPermits))
		p.SlotNames = p.SlotNames[min(keepPermits, len(p.SlotNames)):]
		p.Cost = nil
		p.Unpaid = nil
		before.Permits = []Permits{p}
		r.ended(now, &semaphore.Ended{Lease: &before, Why: "shrunk"})
	}
}

// endRound runs the recorder's steps. Only now is each lease either held or queued.
func (r *recorder) endRound(now time.Duration) {
	for _, step := range r.steps {
		step(now)
	}
	r.steps = nil
}

// run is the recorder's goroutine. It returns when the reign is over, which is also the only error of drain and save.
func (r *recorder) run() {
	var due <-chan time.Time
	for {
		select {
		case <-r.first:
			if due == nil {
				due = time.After(saveAfter)
			}
		case <-r.full:
			_ = r.drain(nil)
		case <-due:
			due = nil
			err := r.save()
			if err == nil && r.changed && r.leader.reign.Format() >= storage.FormatHistory {
				due = time.After(saveAfter) // The save is retried until the nodes have room.
			}
		case job := <-r.jobs:
			job()
		case <-r.leader.reign.Done():
			return
		}
	}
}

// submit hands a job to the recorder's goroutine, unless ctx or the reign ends first.
func (r *recorder) submit(ctx context.Context, job func()) {
	select {
	case r.jobs <- job:
	case <-ctx.Done():
	case <-r.leader.reign.Done():
	}
}

// inLoop runs a step at the end of a round of the leader's loop, and waits until it calls done.
func (r *recorder) inLoop(step func(now time.Duration, done func())) error {
	_, err := awaitCallback(context.Background(), r.leader.reign.Done(), func(done func(struct{}, error)) {
		r.leader.push(inboxItem{step: func(time.Duration) {
			r.steps = append(r.steps, func(now time.Duration) { step(now, func() { done(struct{}{}, nil) }) })
		}})
	})
	return err
}

// drain moves the queue into the log. also, if not nil, runs in the leader's loop at the instant when the queue is
// taken.
func (r *recorder) drain(also func(now time.Duration)) error {
	spans := r.spare
	r.spare = nil
	err := r.inLoop(func(now time.Duration, done func()) {
		spans, r.queue = r.queue, spans
		if also != nil {
			also(now)
		}
		done()
	})
	if err != nil {
		return err
	}
	for _, span := range spans {
		for i := range span.lease.Permits {
			entry := span.entry(i)
			r.log().Add(&entry)
		}
		r.changed = true
	}
	if len(spans) <= 4*drainAt {
		clear(spans)
		r.spare = spans[:0]
	}
	return nil
}

func (r *recorder) canStore() bool {
	return r.leader.reign.Format() >= storage.FormatHistory && !r.leader.reign.LowMemory()
}

// save stores the leases that have ended, one batch at a time, so that grants pass in between.
func (r *recorder) save() error {
	if err := r.drain(nil); err != nil || !r.changed {
		return err
	}
	r.log().Trim(time.Now())
	if !r.canStore() {
		return nil
	}
	for batch := range r.log().Changes() {
		if err := r.commit(func() { r.leader.entries = append(r.leader.entries, batch...) }); err != nil {
			return err
		}
	}
	r.changed = false
	return r.commit(r.markUnsaved)
}

// commit runs change in the leader's loop, and waits until a quorum has the batch of that round.
func (r *recorder) commit(change func()) error {
	return r.inLoop(func(_ time.Duration, done func()) {
		change()
		r.leader.afterCommit.callbacks = append(r.leader.afterCommit.callbacks, done)
	})
}

// flush saves before a handover. If that fails, the next leader reports a gap.
func (r *recorder) flush() {
	ctx, cancel := context.WithTimeout(context.Background(), lastSaveTimeout)
	defer cancel()
	r.submit(ctx, func() {
		_ = r.save()
		cancel()
	})
	select {
	case <-ctx.Done():
	case <-r.leader.reign.Done():
	}
}

// windDown stores the whole history. The caller must end the reign next: from now on this leader leaves commands
// unanswered, so that no more leases end, and the replicas repeat them to the next leader.
func (l *leader) windDown() {
	l.recorder.flush() // This stores most of it while grants go on.
	l.windingDown.Store(true)
	l.recorder.flush()
}
