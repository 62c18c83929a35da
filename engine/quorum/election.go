package quorum

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	tickEvery    = 100 * time.Millisecond
	silenceMax   = 1500 * time.Millisecond // without a new batch or promise, before others elect
	randomMax    = 500 * time.Millisecond  // more, which doubles with each promise that no batch followed
	doublingsMax = 3
	stepMax      = time.Second            // for the steps of an election, but for reading the state
	readMax      = time.Minute            // for that
	coldWait     = time.Second            // in which a leader that lives can stop a cold start
	yieldMax     = 200 * time.Millisecond // likewise, for another replica that begins one
	rivalPause   = 400 * time.Millisecond // see rivalAtWork; with a poll before and after it, still shorter than coldWait
	vainMax      = 4                      // elections without a batch, after which rivalPause has proved too short
	returnsEvery = time.Second            // at most so often a leader takes a new term to bring nodes back
	retryEvery   = 100 * time.Millisecond // likewise, while it has no quorum
	finishMax    = 250 * time.Millisecond // for an election of a replica that stops: one left half-done delays the next
	laggardsMax  = 20 * time.Millisecond  // see awaitLaggards
)

// run elects this replica whenever that is due.
func (r *Replica) run(ctx context.Context) {
	r.mu.Lock()
	r.random = rand.Float64()
	r.mu.Unlock()
	finishing, finish := context.WithCancel(context.Background())
	defer finish()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(finishMax, finish) })()
	for ctx.Err() == nil {
		if r.wait(ctx, time.Hour, r.due) && !r.yields(ctx) {
			r.campaign(finishing)
		}
	}
}

// yields lets another replica go first that begins a cold start a little earlier. Those that start at the same time would split the votes.
func (r *Replica) yields(ctx context.Context) bool {
	r.mu.Lock()
	cold := r.count(func(l *link) bool { return l.up && l.record.Remembers }) < r.quorum
	r.mu.Unlock()
	return cold && !r.cfg.Hasty && !r.goesFirst() && r.wait(ctx, rand.N(yieldMax), func() bool { return !r.due() })
}

// wait returns true as soon as cond holds, which is called with the lock, and false after most or at the end of ctx. Meanwhile
// the reign of this replica goes on.
func (r *Replica) wait(ctx context.Context, most time.Duration, cond func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	tick := time.NewTicker(tickEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		r.mu.Lock()
		r.tend()
		ok := cond()
		r.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-r.wake:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return false
}

// tend keeps the reign of this replica alive, or ends it. The lock is held.
func (r *Replica) tend() {
	t := r.reign
	if t == nil {
		return
	}
	switch {
	case r.count(r.obeysOther) >= r.quorum:
		t.end("a quorum of the nodes voted for another replica")
	case time.Since(t.lively) > commitsMax:
		t.end("a quorum of the nodes did not answer for " + commitsMax.String())
	case time.Since(t.written) >= beatEvery:
		t.write(nil, nil)
	}
}

// obeysOther says whether a node that remembers has promised a later leader than this replica. One that was emptied does not
// count: this replica may be the only one that knows what it had.
func (r *Replica) obeysOther(l *link) bool {
	return l.up && l.record.Remembers && l.record.Promised.Replica != r.cfg.ID && l.record.Promised.Term > r.reign.promise.Term
}

func (r *Replica) count(is func(*link) bool) (n int) {
	for _, l := range r.links {
		if is(l) {
			n++
		}
	}
	return n
}

// due decides whether this replica should start an election now. The lock is held.
func (r *Replica) due() bool {
	up := r.count(func(l *link) bool { return l.up })
	remember := r.count(func(l *link) bool { return l.up && l.record.Remembers })
	cold := remember < r.quorum
	if up < r.quorum || cold && r.count(r.needed)+r.count(r.mayBeForeign) > 0 {
		return false
	}
	triedInVain := r.newest.Term < r.asked
	if cold && triedInVain && r.count(r.rivalAtWork) > 0 { // rule: after one try, a replica leaves a busy rival alone
		return false
	}
	if t := r.reign; t != nil {
		return r.returning(t)
	}
	switch {
	case r.alone(), r.challengeDue():
		return true
	case r.count(r.missesSuspect) >= r.quorum: // rule: a leader whose port is closed is not waited for
		return true
	case !cold && r.breaksTie(): // rule: a split vote is repeated by one candidate
		return time.Since(r.campaigned) >= retryEvery
	case cold && r.ledLast(): // it alone may have the newest state
		return time.Since(r.campaigned) >= retryEvery
	case r.asked > 0 && r.count(r.othersSince) == 0: // it starts over
		return time.Since(r.campaigned) >= retryEvery
	case r.unfollowed == 0 && r.count(r.namesNobody) >= r.quorum && r.count(r.namesLeader) == 0: // the first start, or the leader has stopped
		return true
	}
	silence := silenceMax + time.Duration(r.random*float64(randomMax<<min(r.unfollowed, doublingsMax)))
	silent := func(l *link) bool { return l.up && l.polled.Sub(l.changed) >= silence } // this replica may have slept, and not the leader
	return r.count(silent) >= r.quorum
}

// needed says whether a cold start has to wait for the node: it may remember more than the others.
func (r *Replica) needed(l *link) bool { return !l.up && !slices.Contains(r.without, l.node.Name()) }

// mayBeForeign says whether a cold start has to wait for the node's hosts. If all nodes are empty, the hosts that have answered may have led
// to another store than the one that has the state.
func (r *Replica) mayBeForeign(l *link) bool {
	return l.up && l.record.Unheard != "" && r.count(func(l *link) bool { return l.up && l.record.Last != Last{} }) == 0
}

// othersSince says whether the node has promised another replica since this one last asked it.
func (r *Replica) othersSince(l *link) bool {
	return l.up && l.record.Promised.Replica != r.cfg.ID && l.record.Promised.Term >= r.asked
}

// rivalAtWork says whether the node has just taken another replica's promise, or a part of its reload. Two former leaders can each
// take their state for the newest, and would interrupt each other for ever.
func (r *Replica) rivalAtWork(l *link) bool {
	pause := rivalPause
	if l.record.Parts > 0 || r.unfollowed > vainMax { // parts of a large state take long, and the node shows the first only when it has arrived
		pause = answerMax
	}
	return r.othersSince(l) && l.polled.Sub(l.changed) < pause
}

func (r *Replica) namesNobody(l *link) bool { return l.up && l.record.Leader == "" }

// namesLeader says whether the node names a leader. One that lacks the newest batch may name an earlier one, which does not count.
func (r *Replica) namesLeader(l *link) bool {
	return l.up && l.record.Leader != "" && l.record.Last.Compare(r.newest) >= 0
}

// ledLast says whether this replica has the newest state that it knows of, from having led.
func (r *Replica) ledLast() bool {
	newest := r.history.newest()
	return newest != Last{} && newest.Compare(r.newest) >= 0
}

// returning decides whether the leader takes a new term because lost nodes can come back.
func (r *Replica) returning(t *Reign) bool {
	with := r.count(func(l *link) bool { return l.promised == t.promise.Term })
	lost := r.count(func(l *link) bool {
		elects := r.obeysOther(l) && time.Since(l.changed) < stepMax // let the other replica finish
		return l.up && l.promised != t.promise.Term && !elects
	})
	loading := r.count(func(l *link) bool { return l.loading })
	pause := returnsEvery
	if with < r.quorum {
		pause = retryEvery
	}
	return lost > 0 && loading == 0 && time.Since(r.campaigned) >= pause
}

// campaign is an election, from the promises to the first batch. It gives up when it cannot be won.
func (r *Replica) campaign(ctx context.Context) {
	defer r.withdraw()
	r.mu.Lock()
	r.chooseFormat()
	challenge, leader := r.challengeDue(), r.leader
	p := Promise{Term: r.nextTerm(), Replica: r.cfg.ID}
	r.asked, r.campaigned, r.random = p.Term, time.Now(), rand.Float64()
	first, rest := r.links, []*link(nil)
	if t := r.reign; t != nil { // the lost nodes first: the others are needed for writing
		first, rest = nil, nil
		for _, l := range r.links {
			if l.promised == t.promise.Term {
				rest = append(rest, l)
			} else {
				first = append(first, l)
			}
		}
	}
	r.mu.Unlock()

	r.askAll(first, p)
	if len(rest) > 0 {
		accepted := false
		r.wait(ctx, stepMax, func() bool {
			accepted = r.count(p.given) > 0
			return accepted || r.count(p.open) == 0
		})
		if !accepted {
			return
		}
		r.askAll(rest, p)
	}
	var voters []*link
	var cold bool
	r.wait(ctx, stepMax, func() bool {
		voters, cold = r.voters(p)
		return len(voters) > 0 || r.count(p.open) == 0
	})
	if len(voters) == 0 {
		return
	}
	if cold && !r.cfg.Hasty && !r.goesFirst() { // rule: a living leader can stop a cold start
		r.wait(ctx, coldWait, func() bool { return false })
	}
	if !r.confirmed(ctx, voters, p) { // rule: all still hold their promise
		return
	}
	if challenge {
		r.cfg.Log.Warn("no replica reaches the leader, so this one takes over", "leader", leader.Announce)
		r.mu.Lock()
		r.challenged = p.Term
		r.mu.Unlock()
	}
	r.takeOver(ctx, voters, p, cold)
}

// withdraw ends an election that was not won. Nodes that were away must not be asked for their promise in it when they return: they
// refuse an old term, and that breaks the connection which the next election needs.
func (r *Replica) withdraw() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reign != nil && r.reign.promise.Term == r.asked {
		return
	}
	for _, l := range r.links {
		select {
		case <-l.calls:
		default:
		}
	}
}

// nextTerm is larger than all terms that any node or this replica has seen, also before the nodes lost everything.
func (r *Replica) nextTerm() int64 {
	var clocks []int64
	for _, l := range r.links {
		clocks = append(clocks, l.record.Time.Unix())
	}
	slices.Sort(clocks)
	return max(r.promised+1, r.asked+1, r.newest.Term+1, clocks[len(clocks)/2])
}

func (r *Replica) askAll(links []*link, p Promise) {
	r.mu.Lock()
	for _, l := range links {
		l.asked = p.Term
	}
	r.mu.Unlock()
	for _, l := range links {
		l.ask(l.promise(p))
	}
}

func (p Promise) given(l *link) bool { return l.promised == p.Term }
func (p Promise) open(l *link) bool  { return l.up && l.asked == p.Term && l.promised != p.Term }

// voters returns the nodes that decide the election, once there are enough: a quorum that remembers, or else all nodes that a cold
// start needs. The lock is held.
func (r *Replica) voters(p Promise) (voters []*link, cold bool) {
	var given, remember []*link
	missing := 0
	for _, l := range r.links {
		if !p.given(l) {
			if !slices.Contains(r.without, l.node.Name()) {
				missing++
			}
			continue
		}
		given = append(given, l)
		if !l.remembers { // rule: a node that is out does not vote
			continue
		}
		remember = append(remember, l)
	}
	if len(remember) >= r.quorum {
		return remember, false
	}
	if missing > 0 { // rule: a cold start needs all nodes
		return nil, false
	}
	if len(given) < r.quorum {
		return nil, false
	}
	return given, true
}

// goesFirst says whether a cold start need not wait for a living leader, because that is this replica, or there is no other.
func (r *Replica) goesFirst() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ledLast() || r.alone()
}

func (r *Replica) alone() bool { return len(r.links) == 1 && r.links[0].record.Alone }

// confirmed is step 2: it asks all voters whether they still hold their promise. From now on no other node that is out may join.
func (r *Replica) confirmed(ctx context.Context, voters []*link, p Promise) bool {
	r.mu.Lock()
	r.sealed = p.Term
	r.mu.Unlock()
	for _, l := range voters {
		l.ask(l.confirm(p))
	}
	confirmed := false
	r.wait(ctx, stepMax, func() bool {
		lost := slices.ContainsFunc(voters, func(l *link) bool { return !p.given(l) })
		confirmed = !lost && !slices.ContainsFunc(voters, func(l *link) bool { return l.confirmed != p.Term })
		return lost || confirmed
	})
	return confirmed
}

// takeOver makes the newest state of the voters the history of this replica, its own if that contains it, or what it reads from a
// node, and rules with it.
func (r *Replica) takeOver(ctx context.Context, voters []*link, p Promise, cold bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reading = p
	defer func() { r.reading = Promise{} }()
	best := slices.MaxFunc(voters, func(a, b *link) int {
		if c := a.last.Compare(b.last); c != 0 || a.remembers == b.remembers {
			return c
		}
		if a.remembers { // the other may have holes
			return 1
		}
		return -1
	})
	base, at := best.last, best.at // the leader's clock showed base.Clock, at least, when Config.Now was at
	own := r.history.newest()
	_, known := r.history.after(base)
	if cold {
		// If the nodes once lost everything and promised a term twice, the state that looks newest may not be.
		for _, l := range voters {
			_, ours := r.history.after(l.last)
			if !ours { // rule: the pause after a cold start covers the leases of a state that it replaces
				r.longest = max(r.longest, l.record.Longest)
			}
		}
		known = own.Compare(base) >= 0
	}
	if r.reign != nil && (cold || !known) {
		r.reign.end("its state was not the newest, or the nodes have lost theirs")
	}
	if known {
		base, at = own, r.cfg.Now()
	} else {
		r.mu.Unlock()
		var read *history
		best.ask(best.read(p, func(h *history) { read = h }))
		r.wait(ctx, readMax, func() bool { return read != nil || !p.given(best) || best.damage != nil })
		r.mu.Lock()
		if read == nil {
			return
		}
		r.history, read.before = read, base
	}
	if base == (Last{}) {
		if err := r.seed(ctx, voters); err != nil {
			r.fail(err)
			return
		}
		at = r.cfg.Now()
	}
	if cold { // rule: all nodes are reloaded after a cold start, as none has this batch
		r.history = newHistory(r.history.state, Last{Term: p.Term, Number: base.Number, Clock: base.Clock})
	}
	r.rule(p, base, at, cold)
}

// seed makes the first state of a cluster, unless there was one that is damaged. The lock is held, but not during Config.Seed.
func (r *Replica) seed(ctx context.Context, voters []*link) error {
	if err := noSoundCopy(voters); err != nil || r.cfg.Seed == nil || r.newest != (Last{}) {
		return err
	}
	r.mu.Unlock()
	state, err := r.cfg.Seed(ctx)
	r.mu.Lock()
	if state != nil {
		r.history = newHistory(state, Last{})
	}
	return err
}
