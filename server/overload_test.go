package server

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
)

func withUsers(t *testing.T) func(*Config) {
	t.Helper()
	tokens, err := ReadTokens([]byte(opsEntry + ciEntry))
	if err != nil {
		t.Fatal(err)
	}
	return func(c *Config) { c.Tokens = tokens }
}

func TestOthersConnectAndRenewWhileOneUserLeaksConnections(t *testing.T) {
	t.Parallel()
	nodes := []engine.Node{quorum.NewMemory("a"), quorum.NewMemory("b"), quorum.NewMemory("c")}
	s := serveOn(t, nodes, withUsers(t), func(c *Config) { c.MaxConnections = 32 })
	lease := s.answers(200, "POST", db+"/acquire", "limit=9&ttl=1h", ci, "Accept: text/plain")
	for range 32 {
		s.open(ci).expect("welcome")
	}
	if code := s.open(ci).closed(); code != websocket.CloseTryAgainLater {
		t.Error(code)
	}
	s.open(ops).expect("welcome")
	proxy := &http.Client{Transport: &http.Transport{}} // one connection for several users
	defer proxy.CloseIdleConnections()
	for _, step := range []struct {
		token, path, body string
		want              int
	}{
		{"ops-token", "/acquire", "", 200},
		{"ci-token", "/acquire", "", 503},
		{"ci-token", "/renew", "lease=" + lease, 200},
		{"", "/release", "lease=" + lease, 200},
	} {
		r, _ := http.NewRequest("POST", s.url+db+step.path, strings.NewReader(step.body))
		r.Header.Set("Authorization", "Bearer "+step.token)
		response, err := proxy.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		var text strings.Builder
		if _ = response.Write(&text); response.StatusCode != step.want {
			t.Errorf("%+v: %s", step, &text)
		}
	}
	serveOn(t, nodes, withUsers(t)).answers(200, "POST", db+"/acquire", "", ops) // another replica gets in, too
	if text := s.answers(200, "GET", "/metrics", "", ops); !strings.Contains(text, `permitd_quota_heaviest_user{resource="connections",user="ci"} 32`) {
		t.Error(text)
	}
}

func TestNearTheMemoryLimitOnlyTheHeaviestUserIsRefused(t *testing.T) {
	t.Parallel()
	s := serve(t, withUsers(t), func(c *Config) { c.MemoryLimit = 1 << 20 })
	for range 300 {
		s.ask("POST", db+"/acquire", "limit=999&ttl=1h", ci)
	}
	if p := problemIn(t, s.answers(429, "POST", db+"/acquire", "", ci)); p.Kind != kindTooManyRequests || !strings.Contains(p.Detail, `"ci" take 100%`) {
		t.Errorf("%+v", p)
	}
	s.answers(200, "POST", db+"/acquire", "", ops)
}

func TestWhileMemoryIsLowTheHeaviestUserGetsNoMoreOfAnything(t *testing.T) {
	t.Parallel()
	s := serve(t, withUsers(t), func(c *Config) { c.MemoryLimit, c.MaxConnections = 20<<20, 100 })
	for range 32 {
		s.open(ci).expect("welcome")
	}
	for range 600 {
		s.answers(200, "POST", db+"/acquire", "limit=999&ttl=1h", ci)
	}
	s.SetLowMemory(true)
	if code := s.open(ci).closed(); code != websocket.CloseTryAgainLater {
		t.Error(code)
	}
	s.answers(429, "POST", db+"/acquire", "", ci)
	s.open(ops).expect("welcome")
	s.answers(200, "POST", db+"/acquire", "", ops)
	warned, now := map[string]time.Time{}, time.Now()
	s.warnOfOverload(warned, now)
	if s.warnOfOverload(warned, now.Add(time.Second)); len(warned) != 2 || !warned["memory"].Equal(now) {
		t.Error(warned)
	}
	s.SetLowMemory(false)
	s.open(ci).expect("welcome")
	s.answers(200, "POST", db+"/acquire", "", ci)
}

func TestConnectionsThatFillTheMemoryDoNotCostAnotherUserItsLeases(t *testing.T) {
	t.Parallel()
	s := serve(t, withUsers(t), func(c *Config) { c.MemoryLimit = 10 << 20 })
	for range 32 {
		s.open(ci).expect("welcome")
	}
	for range 250 {
		s.answers(200, "POST", db+"/acquire", "limit=999&ttl=1h", ops)
	}
	s.SetLowMemory(true)
	s.answers(429, "POST", db+"/acquire", "", ci)
	s.answers(200, "POST", db+"/acquire", "", ops)
}
