package server

import (
	"net/http"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// This file finds out whose token a request has, and refuses it if the token lacks the scope of the route.

// forwardedHeader authenticates a request from another replica. Its value is a signed principal, whose field For ties
// the signature to one method and URI (see signRequest).
const forwardedHeader = "Permitd-Forwarded"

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
	if isForwarded(r) {
		return s.cluster.verifyForwarded(r)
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

// isForwarded reports whether a request claims to come from another replica.
func isForwarded(r *http.Request) bool { return r.Header.Get(forwardedHeader) != "" }

// verifyForwarded checks the signature of a request from another replica, and returns the request's original sender.
func (m *member) verifyForwarded(r *http.Request) (*auth.Principal, error) {
	who, err := m.auth.Verify(r.Header.Get(forwardedHeader), "forward")
	request := r.Method + " " + r.RequestURI
	if err == nil && who.For != request && who.For != requestHash(request) {
		err = api.NewProblem(api.KindUnauthenticated, "the signature does not match the request")
	}
	return who, err
}
