package server

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/internal/testio"
)

func TestHostsAreServedAsAllowed(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		local  bool
		allow  []string
		serves []string
		not    string
	}{
		{true, nil, []string{"localhost:7707", "127.0.0.1", "[::1]:7707", "a.localhost."}, "permitd.example"},
		{true, []string{"Permitd.example"}, []string{"permitd.example:8443", "localhost"}, "evil.example"},
		{false, nil, []string{"permitd.example", "10.0.0.1:80"}, ""},
	} {
		s := &Server{cfg: Config{LocalOnly: test.local, AllowHosts: test.allow}}
		for _, host := range test.serves {
			if !s.servesHost(host) {
				t.Errorf("%+v: %s is not served", test, host)
			}
		}
		if test.not != "" && s.servesHost(test.not) {
			t.Errorf("%+v: %s is served", test, test.not)
		}
	}
	s := serve(t)
	s.expectStatus(421, "GET", "/v1/semaphores", "", "Host: evil.example")
	s.expectStatus(421, "GET", "/v1/semaphores", "", "Host: a.localhost.other.example")
	s.expectStatus(421, "GET", "/v1/semaphores", "", "Host: evil.example", forwardedHeader+": ")
	s.expectStatus(401, "GET", "/v1/semaphores", "", "Host: evil.example", forwardedHeader+": permitd1.e30.e30")
	for _, path := range []string{"/healthz", "/readyz", "/leader"} { // of a health check: a pod's address, or none
		s.expectStatus(200, "GET", path, "", "Host: 10.0.0.7:7707")
		s.expectStatus(200, "GET", path, "", "Host: ")
	}
}

func TestPagesOfAllowedOriginsMayAsk(t *testing.T) {
	t.Parallel()
	logged := &testio.Buffer{}
	s := serve(t, func(c *Config) {
		c.AllowOrigins, c.LocalOnly, c.Log = []string{"https://App.example:443", "tauri://localhost", "chrome-extension://abc/"}, false, logged.Logger()
	})
	for _, test := range []struct {
		origin, host   string
		allowed, other bool // other: the page needs CORS
	}{
		{"https://app.example", "permitd.example", true, true},
		{"https://APP.example:443", "permitd.example", true, true},
		{"https://permitd.example", "permitd.example", true, false},
		{"https://permitd.example:443", "permitd.example", true, false},
		{"https://permitd.example", "permitd.example:443", true, false}, // a proxy wrote the port out
		{"http://permitd.example", "permitd.example:80", true, false},
		{"https://permitd.example:8443", "permitd.example", false, false},
		{"http://app.example", "permitd.example", false, false},
		{"https://evil.example", "permitd.example", false, false},
		{"tauri://localhost", "permitd.example", true, true},
		{"chrome-extension://abc", "permitd.example", true, true},
		{"chrome-extension://abd", "permitd.example", false, false},
		{"tauri://localhost:80", "permitd.example", false, false},
		{"capacitor://localhost", "localhost", false, false}, // An app is never the server's own page.
		{"null", "permitd.example", false, false},
	} {
		preflight := s.doRequest("OPTIONS", db+"/acquire", "", "Host: "+test.host, "Origin: "+test.origin,
			"Access-Control-Request-Method: POST")
		request := s.doRequest("POST", db+"/acquire", "limit=100", "Host: "+test.host, "Origin: "+test.origin)
		if (preflight.Code == 204) != test.allowed || (request.Code == 200) != test.allowed {
			t.Errorf("%+v: got %d for the preflight and %d for the request, want 204 and 200 if and only if it is allowed", test, preflight.Code, request.Code)
		}
		if shared := request.Header().Get("Access-Control-Allow-Origin"); (shared == test.origin) != test.other {
			t.Errorf("%+v: got Access-Control-Allow-Origin %q; want the page's origin there: %v",
				test, shared, test.other)
		}
		_, response, err := websocket.DefaultDialer.Dial("ws"+strings.TrimPrefix(s.url, "http")+channelPath,
			http.Header{"Origin": {test.origin}, "Host": {test.host}})
		if (err == nil) != test.allowed {
			t.Errorf("%+v: a channel got %v, %v; want it to open: %v", test, response, err, test.allowed)
		}
	}
	assertContains(t, logged.String(), "--allow-origin", "https://evil.example")
	assertContains(t, s.expectStatus(403, "POST", db+"/acquire", "", "Origin: null"), "cannot allow that origin")
	for _, origin := range []string{
		"app.example", "https://*.example", "https://app.example/path", "*", "null", "chrome-extension://*", "tauri://",
		"ftp://app.example", "htp://app.example", "htttps://app.example", "ws://app.example", "WSS://app.example",
		"file://app.example", "//app.example", "localhost:3000",
	} {
		if _, err := New(Config{AllowOrigins: []string{origin}}); err == nil || !strings.Contains(err.Error(), origin) {
			t.Errorf("got the error %v, want one that names %q", err, origin)
		}
	}
}

func TestCredentialsAreAllowedOnlyWhereTheLeaseStringAuthorises(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) { c.AllowOrigins = []string{"https://app.example"} })
	for path, want := range map[string]string{
		"/v1/release":                      "true",
		"/v1/renew":                        "true",
		db + "/release":                    "true",
		"/v1/semaphores/pages%2F1/renew":   "true",
		db + "/acquire":                    "",
		"/v1/tokens":                       "",
		"/v1/semaphores/release":           "",
		"/v1/semaphores/db%2Frelease":      "",
		"/v1/semaphores/db|%2Frelease":     "",
		"/v1/semaphores/db/leases/release": "",
	} {
		for origin, want := range map[string]string{"https://app.example": want, "https://other.example": ""} {
			for _, method := range []string{"OPTIONS", "POST"} {
				w := s.doRequest(method, path, "", "Origin: "+origin, "Access-Control-Request-Method: POST")
				if got := w.Header().Get("Access-Control-Allow-Credentials"); got != want {
					t.Errorf("%s %s from %s: got Access-Control-Allow-Credentials %q, want %q",
						method, path, origin, got, want)
				}
			}
		}
	}
}
