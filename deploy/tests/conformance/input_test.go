package conformance

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func acceptSpellings(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	pass := httputil.NewSingleHostReverseProxy(must(url.Parse(s.url)))
	proxy := httptest.NewServer(http.StripPrefix("/Tools/permitd", pass))
	t.Cleanup(proxy.Close)
	host := strings.TrimPrefix(s.url, "http://")
	for _, spelling := range []string{
		host, "ws://" + host + "/", "HTTP://" + host, " " + deadURL(t) + " , " + host + " ",
		proxy.URL + "/Tools/permitd/",
		strings.Replace(proxy.URL, "http://127.0.0.1", "localhost", 1) + "/Tools/permitd",
	} {
		t.Log(spelling)
		a.connect(spelling, spelling, "")
		k := a.acquire(spelling, "gpu", client.Request{Limit: 1})
		k.expect("granted")
		k.release()
	}
	for _, wrong := range []string{"ftp://" + host, "http://", s.url + ",http://127.0.0.1:port"} {
		a.connect(wrong, wrong, "")
		a.acquire(wrong, "gpu", client.Request{}).expect("failed")
	}
}

// All these requests may wait for a day, so a client that retried would time the test out.
func failAtOnce(t *testing.T, a *actor) {
	secure, _ := startSecure(t)
	plain := start(t, "--data", ":memory:")
	for name, url := range map[string]string{
		"an unknown certificate":    secure.url,
		"TLS where there is none":   strings.Replace(plain.url, "http", "https", 1),
		"no TLS where it is needed": strings.Replace(secure.url, "https", "http", 1),
		"a wrong path":              plain.url + "/nothing",
	} {
		t.Log(name)
		a.connect(name, url, "")
		t.Log(a.acquire(name, "gpu", client.Request{Limit: 1}).expect("failed").Detail)
	}
	a.connect("one is right", secure.url+","+plain.url, "")
	a.acquire("one is right", "gpu", client.Request{Limit: 1}).expect("granted")
}

func failOversizedCall(t *testing.T, a *actor) {
	l := start(t, "--data", ":memory:").link(0)
	a.connect("anna", l.url, "")
	k := a.acquire("anna", "gpu", client.Request{Limit: 2})
	k.expect("granted")
	before := l.accepted.Load()
	for _, value := range []string{strings.Repeat("x", 70_000), strings.Repeat("€", 25_000)} {
		a.acquire("anna", "gpu", client.Request{Attributes: map[string]string{"tenant": value}}).expect("failed")
	}
	k.release()
	if l.accepted.Load() != before {
		t.Error("the connection was lost")
	}
}

// The grant has a number where the list of permits belongs. The request may wait for a day, but must fail now.
func failOnUnreadableAnswer(t *testing.T, a *actor) {
	a.connect("anna", fakeServer(t, func(m message) message {
		if m["type"] != "acquire" {
			return message{"type": "cancelled"}
		}
		if must(time.ParseDuration(m["wait"].(string))) == 0 {
			return message{"type": "refused", "status": 423, "kind": "no_permit"}
		}
		return message{"type": "granted", "id": "a", "lease": "a.b", "permits": 7}
	}), "")
	a.acquire("anna", "gpu", client.Request{}).expect("failed")
}

func keepSecrets(t *testing.T, a *actor) {
	const secret = "hunter2"
	s := start(t, "--data", ":memory:", "--tokens", tokensFile(t))
	dead := strings.Replace(deadURL(t), "//", "//anna:"+secret+"@", 1)
	for _, o := range []order{
		{URL: s.url, Token: secret},
		{URL: s.url, Token: secret + "\nmore"},
		{URL: s.url, Token: secret + "€"},
		{URL: dead},
		{URL: dead + "x"},
	} {
		a.connect(o.URL+o.Token, o.URL, o.Token)
		e := a.acquire(o.URL+o.Token, "gpu", client.Request{Wait: client.NoWait}).expect("failed")
		if strings.Contains(a.logged(), secret) {
			t.Fatalf("the secret shows with the URL %q and the token %q: %s", o.URL, o.Token, e.Detail)
		}
	}
}

func readEnvironment(t *testing.T, begin starter) {
	s, ca := startSecure(t)
	tokenFile := testenv.TempFile(t, token+"\n")
	for _, credential := range []string{"PERMITD_TOKEN=" + token + "\n", "PERMITD_TOKEN_FILE=" + tokenFile} {
		a := begin(t, "PERMITD_URL="+deadURL(t)+","+s.url, "PERMITD_CA="+ca, credential)
		a.connect("anna", "", "")
		// It does not release: a client waits only 5 s for that, which a new JVM may need for one more TLS handshake.
		a.acquire("anna", "gpu", client.Request{Limit: 2}).expect("granted")
		if strings.Contains(t.Name(), "permitd_run") {
			continue // on the command line, each flag has its own variable
		}
		a.order(order{Do: "connect", Client: "ben", URL: s.url, CA: ca})
		a.acquire("ben", "gpu", client.Request{}).failsAs("unauthenticated")
	}
}

func skipProxy(t *testing.T, begin starter) {
	proxy := deadURL(t)
	except := ""
	if strings.Contains(t.Name(), "Deno") { // which picks the proxy itself, as the manual says
		except = "127.0.0.1"
	}
	a := begin(t, "http_proxy="+proxy, "HTTP_PROXY="+proxy, "https_proxy="+proxy,
		"no_proxy="+except, "NO_PROXY="+except)
	a.connect("anna", start(t, "--data", ":memory:").url, "")
	a.acquire("anna", "gpu", client.Request{Limit: 1, Wait: client.NoWait}).expect("granted")
}
