package server

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/testenv"
	rules "github.com/permitd/permitd/engine/semaphore"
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
	s.answers(201, "PUT", db, "limit=1", ops)
	return s, tokens
}

func TestATokenAllowsWhatItsScopesAndSemaphoresSay(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	for _, test := range []struct {
		status            int
		method, path, who string
	}{
		{401, "GET", "/v1/semaphores", "X: y"},
		{401, "GET", "/v1/semaphores", "Authorization: Bearer other"},
		{401, "GET", "/metrics", "X: y"},
		{403, "GET", "/v1/semaphores", ci},
		{200, "GET", "/v1/semaphores", ops},
		{200, "GET", "/healthz", "X: y"},
		{200, "POST", "/v1/semaphores/ci%2Fbuild/acquire?limit=1", ci},
		{403, "POST", "/v1/semaphores/backup/acquire?limit=1", ci},
		{403, "POST", db + "/acquire?ttl=0", ci},
		{403, "PUT", db, ci},
		{403, "DELETE", db, ci},
		{401, "POST", db + "/acquire", "X: y"},
		{201, "PUT", "/v1/semaphores/team%2Fx?limit=1", team},
		{403, "PUT", "/v1/semaphores/x?limit=1", team},
		{403, "POST", "/v1/nodes/recover", team}, // concerns all semaphores
		{403, "POST", "/v1/upgrade/finish", team},
		{403, "GET", "/v1/backup", team},
		{403, "GET", "/v1/backup", ci},
		{403, "GET", "/metrics", team},
	} {
		s.answers(test.status, test.method, test.path, "", test.who)
	}
	lease := s.answers(200, "POST", db+"/acquire", "priority=100", ci, "Accept: text/plain")
	s.answers(200, "POST", db+"/renew", "lease="+lease) // whoever has the lease needs no token
	s.answers(200, "POST", db+"/release", "lease="+lease)
}

func TestASignedTokenWorksForWhatItNames(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	page := "Authorization: Bearer " + s.answers(200, "POST", "/v1/tokens", `{"semaphores":["pages/*"],"scopes":["lease","read"],"name":"shop"}`, ops, "Accept: text/plain")
	s.answers(200, "POST", "/v1/semaphores/pages%2F1/acquire", "limit=1", page)
	s.answers(403, "POST", db+"/acquire", "", page)
	s.answers(403, "POST", "/v1/tokens", "", page)
	if text := s.answers(200, "GET", "/v1/semaphores", "", page); strings.Contains(text, `"db"`) || !strings.Contains(text, "pages/1") {
		t.Error(text)
	}
	if text := s.answers(200, "GET", "/v1/leases", "", page); !strings.Contains(text, `"principal":"shop"`) {
		t.Error(text)
	}
	s.answers(401, "GET", "/v1/semaphores", "", page+"x")
	s.answers(403, "POST", "/v1/tokens", "", ci)
	for _, body := range []string{"ttl=25h", "ttl=0", "scopes=root", "priority_max=101", `{"semaphores":[]}`} {
		s.answers(400, "POST", "/v1/tokens", body, ops)
	}
	lease, _ := strings.CutPrefix(page, "Authorization: Bearer ")
	w := s.open("Sec-Websocket-Protocol: permitd.v1, permitd.token." + base64.RawURLEncoding.EncodeToString([]byte(lease)))
	if m := w.expect("welcome"); m["principal"] != "shop" {
		t.Errorf("%v", m)
	}
}

func TestATokenThatIsRevokedEndsWhatItHasOpen(t *testing.T) {
	t.Parallel()
	s, tokens := serveTokens(t)
	w := s.open(ci)
	w.send(`{"type":"acquire","ref":"1","semaphore":"db"}`)
	w.expect("granted")
	stream := s.holds("wait=1h", ci)
	stream.expect("waiting")
	waiting := make(chan int, 1)
	go func() { waiting <- s.ask("POST", db+"/acquire", "wait=1m", ci).Code }()
	s.awaitText(`"waiting":2`, db, ops)
	if err := tokens.Replace([]byte(opsEntry)); err != nil {
		t.Fatal(err)
	}
	if code := testenv.Receive(t, "the waiting call is answered", waiting); code != 401 {
		t.Error(code)
	}
	if m := stream.expect("error"); m["kind"] != "unauthenticated" {
		t.Errorf("%v", m)
	}
	if code := w.closed(); code != 4401 {
		t.Error(code)
	}
	if code := s.open(ci).closed(); code != 4401 {
		t.Error(code)
	}
	if text := s.answers(200, "GET", db, "", ops); !strings.Contains(text, `"in_use":1`) { // its holder may still trust the lease
		t.Error(text)
	}
}

func TestAPrincipalHasOnlySoManyRequestsUnderWay(t *testing.T) {
	t.Parallel()
	tokens, err := ReadTokens([]byte(opsEntry))
	if err != nil {
		t.Fatal(err)
	}
	s := serve(t, func(c *Config) { c.Tokens, c.MaxRequests = tokens, 1 })
	signed := "Authorization: Bearer " + s.answers(200, "POST", "/v1/tokens", "scopes=lease,read", ops, "Accept: text/plain")
	held := s.answers(200, "POST", db+"/acquire", "limit=1", signed, "Accept: text/plain")
	waited := make(chan int, 1)
	go func() { waited <- s.ask("POST", db+"/acquire", "wait=1m", signed).Code }()
	s.awaitText(`"waiting":1`, db, signed)
	s.answers(429, "POST", db+"/acquire", "", signed)
	s.answers(200, "POST", db+"/release", "lease="+held) // never held up
	if code := testenv.Receive(t, "the waiting call is answered", waited); code != 200 {
		t.Error(code)
	}
}

func TestAFileOfTokensIsReadStrictly(t *testing.T) {
	t.Parallel()
	for text, says := range map[string]string{
		"":                        "empty",
		"[]":                      "",
		opsEntry + ciEntry:        "",
		opsEntry + opsEntry:       "twice",
		"- {name: x}":             "sha256",
		"- {name: x, color: red}": "color",
		strings.Replace(ciEntry, "[lease]", "[root]", 1):    "scopes",
		strings.Replace(ciEntry, "name: ci", "name: ''", 1): "name",
		strings.Replace(ciEntry, "10}", "101}", 1):          "priority_max",
	} {
		_, err := ReadTokens([]byte(text))
		if (err == nil) != (says == "") || err != nil && !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestPatternsNameSemaphores(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		pattern, text string
		want          bool
	}{
		{"*", "", true},
		{"*", "a/b", true},
		{"db", "db", true},
		{"db", "db2", false},
		{"ci/*", "ci/", true},
		{"ci/*", "ci", false},
		{"*/db", "a/db", true},
		{"a*b*c", "abc", true},
		{"a*b*c", "a-b-b-c", true},
		{"a*b*c", "acb", false},
		{"a*a", "a", false},
		{"ci/*", "ci/a*", true},
		{"ci/a*", "ci/*", false}, // one pattern covers another
	} {
		if got := rules.Matches(test.pattern, test.text); got != test.want {
			t.Errorf("%+v", test)
		}
	}
}
