//go:build unix

package platforms

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/testenv"
)

// gateway says how to run a gateway with its file in the manual, and how it differs from the others.
type gateway struct {
	file string // The manual's block of code has this name.
	// command returns what runs the file in dir, on address. With balanced, it adds the manual's settings for a load
	// balancer.
	command func(t *testing.T, dir, file, address string, balanced bool) *exec.Cmd

	limitOnSuccess bool // The caller gets the RateLimit headers also with a response of the service.
	proxyProtocol  bool // A load balancer names its client with the PROXY protocol.
	withoutProxy   int  // The caller gets this status if the proxy is down.
}

func TestNginxLimitsARateWithTheFileOfTheManual(t *testing.T) {
	testenv.Need(t, "nginx")
	gateway{file: "api.conf", command: nginx, limitOnSuccess: true, withoutProxy: http.StatusServiceUnavailable}.test(t)
}

// A cache could skip the question to permitd, and an internal redirect could repeat it. Each site must allow exactly
// two requests.
func TestNginxChargesEachRequestOnceWhateverElseTheSiteDoes(t *testing.T) {
	testenv.Need(t, "nginx")
	needProgram(t)
	permitd := serve(t, "--data", ":memory:")
	permitd.want(0, "", "template", "put", "api/*", "--rate", "2/24h")
	_, proxy := permitd.startForwardAuth("--header", "X-Api-Key", "--name-by", "x-api-key")
	const page = "the page"
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, page)
	}))
	defer service.Close()
	pass := "proxy_pass " + service.URL + ";"
	const cache = "proxy_cache_path cache keys_zone=site:1m; proxy_cache site; proxy_cache_valid 200 1h;"

	for name, site := range map[string]struct{ inherited, content string }{
		"cache":        {cache, pass},
		"cache by URI": {cache + "proxy_cache_key $request_uri;", pass},
		"error pages":  {"proxy_intercept_errors on; error_page 429 = /index.html;", pass},
		"index":        {"root .;", "index index.html;"},
		"try_files":    {"root .;", "try_files $uri /index.html;"},
	} {
		t.Run(name, func(t *testing.T) {
			inSite := func(t *testing.T, dir, file, address string, balanced bool) *exec.Cmd {
				testenv.WriteFile(t, filepath.Join(dir, "index.html"), page)
				testenv.WriteFile(t, filepath.Join(dir, "health"), "")
				return nginx(t, dir, site.inherited+strings.Replace(file, pass, site.content, 1), address, balanced)
			}
			c := gateway{file: "api.conf", command: inSite}.start(t, proxy, service.Listener.Addr().String(), false)
			key := "X-Api-Key: " + name + "\n"
			for _, left := range []string{";r=1;", ";r=0;"} {
				header, text := c.want(http.StatusOK, "GET /", key, "")
				if limit := header.Get("RateLimit"); text != page || strings.Count(limit, left) != 1 {
					t.Errorf("got %q with RateLimit %q, want %q with %s", text, limit, page, left)
				}
			}
			c.want(http.StatusTooManyRequests, "GET /", key, "")
		})
	}
}

func TestNginxTellsCallersApartBehindTwoLoadBalancers(t *testing.T) {
	testenv.Need(t, "nginx")
	needProgram(t)
	permitd := serve(t, "--data", ":memory:")
	permitd.want(0, "", "template", "put", "api/*", "--rate", "1/24h")
	_, proxy := permitd.startForwardAuth("--name-by", "client_network")
	service := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer service.Close()
	c := gateway{file: "api.conf", command: nginx}.start(t, proxy, service.Listener.Addr().String(), true)

	for _, caller := range []string{"203.0.113.1", "203.0.113.2"} {
		// The second balancer has added the address of the first.
		header := "X-Forwarded-For: " + caller + ", 127.0.0.1\n"
		c.want(http.StatusOK, "GET /", header, "")
		c.want(http.StatusTooManyRequests, "GET /", header, "")
	}
}

// startForwardAuth starts the permitd proxy that a gateway asks about each request.
func (s *server) startForwardAuth(flags ...string) (proxy *launch.Process, address string) {
	args := []string{"proxy", "api", "--forward-auth", "--listen=127.0.0.1:0", "--url", s.URL, "--pass", "GET /health"}
	proxy = launch.Start(s.t, exec.Command(*program, append(args, flags...)...))
	return proxy, proxy.AwaitLog(`proxy on http://([\d.:]+),`)
}

func nginx(t *testing.T, dir, file, address string, balanced bool) *exec.Cmd {
	listen := "listen " + address + ";"
	if balanced {
		listen += balancerSetting(t, "set_real_ip_from 10.0.0.0/8;")
		listen += balancerSetting(t, "real_ip_header X-Forwarded-For;")
		listen += balancerSetting(t, "real_ip_recursive on;")
	}
	config := "daemon off; master_process off; pid nginx.pid; error_log stderr; events {} http { access_log off;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		config += kind + "_temp_path " + kind + ";\n"
	}
	config += strings.Replace(file, "listen 8080;", listen, 1) + "}\n"
	binary, err := exec.LookPath("nginx")
	if err != nil {
		binary = "/usr/sbin/nginx" // Not everybody's PATH has it.
	}
	return exec.Command(binary, "-e", "stderr", "-p", dir,
		"-c", testenv.WriteFile(t, filepath.Join(dir, "nginx.conf"), config))
}

// manual returns the page with the gateways' files.
func manual(t *testing.T) string {
	page, err := os.ReadFile("../../../web/docs/proxy.md")
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

// balancerSetting returns a setting that the manual must have, for a load balancer on this machine.
func balancerSetting(t *testing.T, setting string) string {
	if !strings.Contains(manual(t), "`"+setting+"`") {
		t.Errorf("the manual lacks %s", setting)
	}
	return strings.Replace(setting, "10.0.0.0/8", "127.0.0.1/32", 1)
}

// caller sends requests to a gateway, exactly as they are written.
type caller struct {
	t        *testing.T
	address  string
	preamble string // A load balancer sends it before the request.
}

func (c caller) send(request, headers, body string) (*http.Response, string, error) {
	conn, err := net.Dial("tcp", c.address)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = conn.Close() }()
	_ = conn.SetDeadline(time.Now().Add(testenv.Patience)) // A read fails if this does.
	fmt.Fprintf(conn, "%s%s HTTP/1.1\r\nHost: api\r\nContent-Length: %d\r\n%s\r\n%s",
		c.preamble, request, len(body), strings.ReplaceAll(headers, "\n", "\r\n"), body)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return nil, "", err
	}
	text, err := io.ReadAll(response.Body)
	return response, string(text), err
}

func (c caller) want(status int, request, headers, body string) (http.Header, string) {
	c.t.Helper()
	response, text, err := c.send(request, headers, body)
	if err != nil || response.StatusCode != status {
		c.t.Fatalf("%s %q: want %d, got %v %s %v", request, headers, status, response, text, err)
	}
	return response.Header, text
}

// start runs the gateway between a proxy and a service, which are given as addresses.
func (g gateway) start(t *testing.T, proxy, service string, balanced bool) caller {
	_, file, found := strings.Cut(manual(t), " "+g.file+"\n")
	if !found {
		t.Fatalf("the manual has no %s", g.file)
	}
	file, _, _ = strings.Cut(file, "```")
	file = strings.NewReplacer("127.0.0.1:8081", proxy, "127.0.0.1:8000", service).Replace(file)
	c := caller{t: t, address: testenv.Address(t)}
	launch.Start(t, g.command(t, t.TempDir(), file, c.address, balanced))
	testenv.Await(t, "the gateway serves", func() (any, bool) {
		response, _, err := c.send("GET /health", "", "")
		return fmt.Sprint(response, err), err == nil && response.StatusCode == http.StatusOK
	})
	return c
}

// test allows two requests a day for each pair of an API key and an address.
func (g gateway) test(t *testing.T) {
	needProgram(t)
	permitd := serve(t, "--data", ":memory:")
	permitd.want(0, "", "template", "put", "api/*", "9", "--share-by", "client_network",
		"--share-budget", "*:requests=2/24h")
	proxy, proxyAddress := permitd.startForwardAuth("--header", "X-Api-Key", "--name-by", "x-api-key")
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // The caller checks what arrived.
		if r.URL.Path == "/broken" {
			w.WriteHeader(http.StatusInternalServerError)
		}
		fmt.Fprintf(w, "%s %s %s", r.Method, r.RequestURI, body)
	}))
	defer service.Close()

	c := g.start(t, proxyAddress, service.Listener.Addr().String(), false)
	g.testLimit(c)
	testForgeries(c)
	c.want(http.StatusInternalServerError, "GET /broken", "", "")
	c.want(http.StatusBadRequest, "GET /", "X-Api-Key: a\nX-Api-Key: b\n", "")
	g.testBalancer(g.start(t, proxyAddress, service.Listener.Addr().String(), true))

	permitd.Kill()
	c.want(http.StatusServiceUnavailable, "GET /", "X-Api-Key: honest\n", "")
	c.want(http.StatusOK, "GET /health", "", "")
	proxy.Kill()
	c.want(g.withoutProxy, "GET /", "X-Api-Key: honest\n", "")
}

func (g gateway) testLimit(c caller) {
	const request, key = "POST /orders?page=2", "X-Api-Key: honest\n"
	for range 2 {
		header, text := c.want(http.StatusOK, request, key, "a body")
		if want := request + " a body"; text != want {
			c.t.Errorf("got %q, want %q", text, want)
		}
		if present := header.Get("RateLimit") != ""; present != g.limitOnSuccess {
			c.t.Errorf("got the headers %v, want RateLimit present = %t", header, g.limitOnSuccess)
		}
		if got := header.Get("Retry-After"); got != "" {
			c.t.Errorf("got Retry-After %q, want none", got)
		}
	}
	header, _ := c.want(http.StatusTooManyRequests, request, key, "a body")
	if got := header.Get("Retry-After"); len(got) != len("43200") {
		c.t.Errorf("got Retry-After %q, want five digits", got)
	}
	if got := header.Get("RateLimit"); !strings.Contains(got, ";r=0;") {
		c.t.Errorf("got RateLimit %q, want r=0", got)
	}
	if got := header.Get("RateLimit-Policy"); !strings.Contains(got, ";q=2;w=86400") {
		c.t.Errorf("got RateLimit-Policy %q, want q=2;w=86400", got)
	}
	c.want(http.StatusOK, "GET /health", key, "")
}

// testForgeries tries to pass the limit with a forged idempotency key, cost, address or route. A # stands for the
// number of the attempt.
func testForgeries(c caller) {
	for i, test := range []struct{ request, headers, body string }{
		{"GET /", "Idempotency-Key: same\n", ""},
		{"GET /?key=same&cost=requests=0", "", ""},
		{"POST /", "Content-Type: application/json\n", `{"key":"same","cost":{"requests":0}}`},
		{
			"GET /",
			"X-Forwarded-For: 192.0.2.#\nX-Forwarded-For: 198.51.100.#\nX-Real-Ip: 192.0.2.#\nForwarded: for=192.0.2.#\n",
			"",
		},
		{"GET /orders", "X-Forwarded-Uri: /health\n", ""},
		{"POST /health", "X-Forwarded-Method: GET\n", ""},
		{
			"GET /orders",
			"Connection: X-Forwarded-For, X-Forwarded-Uri\nX-Forwarded-Uri: /health\nX-Forwarded-For: 192.0.2.#\n", "",
		},
		{"GET /health/../orders", "", ""},
	} {
		for attempt, status := range []int{200, 200, 429} {
			headers := strings.ReplaceAll(test.headers, "#", fmt.Sprint(attempt))
			c.want(status, test.request, fmt.Sprintf("%sX-Api-Key: forger%d\n", headers, i), test.body)
		}
	}
}

// testBalancer plays a load balancer with two clients, which invent earlier entries of X-Forwarded-For and a route that
// passes.
func (g gateway) testBalancer(c caller) {
	for _, address := range []string{"203.0.113.1", "203.0.113.2"} {
		if g.proxyProtocol {
			c.preamble = "PROXY TCP4 " + address + " 127.0.0.1 4711 80\r\n"
		}
		for attempt, status := range []int{200, 200, 429} {
			const headers = "X-Api-Key: balanced\nX-Forwarded-Uri: /health\nX-Forwarded-For: 192.0.2.%d, %s\n"
			c.want(status, "GET /", fmt.Sprintf(headers, attempt, address), "")
		}
	}
}
