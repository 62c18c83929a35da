package server

import (
	"context"
	"net/http"
	"sync"
	"time"
)

// A token is checked when a request begins, but it can later be revoked, or narrowed to fewer rights. This file then
// ends what it no longer allows: a lease channel, the waiting requests and watches of one, or an event stream.

// reauthenticate closes a channel whose token was revoked, and refuses the waiting requests that a narrowed one does
// not allow. Leases stay: their lease string would be enough to attach them.
func (c *channel) reauthenticate() {
	who, err := c.server.auth.CheckRevocation(c.who.Load())
	if err != nil {
		c.close(closeUnauthenticated)
		return
	}
	if c.who.Swap(who) == who {
		return
	}
	c.serving.Lock()
	defer c.serving.Unlock()
	refused := map[*channelRequest]error{}
	c.mu.Lock()
	for _, r := range c.requests {
		if r.granted() || r.isAttach() {
			continue
		}
		if err := who.MayAcquire(r.wants); err != nil {
			refused[r] = err
			c.forget(r)
		}
	}
	c.mu.Unlock()
	for r, err := range refused {
		r.inEngine.Withdraw()
		c.send(c.server.refusalOf(r.ref, err))
	}
}

// allowed reports whether a watch may go on, and otherwise ends it with a refusal.
func (w *watch) allowed() bool {
	c := w.channel
	err := c.server.auth.StillReads(c.who.Load(), w.needs)
	if err == nil {
		return true
	}
	refusal := c.server.refusalOf(w.ref, err)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watches[w.topic] == w {
		c.server.topics.leave(w)
		delete(c.watches, w.topic)
		c.sendLocked(refusal)
	}
	return false
}

// whileReadable cancels an event stream when its token ends or is narrowed. It runs on the client's own replica, which
// has checked the token, even if the leader produces the stream.
func (s *Server) whileReadable(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request, who *principal) error {
		if !wantsEventStream(r) {
			return h(w, r, who)
		}
		var watching sync.WaitGroup
		defer watching.Wait()
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		watching.Go(func() {
			defer cancel()
			for tokens := s.auth.Changes(); s.auth.StillReads(who, who.Semaphores) == nil; tokens = s.auth.Changes() {
				select {
				case <-tokens:
				case <-time.After(clientCheckEvery):
				case <-ctx.Done():
					return
				}
			}
		})
		return h(w, r.WithContext(ctx), who)
	}
}
