package server

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
)

// asked is an acquire or an attach, and its lease.
type asked struct {
	ref string
	// request is set under channel.serving.
	request *engine.Request
	// wants is nil for an attach.
	wants []engine.Want
	grace time.Duration
	// semaphore is the name as the client gave it.
	semaphore string
	// id is the lease's id, or "" until the client is told. It is guarded by channel.mu.
	id string
	// releasing says that a message of this channel releases the lease, so the answer to that message reports its end.
	// It is guarded by channel.mu.
	releasing bool
	// consumes says that the request ends with its grant.
	consumes bool
}

// acquire puts a request in line. The engine's events answer it.
func (c *channel) acquire(m *acquireMessage) error {
	who, err := c.server.auth.Again(c.who.Load())
	if err == nil {
		err = who.May(auth.ScopeLease)
	}
	if err != nil {
		return err
	}
	acquire, err := m.buildHeldAcquire(m.Semaphore, who, c.holder)
	if err != nil {
		return err
	}
	if m.ExclusiveKey && m.Call == "" {
		return badRequest("exclusive_key", "exclusive_key needs call and attempt, which tell a retry from another caller")
	}
	m.addTo(&acquire)
	acquire.Revocable = c.revocable
	acquire.ExclusiveKey = m.ExclusiveKey
	acquire.NestedIn = m.NestedIn
	a := &asked{ref: m.Ref, wants: acquire.Wants, semaphore: m.Semaphore, grace: time.Duration(m.Grace)}
	if err := c.enter(a); err != nil {
		return err
	}
	a.request = c.server.requestPermits(context.Background(), acquire, m.Place, true, m.deprecatedErrors(func(e engine.Event) { c.tell(a, e) }))
	return nil
}

// consume puts a request in line that ends with its grant.
func (c *channel) consume(m *consumeMessage) error {
	who, err := c.server.auth.Again(c.who.Load())
	if err == nil {
		err = who.May(auth.ScopeLease)
	}
	if err != nil {
		return err
	}
	acquire, err := m.buildAcquire(m.Semaphore, who, c.holder, waitMaxHeld)
	if err != nil {
		return err
	}
	m.addTo(&acquire)
	a := &asked{ref: m.Ref, wants: acquire.Wants, consumes: true}
	if err := c.enter(a); err != nil {
		return err
	}
	a.request = c.server.requestPermits(context.Background(), acquire, m.Place, false, func(e engine.Event) { c.tell(a, e) })
	return nil
}

// attach takes over a lease from wherever it is held.
func (c *channel) attach(m *attachMessage) error {
	if err := m.Grace.within("grace", graceMax); err != nil {
		return err
	}
	a := &asked{ref: m.Ref, semaphore: m.Semaphore, grace: time.Duration(m.Grace)}
	if err := c.enter(a); err != nil {
		return err
	}
	a.request = c.server.engine.AttachCall(m.Semaphore, m.Lease, c.revocable, m.call(), func(e engine.Event) { c.tell(a, e) })
	return nil
}

// enter registers a new request.
func (c *channel) enter(a *asked) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.bye != nil: // the client asks elsewhere, and this copy would take that request over
		return engine.ErrClosed
	case c.asked[a.ref] != nil:
		return badRequest("ref", "another request with the ref %q waits or has a lease; give each request its own ref", a.ref)
	case len(c.asked)+c.underWay >= requestsMax:
		return newProblem(kindTooManyRequests, "a connection may have %d requests and leases; release some, or open another connection", requestsMax)
	case c.asked == nil:
		c.asked = map[string]*asked{}
		c.leases = map[string]*asked{}
	}
	c.asked[a.ref] = a
	c.peak = max(c.peak, len(c.asked))
	return nil
}

// tell takes an event about a request. The engine calls it under its own locks.
func (c *channel) tell(a *asked, e engine.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.bye != nil: // nothing is sent any more
		return
	case c.asked[a.ref] != a: // the client has heard of its end
		return
	case e.Revoked != nil && !c.revocable:
		c.forget(a)
		e = asBroken(e.Revoked)
	case e.Granted != nil && a.consumes:
		c.forget(a)
		c.sendLocked(consumedMessage{"consumed", a.ref, consumedOf(e.Granted)})
		return
	case e.Refused != nil && a.consumes:
		c.forget(a)
		c.sendLocked(refusedMessage{"refused", a.ref, rateLimited(noPermit(e.Refused))})
		return
	case e.Granted != nil:
		a.id = e.Granted.ID
		c.leases[a.id] = a
	case e.Waiting != nil, e.Renewed != nil, e.Revoked != nil:
	default:
		c.forget(a)
		if a.id != "" && e.Failed != nil { // no leader: another replica may find one
			c.closeLocked(closeRestart)
			return
		}
		if a.releasing && e.Lost == "released" {
			return
		}
	}
	c.sendLocked(outgoing{e, a.ref, a.id})
}

// forget removes a request that is over. mu is held.
func (c *channel) forget(a *asked) {
	delete(c.asked, a.ref)
	if c.leases[a.id] == a {
		delete(c.leases, a.id)
	}
}

// release gives back a lease, or a part of it.
func (c *channel) release(m *releaseMessage) error {
	if len(m.Call) > rules.CallIDMax {
		return badRequest("call", "call must have at most %d bytes", rules.CallIDMax)
	}
	c.releasing(m.Lease, m.Keep == 0)
	return c.later(m.Ref, func(answer func(any, error)) {
		c.server.engine.ReleaseCallThen(c.semaphoreOfOld(m.Lease), m.Lease, m.Call, m.Keep, m.usage(), func(done engine.Released, err error) {
			if err != nil {
				c.releasing(m.Lease, false)
			}
			answer(releasedMessage{"released", m.Ref, releasedOf(done)}, err)
		})
	})
}

// releasing records whether this connection is releasing one of its leases.
func (c *channel) releasing(lease string, is bool) {
	id, _, _ := strings.Cut(lease, ".")
	c.mu.Lock()
	defer c.mu.Unlock()
	if a := c.leases[id]; a != nil {
		a.releasing = is
	}
}

// renew renews a lease.
func (c *channel) renew(m *renewMessage) error {
	ttl, err := ttlOf(m.TTL, auth.Nobody)
	if err != nil {
		return badRequest("ttl", "ttl must not be 0 here: the lease lives as long as the connection; leave ttl out")
	}
	return c.later(m.Ref, func(answer func(any, error)) {
		c.server.engine.RenewThen(c.semaphoreOfOld(m.Lease), m.Lease, ttl, func(l engine.Lease, err error) {
			answer(renewedOf("renewed", m.Ref, l.ID, &l), err)
		})
	})
}

// later begins what is answered when the nodes have it.
func (c *channel) later(ref string, begin func(answer func(any, error))) error {
	c.mu.Lock()
	full := len(c.asked)+c.underWay >= 2*requestsMax
	if !full {
		c.underWay++
	}
	c.mu.Unlock()
	if full {
		return newProblem(kindTooManyRequests, "too many releases and renewals are in flight; wait for their answers, then retry")
	}
	c.server.channels.work.Add(1)
	begin(func(answer any, err error) {
		defer c.server.channels.work.Done()
		if err != nil {
			answer = outgoing{engine.Event{Failed: err}, ref, ""} // the writer makes a message of it: that needs the engine, whose locks are held
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.underWay--
		c.sendLocked(answer)
	})
	return nil
}

// cancel ends a request, whether it waits or has a lease. After the answer the client holds nothing by it. If the message
// names a call, the leader also ends what that call has asked for over other connections.
func (c *channel) cancel(m *cancelMessage) error {
	c.mu.Lock()
	a := c.asked[m.Of]
	c.mu.Unlock()
	switch {
	case a == nil:
	case m.Call != "" && a.wants != nil: // the leader decides, since the lease may be one that another caller still works with
		a.request.Untold()
	default:
		a.request.Withdraw()
	}
	c.mu.Lock()
	if a != nil {
		c.forget(a)
	}
	cancelled := cancelledMessage{"cancelled", m.Ref, m.Of, deprecatedCancelledOf(a)}
	c.mu.Unlock()
	if m.Call == "" {
		c.send(cancelled)
		return nil
	}
	if err := c.who.Load().May(auth.ScopeLease); err != nil {
		return err
	}
	return c.later(m.Ref, func(answer func(any, error)) {
		c.server.engine.CancelCall(c.holder, cmp.Or(m.Key, m.Call), m.Call, func(err error) { answer(cancelled, err) })
	})
}
