package server

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"
)

func hashOf(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

var (
	opsEntry  = "- {name: ops, sha256: " + hashOf("ops-token") + ", scopes: [lease, operate, read]}\n"
	ciEntry   = "- {name: ci, sha256: " + hashOf("ci-token") + ", scopes: [lease], semaphores: [\"ci/*\", db], priority_max: 10}\n"
	teamEntry = "- {name: team, sha256: " + hashOf("team-token") + ", scopes: [lease, operate, read], semaphores: [\"team/*\"]}\n"
)

const ops, ci, team = "Authorization: Bearer ops-token", "Authorization: bearer ci-token", "Authorization: Bearer team-token"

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
	page := "Authorization: Bearer " + s.expectStatus(200, "POST", "/v1/tokens",
		`{"semaphores":["pages/*"],"scopes":["lease","read"],"name":"shop"}`, ops, "Accept: text/plain")
	s.expectStatus(200, "POST", "/v1/semaphores/pages%2F1/acquire", "limit=1", page)
	s.expectStatus(403, "POST", db+"/acquire", "", page)
	s.expectStatus(403, "POST", "/v1/tokens", "", page)
	text := s.expectStatus(200, "GET", "/v1/semaphores", "", page)
	assertContains(t, text, "pages/1")
	assertLacks(t, text, `"db"`)
	assertContains(t, s.expectStatus(200, "GET", "/v1/leases", "", page), `"principal":"shop"`)
	s.expectStatus(401, "GET", "/v1/semaphores", "", page+"x")
	s.expectStatus(403, "POST", "/v1/tokens", "", ci)
	for _, body := range []string{"ttl=25h", "ttl=0", "scopes=root", "priority_max=101", `{"semaphores":[]}`} {
		s.expectStatus(400, "POST", "/v1/tokens", body, ops)
	}
	lease, _ := strings.CutPrefix(page, "Authorization: Bearer ")
	w := s.open("Sec-Websocket-Protocol: permitd.v1, permitd.token." + base64.RawURLEncoding.EncodeToString([]byte(lease)))
	hasFields(t, w.expect("welcome"), message{"principal": "shop"})
}

func TestSubprotocolsMayComeOnSeveralHeaderLines(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	token := tokenProtocol + base64.RawURLEncoding.EncodeToString([]byte(strings.TrimPrefix(ops,
		"Authorization: Bearer ")))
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
		if got := w.Subprotocol(); got != channelProtocol {
			t.Errorf("%q: got the subprotocol %q, want %q", lines, got, channelProtocol)
		}
	}
}
