package server

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// A token is checked when a request begins, but it can later be revoked, or narrowed to fewer rights. This file then
// ends what the token no longer allows: a whole lease channel, single requests and watches on it, or an event stream.

// reauthenticate closes the channel if its token was revoked. If the token was narrowed, it refuses the waiting
// requests that are no longer allowed. Leases and attaches stay, because their lease string alone authorises them.
func (c *channel) reauthenticate() {
	who, err := c.hub.auth.CheckRevocation(c.who.Load())
	if err != nil {
		c.close(closeUnauthenticated(err))
		return
	}
	previous := c.who.Swap(who)
	if previous == who { // The token has not changed.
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
		c.send(c.hub.presenter.RefusalOf(r.ref, err))
	}
}

// whileReadable cancels an event stream when its token ends or is narrowed. It runs on the client's own replica, which
// has checked the token, even if the leader produces the stream.
func (s *Server) whileReadable(h httpio.Handler) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
		if !httpio.WantsEventStream(r) {
			return h(w, r, who)
		}
		var watching sync.WaitGroup
		defer watching.Wait()
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		watching.Go(func() {
			defer cancel()
			for {
				tokensChanged := s.auth.Changes() // Subscribe before the check, so that no change is missed.
				if s.auth.StillReads(who, who.Semaphores) != nil {
					return
				}
				select {
				case <-tokensChanged:
				case <-time.After(clientCheckEvery):
				case <-ctx.Done():
					return
				}
			}
		})
		return h(w, r.WithContext(ctx), who)
	}
}
