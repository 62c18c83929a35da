package server

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/cluster"
	"github.com/permitd/permitd/server/internal/httpio"
)

// This file finds out whose token a request has, and refuses it if the token lacks the scope of the route. It also
// ends an event stream whose token ends.

// checkToken refuses a request whose token lacks the scope, and otherwise notes who sent it.
func (s *Server) checkToken(scope string) echo.MiddlewareFunc {
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) error {
			who, err := s.authenticate(c.Request(), scope)
			if err != nil {
				return err
			}
			responseWriterOf(c).SetWho(who)
			return next(c)
		}
	}
}

// unrestricted wraps a handler that concerns all semaphores, so that it refuses a token that is limited to some.
func unrestricted(h httpio.Handler) httpio.Handler {
	return func(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
		if err := who.MayUseAll(nil); err != nil {
			return err
		}
		return h(w, r, who)
	}
}

// authenticate returns who sent a request, and refuses it if their token does not have the scope.
func (s *Server) authenticate(r *http.Request, scope string) (*auth.Principal, error) {
	if who := httpio.PrincipalIn(r.Context()); who != nil {
		return who, nil
	}
	if cluster.IsForwarded(r) {
		return s.cluster.VerifyForwarded(r)
	}
	if scope == auth.ScopeNone {
		return auth.Nobody, nil
	}
	who, err := s.auth.PrincipalOf(httpio.TokenOf(r))
	switch {
	case err == nil:
		return who, who.May(scope)
	case scope == auth.ScopeHolder: // A renewal or release needs only its lease string.
		return auth.Nobody, nil
	}
	return nil, err
}

// senderOf returns whose token a request has, even if its route needs none. Without a valid token, it is auth.Nobody.
func (s *Server) senderOf(w *httpio.ResponseWriter, r *http.Request) *auth.Principal {
	if w.Who() != auth.Nobody {
		return w.Who()
	}
	if who, err := s.auth.PrincipalOf(httpio.TokenOf(r)); err == nil {
		return who
	}
	return auth.Nobody
}

// whileReadable cancels an event stream when its token ends or is narrowed. It runs on the client's own server, which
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
