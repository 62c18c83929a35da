package cluster

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"unicode/utf8"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
)

// This file lets one replica prove to another whose request it forwards.

// ForwardedHeader authenticates a request from another replica. Its value is a signed principal, whose field For ties
// the signature to one method and URI (see signRequest).
const ForwardedHeader = "Permitd-Forwarded"

// IsForwarded reports whether a request claims to come from another replica.
func IsForwarded(r *http.Request) bool { return r.Header.Get(ForwardedHeader) != "" }

// signRequest returns a signature of who that is valid only for request, which is a method and a URI. It overwrites
// who.For. If request is too long or is not valid UTF-8, its hash is signed instead. That is only the fallback, because
// a leader before 0.12 accepts no hash.
func (m *Member) signRequest(who *auth.Principal, request string) string {
	who.For = request
	signed, _ := m.auth.Sign(who, "forward")            // Without a secret it is empty, and the leader refuses it.
	if auth.Fits(signed) && utf8.ValidString(request) { // JSON would replace invalid UTF-8.
		return signed
	}
	who.For = requestHash(request)
	signed, _ = m.auth.Sign(who, "forward")
	return signed
}

func requestHash(request string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(request))) }

// VerifyForwarded checks the signature of a request from another replica, and returns the request's original sender.
func (m *Member) VerifyForwarded(r *http.Request) (*auth.Principal, error) {
	who, err := m.auth.Verify(r.Header.Get(ForwardedHeader), "forward")
	request := r.Method + " " + r.RequestURI
	if err == nil && who.For != request && who.For != requestHash(request) {
		err = api.NewProblem(api.KindUnauthenticated, "the signature does not match the request")
	}
	return who, err
}

// ErrOnlyForReplicas returns the problem for a client that calls Path.
func ErrOnlyForReplicas() error {
	return api.NewProblem(api.KindForbidden,
		"this is for replicas of the cluster; clients use the paths in /openapi.json")
}
