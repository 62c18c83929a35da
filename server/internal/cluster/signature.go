package cluster

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"
	"unicode/utf8"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
)

// This file lets one server prove to another whose request it forwards.

// ForwardedHeader authenticates a request from another server. Its value is a signed principal, whose field For ties
// the signature to one method and URI (see signRequest).
const ForwardedHeader = "Permitd-Forwarded"

// IsForwarded reports whether a request claims to come from another server.
func IsForwarded(r *http.Request) bool { return r.Header.Get(ForwardedHeader) != "" }

// signRequest returns a signature of who that is valid only for request, which is a method and a URI. It overwrites
// who.For. If request is too long or is not valid UTF-8, its hash is signed instead.
//
// An entry of the tokens file can list more semaphores than fit into a header. Such a list is left out, and the leader
// finds it in its own file by a second hash. That hash follows the first in For.
func (m *Member) signRequest(who *auth.Principal, request string) string {
	who.For = request
	signed, _ := m.auth.Sign(who, "forward")            // Without a secret it is empty, and the leader refuses it.
	if auth.Fits(signed) && utf8.ValidString(request) { // JSON would replace invalid UTF-8.
		return signed
	}
	who.For = requestHash(request)
	signed, _ = m.auth.Sign(who, "forward")
	if hash := who.SemaphoresHash(); !auth.Fits(signed) && m.auth.SemaphoresByHash(who.Name, hash) != nil {
		short := *who
		short.Semaphores = nil
		short.For += " " + hash
		signed, _ = m.auth.Sign(&short, "forward")
	}
	return signed
}

func requestHash(request string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(request))) }

// VerifyForwarded checks the signature of a request from another server, and returns the request's original sender.
func (m *Member) VerifyForwarded(r *http.Request) (*auth.Principal, error) {
	who, err := m.auth.Verify(r.Header.Get(ForwardedHeader), "forward")
	request := r.Method + " " + r.RequestURI
	if err != nil || who.For == request {
		return who, err
	}
	signedHash, semaphoresHash, lacksSemaphores := strings.Cut(who.For, " ")
	if signedHash != requestHash(request) {
		return nil, api.NewProblem(api.KindUnauthenticated, "the signature does not match the request")
	}
	if lacksSemaphores {
		who.Semaphores = m.auth.SemaphoresByHash(who.Name, semaphoresHash)
		if who.Semaphores == nil {
			return nil, api.NewProblem(api.KindNoLeader,
				"the leader's tokens file has no entry of %s with this token's semaphores; all servers need the same file",
				who.Name)
		}
	}
	return who, nil
}

// ErrOnlyForServers returns the problem for a client that calls Path.
func ErrOnlyForServers() error {
	return api.NewProblem(api.KindForbidden,
		"this is for servers of the cluster; clients use the paths in /openapi.json")
}
