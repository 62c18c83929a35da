package conformance

// This file has the scenario with a forward proxy, such as Squid, which the environment names.

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// proxiedLoopback is 127.0.0.1 as one number. Unlike with the usual spellings, the libraries use their proxy for it.
const proxiedLoopback = "2130706433"

// tunnelTo returns the URL of a proxy that connects each CONNECT to a link, or else answers with the status in refusal.
func tunnelTo(t *testing.T, l *link, refusal *atomic.Int64) *url.URL {
	return must(url.Parse(serveHTTP(t, func(w http.ResponseWriter, _ *http.Request) {
		if status := int(refusal.Load()); status != 0 {
			w.Header().Set("Proxy-Authenticate", `Basic realm="proxy"`)
			http.Error(w, "<html>Access denied</html>", status)
			return
		}
		server, err := net.Dial("tcp", strings.TrimPrefix(l.url, "http://"))
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		defer func() { _ = server.Close() }()
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		_, _ = io.WriteString(conn, "HTTP/1.1 200 OK\r\n\r\n")
		go func() {
			_, _ = io.Copy(conn, server)
			_ = conn.Close()
		}()
		_, _ = io.Copy(server, conn)
	})))
}

// proxyEnvironment makes each runtime use a proxy. Node needs the package undici, because NODE_USE_ENV_PROXY
// sends no CONNECT for a server without TLS.
func proxyEnvironment(proxy *url.URL) []string {
	undici := must(filepath.Abs("../../clients/.venv/node_modules/undici/index.js"))
	setUp := fmt.Sprintf(`import {ProxyAgent, setGlobalDispatcher} from "file://%s"
		setGlobalDispatcher(new ProxyAgent({uri: "%s", proxyTunnel: true}))`, undici, proxy)
	return []string{
		"http_proxy=" + proxy.String(),
		"JAVA_TOOL_OPTIONS=-Dhttp.proxyHost=" + proxy.Hostname() + " -Dhttp.proxyPort=" + proxy.Port(),
		"NODE_OPTIONS=--import=data:text/javascript," + url.PathEscape(setUp),
	}
}

func TestAllClientsTreatAForwardProxyAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	forActors(t, native, " clients take only its 5xx for an outage", func(t *testing.T, begin starter) {
		l := start(t, "--data", ":memory:", "--allow-host", proxiedLoopback).link(0)
		server := strings.Replace(l.url, "127.0.0.1", proxiedLoopback, 1)
		var refusal atomic.Int64
		a := begin(t, proxyEnvironment(tunnelTo(t, l, &refusal))...)
		a.connect("holder", server, "")
		holder := a.holdLock("holder", "gpu")
		refusal.Store(http.StatusForbidden)
		l.reset()

		for _, status := range []int64{500, 503} {
			refusal.Store(status)
			a.connect(fmt.Sprint(status), server, "")
			a.request(fmt.Sprint(status), "gpu", request{Wait: "0ms"}).failsAs("unavailable")
		}
		for _, status := range []int64{407, 403} {
			refusal.Store(status)
			// The first call may meet a dial that has got the previous status.
			a.request("holder", "gpu", request{}).isRejected("no_proxy")
			a.request("holder", "gpu", request{}).isRejected(fmt.Sprint("status ", status))
		}

		refusal.Store(0)
		l.awaitSent(t, 2, "granted")
		holder.release()
	})
}

// The JDK reports a 403 as an exception, and a 407 as a response without a body.
func TestJavaTakesARefusedTunnelForNoOutageOverREST(t *testing.T) {
	t.Parallel()
	var refusal atomic.Int64
	proxy := tunnelTo(t, &link{url: deadURL(t)}, &refusal)
	a := inJava(t, "JAVA_TOOL_OPTIONS=-Dhttps.proxyHost="+proxy.Hostname()+" -Dhttps.proxyPort="+proxy.Port())
	a.connect("anna", strings.Replace(deadURL(t), "http://127.0.0.1", "https://"+proxiedLoopback, 1), "")
	read := probe{Call: "availablePermits", Field: "semaphore", Value: []byte(`"gpu"`)}

	for _, status := range []int64{403, 407} {
		refusal.Store(status)
		a.ask(order{Do: "probe", Client: "anna", Probe: read}).isRejected(fmt.Sprint("status ", status))
	}
}
