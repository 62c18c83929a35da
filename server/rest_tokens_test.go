package server

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"testing"

	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/httpio"
)

// This file has the tokens that the package's tests share, and the tests of signed tokens, which POST /v1/tokens
// issues. s.expectStatus sends a request, checks the status of the response, and returns its body.

func hashOf(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// These are lines of a token file.
var (
	opsEntry = "- {name: ops, sha256: " + hashOf("ops-token") + ", scopes: [lease, operate, read]}\n"
	ciEntry  = "- {name: ci, sha256: " + hashOf("ci-token") +
		", scopes: [lease], semaphores: [\"ci/*\", db], priority_max: 10}\n"
	teamEntry = "- {name: team, sha256: " + hashOf("team-token") +
		", scopes: [lease, operate, read], semaphores: [\"team/*\"]}\n"
)

// These headers carry the tokens of those lines.
const (
	ops  = "Authorization: Bearer ops-token"
	ci   = "Authorization: bearer ci-token" // The scheme may be in lower case.
	team = "Authorization: Bearer team-token"
)

// serveTokens starts a server with all three tokens, on which db has one permit.
func serveTokens(t *testing.T) (*replica, *Tokens) {
	t.Helper()
	tokens, err := ReadTokens([]byte(opsEntry + ciEntry + teamEntry))
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *Config) { c.Tokens, c.LocalOnly = tokens, false })
	s.expectStatus(201, "PUT", db, "limit=1", ops)
	return s, tokens
}

func TestASignedTokenWorksForWhatItNames(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	const rights = `{"semaphores":["pages/*"],"scopes":["lease","read"],"name":"shop"}`
	token := s.expectStatus(200, "POST", "/v1/tokens", rights, ops, "Accept: text/plain")
	page := "Authorization: Bearer " + token

	// The token leases and sees only pages/*, under its own name.
	s.expectStatus(200, "POST", "/v1/semaphores/pages%2F1/acquire", "limit=1", page)
	s.expectStatus(403, "POST", db+"/acquire", "", page)
	s.expectStatus(403, "POST", "/v1/tokens", "", page)
	text := s.expectStatus(200, "GET", "/v1/semaphores", "", page)
	assert.Contains(t, text, "pages/1")
	assert.Lacks(t, text, `"db"`)
	assert.Contains(t, s.expectStatus(200, "GET", "/v1/leases", "", page), `"principal":"shop"`)

	// An altered token, an issuer without the scope operate, and invalid rights are refused.
	s.expectStatus(401, "GET", "/v1/semaphores", "", page+"x")
	s.expectStatus(403, "POST", "/v1/tokens", "", ci)
	for _, body := range []string{"ttl=25h", "ttl=0", "scopes=root", "priority_max=101", `{"semaphores":[]}`} {
		s.expectStatus(400, "POST", "/v1/tokens", body, ops)
	}

	// A browser cannot set headers on a WebSocket, so it sends the token as a subprotocol.
	encoded := base64.RawURLEncoding.EncodeToString([]byte(token))
	w := s.open("Sec-Websocket-Protocol: permitd.v1, permitd.token." + encoded)
	hasFields(t, w.expect("welcome"), message{"principal": "shop"})
}

func TestSubprotocolsMayComeOnSeveralHeaderLines(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	token := httpio.TokenProtocol + base64.RawURLEncoding.EncodeToString([]byte("ops-token"))
	for _, lines := range [][]string{
		{"permitd.v1", token},
		{token, "permitd.revoke", "permitd.v1"},
		{"", "permitd.revoke, permitd.v1", token},
	} {
		var headers []string
		for _, line := range lines {
			headers = append(headers, "Sec-WebSocket-Protocol: "+line)
		}
		w := s.open(headers...)
		hasFields(t, w.expect("welcome"), message{"principal": "ops"})
		if got := w.Subprotocol(); got != httpio.ChannelProtocol {
			t.Errorf("%q: got the subprotocol %q, want %q", lines, got, httpio.ChannelProtocol)
		}
	}
}
