package conformance

// This file has the scenarios with a reverse proxy that answers in permitd's place.

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

const accessSecret = "hunter2, and: more"

var accessHeaders = map[string]string{"Access-Id": "ci", "Access-Secret": accessSecret}

// reverseProxy passes requests on to the server, and answers 404 while that is down.
func (p *permitd) reverseProxy() http.HandlerFunc {
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(p.url)))
	proxy.Transport = &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(_ context.Context, _, addr string) (net.Conn, error) { return dial(p.t, addr) },
	}
	proxy.ErrorHandler = func(w http.ResponseWriter, r *http.Request, _ error) {
		w.Header().Set("Access-Control-Allow-Origin", "*") // Otherwise a page cannot see the status.
		http.NotFound(w, r)
	}
	return proxy.ServeHTTP
}

// signInProxy returns the URL of a proxy that shows a sign-in page to requests without accessHeaders.
func (p *permitd) signInProxy() string {
	pass := p.reverseProxy()
	return serveHTTP(p.t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Access-Id") == "ci" && r.Header.Get("Access-Secret") == accessSecret {
			pass(w, r)
		} else {
			_, _ = io.WriteString(w, "<html>Sign in</html>")
		}
	})
}

// isRejected expects a failure that is no outage, and whose text has a part.
func (k *ask) isRejected(part string) {
	k.actor.t.Helper()
	e := k.expect("failed")
	if e.Unavailable || e.Kind == "unavailable" || !strings.Contains(e.Detail, part) {
		k.actor.t.Errorf("got %q of the kind %q, unavailable: %t; want %q and no outage",
			e.Detail, e.Kind, e.Unavailable, part)
	}
}

// loseRoute kills the server of a request that waits behind reverseProxy. It returns when the client has retried the
// 404. While isSlow is true, each handshake is delayed by a little more than Chromium delays it after many failures.
func loseRoute(t *testing.T, a *actor, isSlow *atomic.Bool) (s *permitd, holder event, waiter *ask) {
	s = start(t, "--data", t.TempDir())
	a.connect("anna", s.url, "")
	holder = a.request("anna", "gpu", request{Limit: 1, TTL: anHour}).expect("granted")
	var handshakes, answered atomic.Int64
	pass := s.reverseProxy()
	front := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		// Firefox makes most of its attempts with a plain request alone.
		if (r.Header.Get("Upgrade") == "") == strings.Contains(t.Name(), "Firefox") {
			handshakes.Add(1)
		}
		if isSlow.Load() && r.Header.Get("Upgrade") != "" {
			time.Sleep(5100 * time.Millisecond)
		}
		pass(w, r)
		answered.Add(1)
	})
	a.connect("ben", front, "")
	waiter = a.request("ben", "gpu", request{Limit: 1})
	waiter.expect("waiting")
	if strings.Contains(t.Name(), "Firefox") {
		testenv.AwaitEqual(t, "the plain request after connecting is answered", 1, answered.Load)
	}
	s.end(syscall.SIGKILL)
	handshakes.Store(0)
	testenv.Await(t, "the client has dialled twice more", func() (int64, bool) {
		return handshakes.Load(), handshakes.Load() >= 2
	})
	return s, holder, waiter
}

func outlastMissingRoute(t *testing.T, a *actor) {
	s, holder, waiter := loseRoute(t, a, new(atomic.Bool))
	s.start()
	s.breaks("gpu", holder, "")
	waiter.expect("granted")
	waiter.release()
}

func giveUpDeletedRoute(t *testing.T, a *actor) {
	began := time.Now()
	var isSlow atomic.Bool
	s, _, waiter := loseRoute(t, a, &isSlow)
	a.request("ben", "gpu", request{Wait: "0ms"}).isRejected("404")
	a.request("ben", "gpu", request{Wait: "500ms"}).isRejected("404")
	a.request("ben", "gpu", request{Timeout: "1ms"}).isRejected("404")

	a.connect("newcomer", serveHTTP(t, s.reverseProxy()), "")
	asked := time.Now()
	a.request("newcomer", "gpu", request{}).isRejected("404")
	if took := time.Since(asked); took >= 30*time.Second {
		t.Errorf("got the error after %v, want a URL that has never worked to fail at once", took)
	}

	isSlow.Store(strings.Contains(t.Name(), "/JavaScript_in_Node")) // Node stands in for Chromium at its slowest.
	waiter.isRejected("404")
	isSlow.Store(false)
	if took := time.Since(began); took < 30*time.Second {
		t.Errorf("got the error after %v, want 30 s of retries", took)
	}
	s.start() // The client can now release and cancel, and so closes at once.
}

// Each client is named for where its headers come from. The option replaces the environment, so "both" lacks the
// secret.
func sendHeaders(t *testing.T, begin starter) {
	front := start(t, "--data", ":memory:", "--tokens", tokensFile(t)).signInProxy()
	a := begin(t, "PERMITD_URL="+front, "PERMITD_HEADERS=\ufeffAccess-Id: ci\r\n\r\n access-secret:"+accessSecret+" \n")
	a.connect("environment", "", token)
	a.request("environment", "gpu", request{Limit: 2}).expect("granted")
	a.order(order{Do: "connect", Client: "option", URL: front, Token: token, Headers: accessHeaders})
	a.request("option", "gpu", request{Limit: 2}).expect("granted")
	a.order(order{Do: "connect", Client: "both", Token: token, Headers: map[string]string{"Access-Id": "ci"}})
	a.request("both", "gpu", request{}).isRejected("PERMITD_HEADERS")
	if !strings.Contains(t.Name(), "permitd_run") { // On the command line, each flag has its own variable.
		a.connect("neither", front, token)
		a.request("neither", "gpu", request{}).isRejected("200")
	}
}

func refuseBadHeaders(t *testing.T, a *actor) {
	for name, value := range map[string]string{
		"Empty": " ", "Two-Lines": "hunter2\nhunter2", "Not-Ascii": "hunter2€",
		"hunter2 x": "y", "access-id": "hunter2",
		"Host": "hunter2", "Sec-WebSocket-Protocol": "hunter2", "Authorization": "hunter2",
	} {
		a.order(order{
			Do: "connect", Client: name, URL: deadURL(t), Token: token,
			Headers: map[string]string{"Access-Id": "ci", name: value},
		})
		a.request(name, "gpu", request{Wait: "0ms"}).isRejected("invalid header")
	}
	if strings.Contains(a.logged(), "hunter2") {
		t.Errorf("got a secret in %q, want none", a.logged())
	}
}

func nameRedirects(t *testing.T, a *actor) {
	var leaked atomic.Bool
	other := serveHTTP(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Access-Secret") != "" {
			leaked.Store(true)
		}
	})
	redirected := func(status int, to string) *ask {
		front := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, to+"/v1/ws?state=hunter2", status)
		})
		a.order(order{Do: "connect", Client: front, URL: front, Headers: accessHeaders})
		return a.request(front, "gpu", request{})
	}
	for _, status := range []int{301, 302, 303, 307} {
		redirected(status, other).isRejected("redirected to " + other + "/v1/ws")
	}
	redirected(307, strings.Replace(other, "http", "ws", 1)).expect("failed") // Python follows this one.
	redirected(307, "").isRejected("redirect")                                // This one is a loop.
	if leaked.Load() {
		t.Error("got the secret header at another server, want it dropped")
	}
	if strings.Contains(a.logged(), "hunter2") {
		t.Errorf("got a secret in %q, want none", a.logged())
	}
}

// A holder keeps dialling, with pauses. A call that times out in such a pause must not let its program fail open.
func timeOutWhileRejected(t *testing.T, a *actor) {
	s := start(t, "--data", t.TempDir())
	pass := s.reverseProxy()
	var rejects atomic.Bool
	a.connect("anna", serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		if rejects.Load() {
			w.WriteHeader(http.StatusForbidden)
		} else {
			pass(w, r)
		}
	}), "")
	holder := a.holdLock("anna", "gpu")
	rejects.Store(true)
	s.end(syscall.SIGKILL)

	a.request("anna", "gpu", request{}).isRejected("403")
	a.request("anna", "gpu", request{Timeout: "1ms"}).isRejected("403")

	s.start()
	rejects.Store(false)
	holder.release()
}
