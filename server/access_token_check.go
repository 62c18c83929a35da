package server

import (
	"context"
	"encoding/base64"
	"net/http"
	"strings"

	"github.com/gorilla/websocket"
	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/internal/auth"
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
func unrestricted(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
		if err := who.MayUseAll(nil); err != nil {
			return err
		}
		return h(w, r, who)
	}
}

// principalKey is the key of the principal in the context of requests that this server makes itself.
type principalKey struct{}

// withPrincipal returns a context for a request that this server makes itself, on behalf of who.
func withPrincipal(ctx context.Context, who *auth.Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, who)
}

// principalIn returns the principal that withPrincipal has put into ctx, or nil.
func principalIn(ctx context.Context) *auth.Principal {
	who, _ := ctx.Value(principalKey{}).(*auth.Principal)
	return who
}

// authenticate returns who sent a request, and refuses it if their token does not have the scope.
func (s *Server) authenticate(r *http.Request, scope string) (*auth.Principal, error) {
	if who := principalIn(r.Context()); who != nil {
		return who, nil
	}
	if isForwarded(r) {
		return s.verifyForwarded(r)
	}
	if scope == auth.ScopeNone {
		return auth.Nobody, nil
	}
	who, err := s.auth.PrincipalOf(tokenOf(r))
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
func (s *Server) verifyForwarded(r *http.Request) (*auth.Principal, error) {
	who, err := s.auth.Verify(r.Header.Get(forwardedHeader), "forward")
	request := r.Method + " " + r.RequestURI
	if err == nil && who.For != request && who.For != requestHash(request) {
		err = newProblem(kindUnauthenticated, "the signature does not match the request")
	}
	return who, err
}

// tokenProtocol begins the subprotocol in which a browser sends its token: a page cannot send headers with a WebSocket.
const tokenProtocol = "permitd.token."

// tokenOf returns the token of a request; "" if it has none.
func tokenOf(r *http.Request) string {
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(token)
	}
	// FleetLock clients can only send what is in the URL that they are given.
	if strings.HasPrefix(r.URL.Path, fleetlockPath) {
		_, password, _ := r.BasicAuth()
		return password
	}
	if r.URL.Path != channelPath {
		return ""
	}
	for _, protocol := range websocket.Subprotocols(r) {
		if encoded, found := strings.CutPrefix(protocol, tokenProtocol); found {
			token, _ := base64.RawURLEncoding.DecodeString(strings.TrimRight(encoded, "="))
			return string(token)
		}
	}
	return ""
}

// These paths take a token in a way of their own, which tokenOf knows.
const (
	channelPath = "/v1/ws"
	// fleetlockPath begins the routes of FleetLock.
	fleetlockPath = "/fleetlock/v1/"
)
