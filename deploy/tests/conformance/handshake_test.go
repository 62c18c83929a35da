package conformance

// This file has the scenarios with a proxy that passes plain requests on, but not every WebSocket handshake.

import (
	"fmt"
	"net/http"
	"regexp"
	"sync/atomic"
	"testing"
)

func TestFailedHandshakesInAllClients(t *testing.T) {
	t.Parallel()
	forActors(t, 0, " clients take blocked WebSockets for no outage", nameBlockedWebSockets)
	forActors(t, library, " clients take a gateway error for an outage", reportGatewayErrors)
	forActors(t, native, " clients explain two headers on one line", explainJoinedHeaders)
}

// refusingHandshakes returns the URL of a proxy that answers the first n handshakes with a status.
func (p *permitd) refusingHandshakes(status int, n int64) string {
	var handshakes atomic.Int64
	pass := p.reverseProxy()
	return serveHTTP(p.t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "" && handshakes.Add(1) <= n {
			w.WriteHeader(status)
		} else {
			pass(w, r)
		}
	})
}

const allHandshakes = 1 << 30

func nameBlockedWebSockets(t *testing.T, begin starter) {
	s := start(t, "--data", ":memory:")
	pass := s.reverseProxy()
	stripping := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Upgrade")
		pass(w, r)
	})
	envoy := s.refusingHandshakes(http.StatusForbidden, allHandshakes)
	a := begin(t)
	for _, url := range []string{envoy, stripping, envoy + "," + stripping} {
		a.connect(url, url, "")
		a.request(url, "gpu", request{Limit: 1, Wait: "0ms"}).isRejected("pass WebSockets on")
	}
}

// A page and Deno cannot see the status of a failed handshake, so for them the proxy also fails plain requests.
func reportGatewayErrors(t *testing.T, begin starter) {
	s := start(t, "--data", ":memory:")
	a := begin(t)
	seesStatus := !regexp.MustCompile("a_tab|Deno").MatchString(t.Name())
	for _, status := range []int{502, 503, 504} {
		url := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) })
		if seesStatus {
			url = s.refusingHandshakes(status, allHandshakes)
		}
		a.connect(fmt.Sprint(status), url, "")
		if e := a.request(fmt.Sprint(status), "gpu", request{Wait: "0ms"}).expect("failed"); !e.Unavailable {
			t.Errorf("%d: got %q, want an outage", status, e.Detail)
		}
	}
	a.connect("waiter", s.refusingHandshakes(http.StatusBadGateway, 3), "")
	a.request("waiter", "gpu", request{Limit: 2}).expect("granted")
	if !seesStatus {
		// This is how a server looks that has come back just after the handshake.
		a.connect("try", s.refusingHandshakes(http.StatusBadGateway, 1), "")
		a.request("try", "gpu", request{Limit: 2, Wait: "0ms"}).expect("granted")
	}
}

func TestJavaScriptTakesA501ForBlockedWebSocketsOnlyWhileHTTPWorks(t *testing.T) {
	t.Parallel()
	a := actors["JavaScript in Node"].start(t)
	pass := start(t, "--data", ":memory:").reverseProxy()
	var frozen atomic.Bool
	a.connect("anna", serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case frozen.Load():
			<-t.Context().Done()
		case r.Header.Get("Upgrade") != "":
			w.WriteHeader(http.StatusNotImplemented)
		default:
			pass(w, r)
		}
	}), "")
	a.request("anna", "gpu", request{Wait: "0ms"}).isRejected("pass WebSockets on")
	frozen.Store(true)
	if e := a.request("anna", "gpu", request{Wait: "0ms"}).expect("failed"); !e.Unavailable {
		t.Errorf("got %q from a frozen server, want an outage", e.Detail)
	}
}

func explainJoinedHeaders(t *testing.T, begin starter) {
	front := serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	a := begin(t, "PERMITD_URL="+front, "PERMITD_HEADERS=Access-Id: ci, Access-Secret: hunter2")
	a.connect("anna", "", "")
	a.request("anna", "gpu", request{}).isRejected("one header on each line")
}
