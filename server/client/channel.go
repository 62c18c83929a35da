package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	waitMax       = 24 * time.Hour
	graceMax      = 10 * time.Minute // the server cuts it to the TTL
	answerTimeMax = 5 * time.Second  // for a release to be confirmed

	dialTimeMax = 5 * time.Second
	pingEvery   = 5 * time.Second
	silenceMax  = 12 * time.Second // then another connection is tried, while leases of the usual TTL are still valid
	answerLate  = 15 * time.Second // after the end of a wait; the server looks for a leader for 10 s
	lookEvery   = 200 * time.Millisecond
	redialFirst = 50 * time.Millisecond
	redialMax   = 2 * time.Second
	never       = time.Duration(math.MaxInt64)

	renewalSlackMin = 300 * time.Millisecond
	suspendedAfter  = time.Second // between two looks at the clock

	notRenewed = "it was not renewed in time"
)

var graceText = graceMax.String()

var errSilent = errors.New("it is connected but does not answer")

// channel holds all leases of a client over one connection. When that breaks, it makes another one, attaches the leases and asks
// again for those that wait, as long as there are any.
//
// Three goroutines serve it from the first request until close: run connects and reads, write sends what is queued, and watch
// looks at the clock. None of them waits for another, so a lease is lost in time whatever the connection does.
type channel struct {
	client   *Client
	now      func() time.Duration // bootTime, but in tests
	ctx      context.Context      // ends with close
	stop     context.CancelFunc
	work     sync.WaitGroup
	wake     chan struct{} // there is something to connect for
	drained  chan struct{} // closed when the last lease is forgotten after close
	incoming message       // reused by the reader

	mu        sync.Mutex        // guards what follows
	leases    map[string]*Lease // by ref, from the request until the server has nothing to do with them any more
	ids       map[string]*Lease // by id, once they are granted
	last      int               // ref
	started   bool
	closed    bool
	conn      *connection // nil: there is none
	failed    error       // why there was none
	clock     clock
	pinged    time.Duration // when the ping was sent that is not answered; 0: there is none
	nextPing  time.Duration
	connected time.Duration // when the server was connected for certain
	pause     time.Duration // before the next connection, as the server wishes
}

func newChannel(c *Client) *channel {
	ch := &channel{client: c, now: bootTime, wake: make(chan struct{}, 1), drained: make(chan struct{}), leases: map[string]*Lease{}, ids: map[string]*Lease{}}
	ch.ctx, ch.stop = context.WithCancel(context.Background())
	return ch
}

// begin asks for a lease.
func (ch *channel) begin(l *Lease) error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.closed {
		return ErrClosed
	}
	ch.last++
	l.ref = strconv.Itoa(ch.last)
	l.began = ch.now()
	l.deadline = l.began + min(max(0, l.request.Wait), never/2)
	ch.leases[l.ref] = l
	if !ch.started {
		ch.started = true
		ch.work.Go(ch.run)
		ch.work.Go(ch.watch)
	}
	if ch.conn != nil {
		ch.resume(l, l.began)
		return nil
	}
	select {
	case ch.wake <- struct{}{}:
	default:
	}
	return nil
}

// giveBack releases a lease, or takes its request out of the line.
func (ch *channel) giveBack(l *Lease) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	l.cancel(context.Canceled)
	if l.releasing || ch.leases[l.ref] != l {
		return
	}
	l.releasing, l.releasedAt = true, ch.now()
	switch {
	case ch.conn != nil:
		ch.release(l)
	case !l.granted: // the server has noticed that the connection is gone
		ch.forget(l)
	}
}

// close gives everything back and ends the connection.
func (ch *channel) close() {
	ch.mu.Lock()
	ch.closed = true
	all := slices.Collect(maps.Values(ch.leases))
	ch.mu.Unlock()
	for _, l := range all {
		ch.giveBack(l)
	}
	if len(all) > 0 {
		select {
		case <-ch.drained:
		case <-time.After(answerTimeMax):
		}
	}
	ch.stop()
	ch.work.Wait()
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for _, l := range ch.leases {
		ch.forget(l)
	}
}

// hear takes in a message. Unknown ones are ignored.
func (ch *channel) hear(text []byte) error {
	m := &ch.incoming
	if err := m.decode(text); err != nil {
		return err
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.conn.quietLooks = 0
	switch l := ch.leases[m.Ref]; m.Type {
	case "waiting":
		if l != nil {
			l.place, l.failures = m.Place, 0
			if m.RevokingMS > 0 { // the server extends the wait until the holders have stopped
				l.deadline = max(l.deadline, ch.now()+min(time.Duration(m.RevokingMS)*time.Millisecond, waitMax))
			}
			l.tell(m.waiting())
		}
	case "granted":
		if l != nil && !l.releasing { // or it will be released: the server has been told
			if l.hold != nil && !l.granted {
				_ = decode(text, l.hold) // it was decoded above
			}
			ch.grant(l, m)
		}
	case "renewed", "expiring":
		if l = ch.ids[m.ID]; l != nil {
			l.final = m.Type == "expiring"
			ch.extend(l, m, ch.now())
		}
	case "revoked":
		if l = ch.ids[m.ID]; l != nil && !l.releasing {
			ch.revoke(l, m)
		}
	case "pong":
		ch.pong(m)
	case "lost":
		switch l = ch.ids[m.ID]; {
		case l == nil:
		case l.releasing && m.Reason == "released": // by this client: the release has overtaken an attach
			ch.forget(l)
		default:
			ch.lose(l, m.Reason, m.Detail)
		}
	case "released", "cancelled":
		if l = ch.leases[strings.TrimPrefix(m.Ref, back)]; l != nil {
			ch.forget(l)
		}
	case "refused", "error":
		ch.refused(m.Ref, problemOf(0, text))
	case "draining":
		ch.pause = time.Duration(m.ReconnectAfterMS) * time.Millisecond
	}
	return nil
}

// What follows needs mu.

// send queues a message for the connection, which there must be.
func (ch *channel) send(text []byte) {
	ch.conn.queue = append(ch.conn.queue, text)
	select {
	case ch.conn.more <- struct{}{}:
	default:
	}
}

// resume asks for a lease, attaches it, or gives it back, whatever is due.
func (ch *channel) resume(l *Lease, now time.Duration) {
	l.again, l.asked = 0, now
	if l.releasing {
		ch.release(l)
		return
	}
	if l.granted {
		ch.send(encode(&attachMessage{"attach", l.ref, l.Secret, graceText}))
		return
	}
	m := acquireMessage{Type: "acquire", Ref: l.ref, Grace: graceText, request: l.request.json(l.name)}
	if len(l.request.Also) == 0 {
		m.Semaphore = l.name
	}
	if !ch.conn.budgets {
		m.Cost = nil
	}
	m.Place, m.Wait = l.place, l.request.waitLeft(l.deadline-now).String()
	text := encode(&m)
	if l.hold != nil {
		text = encode(l.hold.rewrite(m))
	}
	if err := checkSize(text); err != nil {
		ch.answer(l, err)
		ch.forget(l)
		return
	}
	ch.send(text)
}

// release gives a lease back, or takes a request out of the line.
func (ch *channel) release(l *Lease) {
	if !l.granted {
		ch.send(encode(&cancelMessage{"cancel", back + l.ref, l.ref}))
		return
	}
	m := releaseMessage{Type: "release", Ref: back + l.ref, Lease: l.Secret}
	if ch.conn.budgets && l.usageErr == nil {
		m.usage = l.usage
	}
	text := encode(&m)
	if err := checkSize(text); err != nil {
		l.usageErr, m.usage = err, usage{}
		text = encode(&m)
	}
	ch.send(text)
}

// grant takes in that a lease was granted, or is attached to this connection. A message that seems to be old may just come from a
// leader whose clock is behind that of the one before, so a ping tells before anyone trusts the lease.
func (ch *channel) grant(l *Lease, m *message) {
	now := ch.now()
	if !l.granted {
		l.Grant = m.Grant
	}
	ch.ids[l.ID] = l
	ch.clock.learn(l.asked, now, m.clock())
	ch.extend(l, m, now)
	if !l.granted && ch.clock.when(l.end, now)-now < time.Duration(m.ValidityMS)*time.Millisecond/2 {
		l.unsure = true
		ch.ping()
		return
	}
	ch.deliver(l, now)
}

// extend takes in a message that says how long a lease is valid.
func (ch *channel) extend(l *Lease, m *message, now time.Duration) {
	l.renewed, l.end = now, m.end()
	ch.connected = max(ch.connected, ch.clock.when(time.Duration(m.ClockMS)*time.Millisecond, now)) // it was sent then, or later
	l.extend(ch, now)
}

// deliver hands a lease to Acquire, unless its validity is over already.
func (ch *channel) deliver(l *Lease, now time.Duration) {
	l.unsure, l.granted = false, true
	if now >= l.until {
		ch.expire(l)
	}
	ch.answer(l, nil)
}

// revoke tells the holder to stop. The lease keeps its permits until the holder releases it.
func (ch *channel) revoke(l *Lease, m *message) {
	l.final, l.until = true, 0 // the end may be earlier than before
	l.lost = cmp.Or(l.lost, &LostError{Reason: "revoked", Detail: m.Detail})
	l.cancel(l.lost)
	ch.extend(l, m, ch.now())
	if !l.granted { // no work has begun
		ch.answer(l, l.lost)
		l.releasing = true
		ch.release(l)
	}
}

// expire ends a lease whose validity is over.
func (ch *channel) expire(l *Lease) {
	if ch.conn != nil && !l.final {
		ch.release(l) // or the server would go on renewing it
	}
	if l.releasing {
		ch.forget(l)
	} else {
		ch.lose(l, "expired", notRenewed)
	}
}

func (ch *channel) ping() {
	if ch.pinged == 0 {
		ch.pinged = ch.now()
		ch.nextPing = ch.pinged + pingEvery
		ch.send(encode(&pingMessage{"ping", "ping"}))
	}
}

func (ch *channel) pong(m *message) {
	now := ch.now()
	if m.ClockMS > 0 { // a leader is known
		ch.clock.learn(ch.pinged, now, m.clock())
	} else if ch.client.servers.count > 1 { // the server may just have started: ask once more
		if ch.conn.leaderless {
			ch.conn.abort(errors.New("the server has no leader"))
		}
		ch.nextPing = now + time.Second
	}
	ch.conn.leaderless = m.ClockMS == 0
	ch.connected, ch.pinged = max(ch.connected, ch.pinged), 0
	for _, l := range ch.leases {
		if l.granted || l.unsure {
			l.extend(ch, now)
		}
		if l.unsure && !l.releasing {
			ch.deliver(l, now)
		}
	}
}

// refused is the answer to a request that failed. Temporary failures are tried again.
func (ch *channel) refused(ref string, p *Problem) {
	l := ch.leases[strings.TrimPrefix(ref, back)]
	switch {
	case l == nil:
	case p.Field == "place" && l.place != "": // the cluster has lost everything, and its secret too
		l.place = ""
		ch.resume(l, ch.now())
	case p.ofServer() && ch.client.servers.count > 1:
		l.failures++
		ch.conn.abort(p)
	case p.temporary() && (l.granted || ch.now() < l.deadline), l.granted && p.Status >= http.StatusInternalServerError:
		l.again = ch.now() + time.Second/2 + rand.N(time.Second)
		if !l.granted {
			l.tell(Waiting{Err: p})
		}
	case l.granted && ref != l.ref && l.usageErr == nil && (p.Is(ErrInvalid) || p.Kind == "upgrade_required"):
		l.usageErr = p // a wrong amount must not keep the permits taken
		ch.release(l)
	case l.granted:
		reason := strings.TrimPrefix(p.Kind, "lease_")
		if p.Kind == "unknown_lease" {
			reason = "expired"
		}
		ch.lose(l, reason, p.Reason)
	default:
		ch.answer(l, p)
		ch.forget(l)
	}
}

// lose ends a lease that is not held any more.
func (ch *channel) lose(l *Lease, reason, detail string) {
	l.lost = cmp.Or(l.lost, &LostError{Reason: reason, Detail: detail})
	l.cancel(l.lost)
	ch.answer(l, l.lost)
	ch.forget(l)
}

// answer tells Acquire what became of its request. Only the first answer counts.
func (ch *channel) answer(l *Lease, err error) {
	select {
	case l.answer <- err:
	default:
	}
}

// forget drops a lease that the server has nothing to do with any more.
func (ch *channel) forget(l *Lease) {
	delete(ch.leases, l.ref)
	if ch.ids[l.ID] == l {
		delete(ch.ids, l.ID)
	}
	ch.answer(l, ErrClosed) // unless there was another answer
	l.over = true
	l.finish()
	if ch.closed && len(ch.leases) == 0 {
		close(ch.drained)
	}
}
