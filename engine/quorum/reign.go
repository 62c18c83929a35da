package quorum

import (
	"cmp"
	"crypto/rand"
	"maps"
	"slices"
	"strconv"
	"time"
)

const (
	beatEvery  = 400 * time.Millisecond // a leader that has nothing to write writes an empty batch; with tickEvery, 500 ms
	commitsMax = 2 * time.Second        // a leader without a commit for so long gives up
)

// Reign is the time for which this replica leads. It goes on in a new term when a lost node comes back. Safe for concurrent use.
type Reign struct {
	r        *Replica
	begin    int64 // the term in which the reign began
	format   int
	why      string
	state    map[string]string
	announce string
	ahead    time.Duration // of the leader's clock, compared with Config.Now
	wake     chan struct{} // a batch was committed, or the reign is over
	done     chan struct{}

	// Guarded by Replica.mu.
	promise   Promise
	first     int64     // number of the first batch of the present term
	written   time.Time // when the newest batch was made
	lively    time.Time // when a batch was committed or a part of a reload arrived
	busyPoll  time.Time // when a poll last went ahead of a waiting write
	committed int64     // the newest batch that a quorum has
	waiting   []waiter  // in order
	leads     bool      // the first batch is committed
	resigned  bool      // the last batch is written
	ended     bool
	solo      bool // see SetSolo
	rests     time.Duration
}

// waiter waits for a batch to be committed.
type waiter struct {
	number int64
	tell   func()
}

// Term is the present term.
func (t *Reign) Term() int64 {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	return t.promise.Term
}

// Time is the wall clock of the nodes: their median, so that one wrong clock does not count.
func (t *Reign) Time() time.Time {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	clocks := make([]time.Time, len(t.r.links))
	for i, l := range t.r.links {
		if !l.polled.IsZero() {
			clocks[i] = l.record.Time.Add(time.Since(l.polled))
		}
	}
	slices.SortFunc(clocks, time.Time.Compare)
	return clocks[len(clocks)/2]
}

// Why says what the election was for: the leader before had stopped (handover), it was silent or unreachable, or the nodes had lost
// their state or never had one (cold_start).
func (t *Reign) Why() string { return t.why }

// State is the state as the reign began. It belongs to the caller.
func (t *Reign) State() map[string]string { return t.state }

// RestsUntil is the time on the leader's clock before which nothing may be granted, because leases may have been forgotten;
// 0 if there is no such time.
func (t *Reign) RestsUntil() time.Duration {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	return t.rests
}

// EndRest makes RestsUntil 0. That holds for later leaders, too, once a batch written after it is committed.
func (t *Reign) EndRest() {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	t.rests = 0
	t.write([]Entry{{KeyRests, ""}}, nil)
}

// ReplaceSecret stores another Replica.Secret, a word without spaces, and ends the reign: replicas learn a secret with their leader.
// It returns when the reign is over, and reports whether the secret is known to be committed.
func (t *Reign) ReplaceSecret(secret string) (committed bool) {
	t.Write([]Entry{{KeySecret, secret}}, func() {
		t.r.mu.Lock()
		defer t.r.mu.Unlock()
		committed = true
		t.end("the signing secret is being replaced")
		poke(t.r.wake)
	})
	<-t.done
	return committed
}

// Full reports that there is no quorum without nodes that are at their memory limit. Writes work, but the state should not grow.
func (t *Reign) Full() bool {
	r := t.r
	r.mu.Lock()
	defer r.mu.Unlock()
	full := r.count(func(l *link) bool { return l.up && l.record.Full })
	return full > 0 && r.count(func(l *link) bool { return l.up })-full < r.quorum
}

// LowMemory reports that a node is at or near its memory limit.
func (t *Reign) LowMemory() bool {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	return t.r.count(func(l *link) bool { return l.up && (l.record.Full || l.record.LowMemory) }) > 0
}

// Clock is the leader's clock. It is never ahead of that of an earlier leader.
func (t *Reign) Clock() time.Duration { return t.r.cfg.Now() + t.ahead }

// Done is closed when the reign is over. No committed function is called after that.
func (t *Reign) Done() <-chan struct{} { return t.done }

// Write sends a batch to the nodes; an empty one counts too. It never blocks. committed, if not nil, is called once a quorum has
// the batch, in the order of the writes and one at a time; it must not block, and may call Write. The batch must not be changed
// any more. All of it becomes part of the state, or nothing. After the end of the reign Write does nothing.
func (t *Reign) Write(batch []Entry, committed func()) {
	t.r.mu.Lock()
	defer t.r.mu.Unlock()
	t.write(batch, committed)
}

func (t *Reign) write(batch []Entry, committed func()) {
	if t.ended || t.resigned {
		return
	}
	last := Last{Term: t.promise.Term, Number: t.r.history.newest().Number + 1, Clock: t.Clock()}
	t.r.history.add(last, batch)
	t.written = time.Now()
	if committed != nil {
		t.waiting = append(t.waiting, waiter{last.Number, committed})
	}
	for _, l := range t.r.links {
		if l.promised == t.promise.Term {
			poke(l.wake)
		}
	}
}

// commit finds out which batches a quorum has by now. The lock is held.
func (t *Reign) commit() {
	acknowledged := make([]int64, 0, 16)
	for _, l := range t.r.links {
		if l.promised == t.promise.Term {
			acknowledged = append(acknowledged, l.acknowledged)
		}
	}
	if len(acknowledged) < t.r.quorum {
		return
	}
	slices.Sort(acknowledged)
	number := acknowledged[len(acknowledged)-t.r.quorum]
	if number < t.first { // rule: old batches do not commit by themselves
		return
	}
	if number <= t.committed {
		return
	}
	t.committed = number
	t.lively = time.Now()
	poke(t.wake)
}

// run tells those who wait for batches once they are committed, until the reign is over.
func (t *Reign) run() {
	defer close(t.done)
	var told []waiter
	for range t.wake {
		t.r.mu.Lock()
		n := 0
		for n < len(t.waiting) && t.waiting[n].number <= t.committed {
			n++
		}
		told = append(told[:0], t.waiting[:n]...)
		t.waiting = slices.Delete(t.waiting, 0, n)
		ended := t.ended
		t.r.mu.Unlock()
		if ended {
			return
		}
		for _, w := range told {
			w.tell()
		}
		clear(told) // it may hold on to much
	}
}

// end ends the reign. The lock is held.
func (t *Reign) end(why string) {
	if t.ended {
		return
	}
	if t.leads {
		t.r.cfg.Log.Info("this replica is no longer the leader", "term", t.promise.Term, "reason", why)
	}
	t.ended = true
	t.waiting = nil
	t.r.reign = nil
	t.r.follow()
	poke(t.wake)
}

// rule begins or continues the reign of this replica in a new term, with the state that its history has. The leader's clock showed
// base.Clock at the time at of Config.Now. The lock is held.
func (r *Replica) rule(p Promise, base Last, at time.Duration, cold bool) {
	t := r.reign
	fresh := t == nil
	if fresh {
		t = &Reign{r: r, begin: p.Term, ahead: base.Clock - at, lively: time.Now(), wake: make(chan struct{}, 1), done: make(chan struct{})}
		r.reign = t
		t.announce = r.cfg.Announce
		if r.cfg.AnnounceFunc != nil {
			t.announce = r.cfg.AnnounceFunc()
		}
		t.format = parseLabel(r.cluster.Name).format
		for _, l := range r.links {
			l.scrubAt = time.Now().Add(scrubAfter)
		}
		switch {
		case cold:
			t.why = "cold_start"
		case r.challenged == p.Term:
			t.why = "unreachable"
		case r.count(r.namesNobody) >= r.quorum:
			t.why = "handover"
		default:
			t.why = "silence"
		}
	}
	t.promise = p
	t.first = r.history.newest().Number + 1
	var first []Entry
	if fresh {
		var pause time.Duration
		if cold && (base != Last{} || r.newest != Last{}) { // rule: no grants for a while after a cold start
			pause, first = r.allowForLoss()
		}
		t.rests = r.rests(t.Clock(), pause)
		r.secret = cmp.Or(r.history.state[KeySecret], r.secret, rand.Text())
		first = append(first, Entry{KeyRests, milliseconds(t.rests)}, Entry{KeySecret, r.secret})
	}
	first = append(first, t.leaderEntry())
	if !fresh {
		t.write(first, nil)
		return
	}
	t.write(first, t.lead)
	t.state = maps.Clone(r.history.state)
	r.work.Go(t.run)
}

// lead begins to serve, once the nodes have shown that they take writes.
func (t *Reign) lead() {
	t.upgradeEmbedded()
	r := t.r
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.ended {
		return
	}
	r.cfg.Log.Info("this replica leads", "term", t.promise.Term, "reason", t.why, "rests", max(0, t.rests-t.Clock()))
	t.leads = true
	r.follow()
	before := r.led
	led := make(chan struct{})
	r.led = led
	r.work.Go(func() {
		<-before
		defer close(led)
		r.cfg.Lead(t)
	})
}

// allowForLoss returns the pause after leases may have been forgotten, which is the longest TTL that is known, and the entries that
// record the loss. That TTL is among them, so that other replicas pause as well if the nodes forget again.
func (r *Replica) allowForLoss() (pause time.Duration, entries []Entry) {
	longest := max(r.longest, duration(r.history.state[KeyLongest]))
	entries = []Entry{{KeyLongest, milliseconds(longest)}}
	if most := r.cfg.RecoveryPauseMax; most != nil {
		r.cfg.Log.Warn("recent grants may be lost, and with --recovery-pause-max budgets keep their balances: what those grants cost can be spent again")
		return min(longest, *most), entries
	}
	return longest, append(entries, Entry{KeyIncomplete, "1"})
}

// rests returns until when nothing may be granted: for pause from clock on, or longer if the state says so. 0: grants may begin now.
func (r *Replica) rests(clock, pause time.Duration) time.Duration {
	until := max(duration(r.history.state[KeyRests]), clock+pause)
	if until <= clock {
		return 0
	}
	return until
}

func duration(milliseconds string) time.Duration {
	n, _ := strconv.ParseInt(milliseconds, 10, 64)
	return time.Duration(n) * time.Millisecond
}

// milliseconds rounds up; "" for 0.
func milliseconds(d time.Duration) string {
	if d == 0 {
		return ""
	}
	return strconv.FormatInt(int64((d+time.Millisecond-1)/time.Millisecond), 10)
}
