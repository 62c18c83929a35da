package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

const (
	pingEvery   = time.Second      // how often the leader is asked for its clock
	checkWithin = 10 * time.Second // after a change of leader, until all leases that are kept were renewed
)

// link takes commands to the leader. It never blocks.
type link interface{ command(command) }

// clients are the requests of one replica's clients. They outlive leaders: what is not answered when a leader is gone is asked
// of the next one.
type clients struct {
	now    func() time.Duration
	secret func() string

	mu         sync.Mutex // guards what follows, and is held while requests are told something
	link       link       // nil: there is no leader now
	term       int64      // of the leader that link goes to, or went to last
	connects   chan struct{}
	leaderless bool        // there has been none for leaderlessMax
	giveUp     *time.Timer // sets leaderless
	pinger     *time.Timer
	closed     bool
	clock      clock
	n          int64               // of the last command
	calls      map[int64]*call     // that are not answered
	kept       map[string]*Request // by lease ID: what this replica renews
}

// call is a command that is not answered yet.
type call struct {
	command command
	asked   time.Duration // when it was sent first
	sent    time.Duration // to the present leader
	// done is called with the answer, or with err if there will be none; for an acquire, with each answer. nil if nobody waits.
	done func(a *answer, err error)
}

// again is the command as it is repeated: a request has waited for a part of its time.
func (c *call) again(now time.Duration) command {
	repeated := c.command
	if a := repeated.Acquire; a != nil {
		repeated.Acquire = new(*a)
		repeated.Acquire.Wait = max(0, a.Wait-(now-c.asked))
	}
	return repeated
}

func (c *clients) open(now func() time.Duration, secret func() string) {
	c.now, c.secret = now, secret
	c.connects, c.calls, c.kept = make(chan struct{}), map[int64]*call{}, map[string]*Request{}
	c.giveUp = time.AfterFunc(leaderlessMax, c.isLeaderless)
	c.pinger = time.AfterFunc(pingEvery, c.ping)
}

// connect sends what is not answered to the leader of a term, and from now on all that comes, unless a later leader is known.
func (c *clients) connect(l link, term int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || term < c.term {
		return
	}
	c.giveUp.Stop()
	c.link, c.term, c.leaderless = l, term, false
	now := c.now()
	for _, n := range slices.Sorted(maps.Keys(c.calls)) {
		c.calls[n].sent = now
		l.command(c.calls[n].again(now))
	}
	for _, r := range c.kept { // the end of a lease is told once, and may have been missed
		if r.lease.TTL/3 > checkWithin {
			r.renewAfter(rand.N(checkWithin))
		}
	}
	close(c.connects)
	c.connects = make(chan struct{})
}

func (c *clients) disconnect(l link) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.link == l {
		c.link = nil
		c.giveUp.Reset(leaderlessMax)
	}
}

// connected waits for a leader.
func (c *clients) connected(ctx context.Context) error {
	for {
		c.mu.Lock()
		there, connects := c.link != nil, c.connects
		c.mu.Unlock()
		if there {
			return nil
		}
		select {
		case <-connects:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isLeaderless ends everything that waits for an answer. Releases are still repeated to the next leader.
func (c *clients) isLeaderless() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.link == nil && !c.closed {
		c.leaderless = true
		c.endAll(ErrNoLeader)
	}
}

// close ends everything, and every later request, with ErrClosed.
func (c *clients) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	c.giveUp.Stop()
	c.pinger.Stop()
	c.endAll(ErrClosed)
}

func (c *clients) endAll(err error) {
	for _, n := range slices.Sorted(maps.Keys(c.calls)) {
		call := c.calls[n]
		if call == nil || call.done == nil {
			continue
		}
		done := call.done
		call.done = nil
		if call.command.Release == nil {
			delete(c.calls, n)
		}
		done(nil, err)
	}
	for _, r := range c.kept {
		r.end(Event{Failed: err})
	}
}

// call asks the leader. mu is held.
func (c *clients) call(command command, done func(*answer, error)) int64 {
	if done != nil && (c.leaderless || c.closed) {
		err := ErrNoLeader
		if c.closed {
			err = ErrClosed
		}
		done(nil, err)
		return 0
	}
	c.n++
	command.N = c.n
	now := c.now()
	c.calls[c.n] = &call{command, now, now, done}
	if c.link != nil {
		c.link.command(command)
	}
	return c.n
}

// hear takes in answers of the leader.
func (c *clients) hear(answers []answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.now()
	for i := range answers {
		a := &answers[i]
		if a.Lost != nil {
			if r := c.kept[a.Lost.ID]; r != nil && r.lease.Attach <= a.Lost.Attach {
				r.end(Event{Lost: a.Lost.Why, Reason: a.Lost.Reason})
			}
			continue
		}
		call := c.calls[a.N]
		if call == nil {
			continue // it was answered before, or nobody waits any more
		}
		c.clock.learn(call.sent, now, a.Clock)
		if a.Waiting == nil {
			delete(c.calls, a.N)
		}
		if call.done != nil {
			call.done(a, nil)
		}
	}
}

// ping asks the leader for its clock, so that validities are told well.
func (c *clients) ping() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return
	}
	if c.link != nil {
		c.call(command{Ping: true}, nil)
	}
	c.pinger.Reset(pingEvery)
}

// clock bounds what the leader's clock shows by now: an answer may be read late.
type clock struct {
	ahead time.Duration // of this machine's clock, at most
	at    time.Duration // when that was learned; 0: never
}

// learn takes in that the leader's clock showed a time after a command was sent.
func (c *clock) learn(sent, now, shown time.Duration) {
	if ahead := shown - sent; c.at == 0 || ahead < c.latest(now)-now || shown > c.latest(now) { // that is another cluster's
		c.ahead, c.at = ahead, now
	}
}

// latest is the latest time that the leader's clock may show now; clocks drift apart by a thousandth at most. 0: no leader has answered yet.
func (c *clock) latest(now time.Duration) time.Duration {
	if c.at == 0 {
		return 0
	}
	return now + c.ahead + (now-c.at)/1000
}

// told is a lease as its holder hears of it. mu is held.
func (c *clients) told(l *semaphore.Lease) *Lease {
	t := &Lease{Lease: *l, Secret: leaseString(c.secret(), l.ID), Validity: Never, RenewAfter: Never}
	t.Clock = c.clock.latest(c.now())
	if l.End != Never {
		left := l.End - t.Clock
		t.Validity = max(0, left-left/20-validityMargin) // for the drift of clocks, and the way of the message
		t.RenewAfter = l.TTL / 3
	}
	return t
}

const validityMargin = 250 * time.Millisecond

// Request is a request for a lease, and the lease that came of it. It ends with an event that says so, or by one of its methods;
// nothing is told once they return.
type Request struct {
	clients *clients
	tell    func(Event)
	keep    bool

	// What follows is guarded by clients.mu.
	acquire *semaphore.Acquire // nil: it attaches to a lease
	n       int64              // of the command that is not answered; 0: none was sent
	lease   *semaphore.Lease   // nil: none yet
	renewal *time.Timer
	over    bool
}

// Ask asks for a lease. What becomes of it is told in order, one call at a time, the first perhaps before Ask returns. tell is
// called under locks of the engine: it must not block, nor call the engine. With keep the engine renews the lease as long as the
// request lives. place is that of an earlier Waiting or Refusal, or "".
func (e *Engine) Ask(a Acquire, place string, keep bool, tell func(Event)) *Request {
	c := &e.clients
	a.ID, a.Keep = newID(), keep
	r := &Request{clients: c, tell: tell, keep: keep, acquire: &a}
	err := a.Validate()
	if err == nil && place != "" {
		err = takePlace(e.quorum.Secret(), place, &a)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		r.end(Event{Failed: err})
		return r
	}
	r.n = c.call(command{Acquire: &a}, r.heard)
	return r
}

// Attach takes over a lease: from now on it is kept for this request, and whoever kept it hears that it moved. semaphore is what
// it is of; "" for whichever.
func (e *Engine) Attach(semaphoreName, secret string, tell func(Event)) *Request {
	c := &e.clients
	r := &Request{clients: c, tell: tell, keep: true}
	id, err := leaseID(e.quorum.Secret(), semaphoreName, secret)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		r.end(Event{Failed: err})
		return r
	}
	r.n = c.call(command{Attach: &semaphore.Ref{ID: id, Semaphore: semaphoreName}}, r.heard)
	return r
}

// heard takes in an answer to an acquire or an attach. clients.mu is held, as in all that follows.
func (r *Request) heard(a *answer, err error) {
	switch {
	case r.over:
	case err != nil:
		if r.n != 0 {
			r.giveBack()
		}
		r.end(Event{Failed: err})
	case a.Failed != nil:
		r.end(Event{Failed: a.Failed, Took: a.Took})
	case a.Refused != nil:
		r.end(Event{Refused: &Refusal{*a.Refused, r.place(a.Refused.Arrival)}, Took: a.Took})
	case a.Waiting != nil:
		r.waits(a)
	case a.Lease != nil:
		r.granted(a.Lease, a.Took)
	}
}

// waits notes what a next leader has to know of the request, and tells its place.
func (r *Request) waits(a *answer) {
	next := *r.acquire // the one before may be on its way
	if a.Weighed != nil {
		next = *a.Weighed
	}
	next.Wait, next.Arrival, next.Told = r.acquire.Wait, a.Waiting.Arrival, Never // it waits as long as this replica asks
	r.acquire = &next
	if call := r.clients.calls[r.n]; call != nil {
		call.command.Acquire = r.acquire
	}
	r.tell(Event{Waiting: &Waiting{
		Ahead: a.Waiting.Ahead, Paused: a.Waiting.Paused, Resting: a.Waiting.Resting, Place: r.place(a.Waiting.Arrival), Estimate: a.Waiting.Estimate,
	}})
}

func (r *Request) place(arrival time.Duration) string {
	c := r.clients
	return placeString(c.secret(), arrival, c.clock.latest(c.now()), cmp.Or(r.acquire.Key, r.acquire.ID), r.acquire.Wants)
}

func (r *Request) granted(l *semaphore.Lease, took Took) {
	told := r.clients.told(l)
	if told.Validity == 0 { // somebody else may have its permits by now
		r.giveBack()
		r.end(Event{Failed: &Error{
			Kind: semaphore.ErrExpired.Kind, Detail: fmt.Sprintf("the nodes took longer to confirm the lease than its ttl of %v; ask again", l.TTL),
		}, Took: took})
		return
	}
	r.lease = l
	if r.keep {
		if before := r.clients.kept[l.ID]; before != nil && before != r {
			before.end(Event{Lost: "moved"})
		}
		r.clients.kept[l.ID] = r
		r.renewLater()
	}
	r.tell(Event{Granted: told, Took: took})
}

// renewLater has the lease renewed when a third of its TTL is over.
func (r *Request) renewLater() {
	if r.lease.End != Never && !r.lease.Final {
		r.renewAfter(r.lease.TTL / 3)
	}
}

func (r *Request) renewAfter(pause time.Duration) {
	if r.renewal != nil {
		r.renewal.Stop()
	}
	r.renewal = time.AfterFunc(pause, func() {
		r.clients.mu.Lock()
		defer r.clients.mu.Unlock()
		if !r.over {
			r.n = r.clients.call(command{Renew: &renew{Ref: r.ref()}}, r.renewed)
		}
	})
}

func (r *Request) ref() semaphore.Ref { return semaphore.Ref{ID: r.lease.ID, Attach: r.lease.Attach} }

func (r *Request) renewed(a *answer, err error) {
	switch {
	case r.over:
	case err != nil:
		r.end(Event{Failed: err})
	case a.Failed != nil:
		r.end(Event{Lost: endOf(a.Failed), Reason: a.Failed.Reason})
	default:
		r.lease = a.Lease
		r.renewLater()
		r.tell(Event{Renewed: r.clients.told(a.Lease)})
	}
}

// endOf says how a lease ended that could not be renewed.
func endOf(err *semaphore.Error) string {
	switch {
	case errors.Is(err, semaphore.ErrReleased):
		return "released"
	case errors.Is(err, semaphore.ErrBroken):
		return "broken"
	case errors.Is(err, semaphore.ErrMoved):
		return "moved"
	}
	return "expired"
}

// end tells the last event of a request.
func (r *Request) end(last Event) {
	if !r.over {
		r.stop()
		r.tell(last)
	}
}

// stop forgets the request. It reports whether it lived.
func (r *Request) stop() bool {
	lived := !r.over
	r.over = true
	if r.renewal != nil {
		r.renewal.Stop()
	}
	if r.lease != nil && r.clients.kept[r.lease.ID] == r {
		delete(r.clients.kept, r.lease.ID)
	}
	delete(r.clients.calls, r.n)
	return lived
}

// giveBack takes the request out of the line, or has its lease released.
func (r *Request) giveBack() {
	switch {
	case r.lease != nil && r.keep:
		r.clients.call(command{Release: &release{Ref: r.ref()}}, nil)
	case r.acquire != nil: // or the client was not told of its lease, and may ask again
		r.clients.call(command{Cancel: &cancel{ID: r.acquire.ID, Keep: r.acquire.Key != ""}}, nil)
	}
}

// Cancel takes the request out of the line, or releases its lease. With a Key its place is kept for a while. It also takes back
// a lease that the client could not be told of.
func (r *Request) Cancel() { r.Leave(0) }

// Leave is for a client whose connection has ended: as Cancel, but a lease lives on for grace.
func (r *Request) Leave(grace time.Duration) {
	r.clients.mu.Lock()
	defer r.clients.mu.Unlock()
	switch {
	case !r.stop(): // it has ended
	case grace > 0:
		r.clients.call(command{Leave: &leave{r.ref(), grace}}, nil)
	default:
		r.giveBack()
	}
}

// Untold is for a client whose connection ended before it was told of a lease. It holds nothing by the request, but may ask again with
// the same Key. A lease that it was about to attach ends with its TTL, unless somebody attaches it.
func (r *Request) Untold() {
	r.clients.mu.Lock()
	defer r.clients.mu.Unlock()
	r.stop()
	r.lease = nil
	r.giveBack()
}

// Abandon renews the lease no more: it ends with its TTL, unless somebody attaches it.
func (r *Request) Abandon() {
	r.clients.mu.Lock()
	defer r.clients.mu.Unlock()
	r.stop()
}

// Release gives a lease back, or all but keep of its permits. Whoever has the lease string may do so; semaphore is what the
// lease is of, "" for whichever. Released again, it answers as before. It goes on after the end of ctx.
func (e *Engine) Release(ctx context.Context, semaphoreName, secret string, keep int) (Released, error) {
	return wait(ctx, nil, func(done func(Released, error)) { e.ReleaseThen(semaphoreName, secret, keep, done) })
}

// ReleaseThen is Release without the wait. done is called under locks of the engine: it must not block, nor call the engine.
func (e *Engine) ReleaseThen(semaphoreName, secret string, keep int, done func(Released, error)) {
	about(e, semaphoreName, secret, func(id string) command {
		return command{Release: &release{semaphore.Ref{ID: id, Semaphore: semaphoreName}, keep}}
	}, func(a *answer) Released { return *a.Released }, done)
}

// Renew lengthens a lease to ttl from now on; 0: to its own TTL.
func (e *Engine) Renew(ctx context.Context, semaphoreName, secret string, ttl time.Duration) (Lease, error) {
	return wait(ctx, nil, func(done func(Lease, error)) { e.RenewThen(semaphoreName, secret, ttl, done) })
}

// RenewThen is Renew without the wait. done is called as by ReleaseThen.
func (e *Engine) RenewThen(semaphoreName, secret string, ttl time.Duration, done func(Lease, error)) {
	about(e, semaphoreName, secret, func(id string) command {
		return command{Renew: &renew{semaphore.Ref{ID: id, Semaphore: semaphoreName}, ttl}}
	}, func(a *answer) Lease { return *e.clients.told(a.Lease) }, done)
}

// about sends a command about the lease that has this string. done is called with the result that the answer has, or with an error.
func about[T any](e *Engine, semaphoreName, secret string, ask func(id string) command, result func(*answer) T, done func(T, error)) {
	var none T
	id, err := leaseID(e.quorum.Secret(), semaphoreName, secret)
	if err != nil {
		done(none, err)
		return
	}
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	e.clients.call(ask(id), func(a *answer, err error) {
		switch {
		case err != nil:
			done(none, err)
		case a.Failed != nil:
			done(none, a.Failed)
		default:
			done(result(a), nil)
		}
	})
}

// wait begins something, and waits until that calls done, the reign is over or ctx ends.
func wait[T any](ctx context.Context, over <-chan struct{}, begin func(done func(T, error))) (result T, err error) {
	type outcome struct {
		result T
		err    error
	}
	got := make(chan outcome, 1)
	begin(func(result T, err error) { got <- outcome{result, err} })
	select {
	case o := <-got:
		return o.result, o.err
	case <-over:
		return result, ErrNoLeader
	case <-ctx.Done():
		return result, ctx.Err()
	}
}

// Clock is the latest time that the leader's clock may show now. Clients compare it with that of their leases.
func (e *Engine) Clock() time.Duration {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return e.clients.clock.latest(e.clients.now())
}
