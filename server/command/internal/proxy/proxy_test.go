package proxy

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/middleware"
)

// These tests run a proxy on loopback ports, between the test as its caller and an upstream. The usual upstream,
// scripted, echoes the request, so a request carries the status, the headers and the usage of its own response.

// must returns a value whose error no test expects.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// serve starts an upstream, and returns its URL.
func serve(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

// fixture is a proxy and a permitd, on which each name that begins with svc has 1 permit and 100,000 tokens.
type fixture struct {
	*testing.T
	url, admin string
	client     *client.Client
	signals    chan os.Signal
}

// start starts a permitd and a proxy in front of upstream. changes adjust the proxy's configuration.
func start(t *testing.T, upstream string, changes ...func(*Config)) *fixture {
	listener, admin := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))
	f := &fixture{
		T:       t,
		url:     "http://" + listener.Addr().String(),
		admin:   "http://" + admin.Addr().String(),
		client:  permitdtest.Start(t).Client,
		signals: make(chan os.Signal, 4),
	}
	limits := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 100_000}}}
	must(f.client.PutTemplate(t.Context(), "svc*", client.Definition{Limit: 1, BackoffMax: "1h", Limits: limits}, 0))
	cfg := Config{
		Client: f.client, Semaphore: "svc", MaxWaiting: 100, UnavailableAfter: time.Minute,
		Log:      slog.New(slog.DiscardHandler),
		Upstream: must(url.Parse(upstream)), FinishTimeout: time.Hour,
		SendTimeout: time.Minute, IdleTimeout: time.Second,
	}
	for _, change := range changes {
		change(&cfg)
	}
	p := must(New(cfg))
	ended := make(chan error, 1)
	go func() { ended <- p.Serve(t.Context(), listener, admin, f.signals) }()
	t.Cleanup(func() {
		f.stop()
		if err := testenv.Receive(t, "the proxy stops", ended); err != nil {
			t.Error(err)
		}
	})
	return f
}

// withModelLimits gives each model a semaphore, and charges the tokens of its calls.
func withModelLimits(c *Config) {
	c.NameBy = "model"
	c.Estimate = map[string]string{"tokens": "llm"}
	c.Used = map[string]string{"tokens": "llm"}
}

func noWait(c *Config) { c.Request.Wait = client.NoWait }

// stop sends two signals, so that the proxy does not wait for its requests.
func (f *fixture) stop() {
	f.signals <- os.Interrupt
	f.signals <- os.Interrupt
}

// send makes a request on a connection of its own, and follows no redirect.
func send(ctx context.Context, method, url, body string) (*http.Response, error) {
	request := must(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body)))
	transport := &http.Transport{DisableKeepAlives: true, DialContext: dial}
	return transport.RoundTrip(request)
}

// expectStatus sends a request, checks the status, and returns the headers and the body of the response.
func (f *fixture) expectStatus(status int, method, url, body string) (http.Header, string) {
	f.Helper()
	response := must(send(f.Context(), method, url, body))
	text, _ := io.ReadAll(response.Body)
	if response.StatusCode != status {
		f.Errorf("%s %s %.80s: got %s %.200s, want %d", method, url, body, response.Status, text, status)
	}
	return response.Header, string(text)
}

func (f *fixture) status(name string) client.Status {
	return must(f.client.Semaphore(f.Context(), name)).Status
}

func (f *fixture) awaitFree(name string) {
	f.Helper()
	testenv.Await(f.T, name+" is free", func() (client.Status, bool) {
		status := f.status(name)
		return status, status.InUse == 0
	})
}

// expectSpent waits until a semaphore is free, and checks how many tokens it was charged.
func (f *fixture) expectSpent(name string, want int64) {
	f.Helper()
	f.awaitFree(name)
	if got := 100_000 - f.status(name).Balances["tokens"]; got != want {
		f.Errorf("%s was charged %d, want %d", name, got, want)
	}
}

// awaitMetrics waits until the proxy's metrics have these lines, which lack the prefix permitd_proxy_.
func (f *fixture) awaitMetrics(lines ...string) {
	f.Helper()
	for _, line := range lines {
		testenv.AwaitText(f.T, "\npermitd_proxy_"+line+"\n", func() string {
			_, text := f.expectStatus(200, "GET", f.admin+"/metrics", "")
			return text
		})
	}
}

// The caller leaves as soon as the upstream has its request. The upstream works on, so the next caller gets 429.
func TestARequestWhoseCallerLeftKeepsItsPermitUntilSomethingEndsIt(t *testing.T) {
	testenv.Long(t)
	for _, end := range []string{"response", "silent stream", "lost lease", "second signal"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			ctx, leave := context.WithCancel(t.Context())
			respond := make(chan struct{})
			f := start(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
				leave()
				select {
				case <-r.Context().Done():
				case <-respond:
					if end == "silent stream" {
						w.(http.Flusher).Flush()
						<-r.Context().Done()
					}
				}
			}), func(c *Config) { c.Request.Wait = 100 * time.Millisecond })
			_, _ = send(ctx, "POST", f.url, "")
			f.expectStatus(429, "POST", f.url, "")

			switch end {
			case "response", "silent stream":
				close(respond)
			case "lost lease":
				for lease, err := range f.client.Leases(t.Context(), client.LeaseFilter{}) {
					must(f.client.Break(t.Context(), "svc", must(lease, err).ID, ""))
				}
				f.awaitMetrics(`requests_total{outcome="aborted"} 1`)
			case "second signal":
				f.stop()
			}
			f.awaitFree("svc")
		})
	}
}

// AbortGrace keeps the permit of an aborted request, since the upstream may still be working. It is not working if it
// has sent a stream's final event, or was never reached.
func TestNoGraceFollowsAFinalEventOrARefusedConnection(t *testing.T) {
	t.Parallel()
	grace := func(c *Config) {
		c.AbortGrace = time.Hour
		c.FinishTimeout = 0
	}
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, "data: %s\n\n", must(io.ReadAll(r.Body)))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	// The port of an open connection refuses others. That of a closed listener can be reused, or live on in a forked
	// child.
	conn := must(net.Dial("tcp", strings.TrimPrefix(upstream, "http://")))
	defer func() { _ = conn.Close() }()
	f := start(t, upstream, grace)
	unreached := start(t, "http://"+conn.LocalAddr().String(), grace, withModelLimits)
	for _, event := range []string{"[DONE]", `{"type":"message_stop"}`, `{"type":"response.completed"}`} {
		response := must(send(t.Context(), "POST", f.url, event))
		wholeEvent := make([]byte, len("data: "+event+"\n\n"))
		must(io.ReadFull(response.Body, wholeEvent))
		_ = response.Body.Close()
		f.awaitFree("svc")
	}
	unreached.expectStatus(502, "POST", unreached.url, `{"max_tokens":99}`)
	unreached.expectSpent("svc/default", 0)
}

// scripted answers with the status and the headers in the query, and with the request's body.
// /crash breaks the connection before the response, and /cut before the response has ended.
func scripted(w http.ResponseWriter, r *http.Request) {
	body := must(io.ReadAll(r.Body))
	for name, values := range r.URL.Query() {
		w.Header().Set(name, values[0])
	}
	if r.URL.Path == "/crash" {
		panic(http.ErrAbortHandler)
	}
	w.WriteHeader(must(strconv.Atoi(cmp.Or(w.Header().Get("Status"), "200"))))
	_, _ = w.Write(body)
	if r.URL.Path == "/cut" {
		w.(http.Flusher).Flush()
		panic(http.ErrAbortHandler)
	}
}

// A call with a max_tokens of 99 is estimated at 100 tokens. It pays its estimate, at most the burst, unless a complete
// response reports the usage, or the upstream answers with an error.
func TestEachEndOfAModelCallHasItsCost(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits)
	const used = `"usage":{"prompt_tokens":7},`
	for model, test := range map[string]struct {
		path, fields string
		status       int
		cost         int64
	}{
		"usage":        {path: "/", fields: used, status: 200, cost: 7},
		"none":         {path: "/", status: 200, cost: 100},
		"error":        {path: "/?status=500", status: 500, cost: 0},
		"crash":        {path: "/crash", status: 502, cost: 100},
		"cut":          {path: "/cut", fields: used, status: 200, cost: 100},
		"above-burst":  {path: "/", fields: `"max_output_tokens":1e9,`, status: 200, cost: 100_000},
		"behind-image": {path: "/", fields: `"images":["` + strings.Repeat("A", 2<<20) + `"],`, status: 200, cost: 100},
	} {
		body := `{` + test.fields + `"max_tokens":99,"model":"` + model + `"}`
		if _, got := f.expectStatus(test.status, "POST", f.url+test.path, body); test.status == 200 && got != body {
			t.Errorf("%s: the body has changed", model)
		}
		f.expectSpent("svc/"+model, test.cost)
	}

	// Requests that call no model are free, and one that names two models is invalid.
	f.expectStatus(200, "GET", f.url, `{`+used+`"id":"an earlier response"}`)
	f.expectStatus(200, "OPTIONS", f.url, "")
	f.expectSpent("svc/default", 0)
	f.expectStatus(400, "POST", f.url, `{"model":"a","model":"b"}`)
	f.awaitMetrics(`missing_usage_total{budget="tokens"} 3`, `cost_total{budget="tokens"} 100407`,
		`requests_total{outcome="invalid"} 1`, "wait_seconds_count 9")

	// Any name of a model gets a semaphore, but only while there is a template.
	f.expectStatus(200, "POST", f.url, `{"model":"\u202e`+strings.Repeat("x", 300)+`"}`)
	if err := f.client.DeleteTemplate(t.Context(), "svc*"); err != nil {
		t.Fatal(err)
	}
	f.expectStatus(404, "POST", f.url, `{"model":"invented"}`)
}

func TestEachModelBacksOffByItself(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits, noWait)
	for status, header := range map[int]string{
		429: "retry-after-ms=600000", 503: "retry-after=600", 529: "retry-after=600",
	} {
		body := fmt.Sprintf(`{"model":"%d"}`, status)
		f.expectStatus(status, "POST", fmt.Sprintf("%s?status=%d&%s", f.url, status, header), body)
		f.awaitFree(fmt.Sprint("svc/", status))
		h, text := f.expectStatus(429, "POST", f.url, body)
		if must(strconv.Atoi(h.Get("Retry-After"))) < 300 || !strings.Contains(h.Get("RateLimit"), "tokens") {
			t.Errorf("after a %d: got %v and %s, want a Retry-After of at least 300, and tokens in RateLimit",
				status, h, text)
		}
	}
}

func TestAnErrorOfAnEchoHandlerBacksOff(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), noWait)
	e := echo.New()
	limiter := must(middleware.New(middleware.Config{Client: f.client, Semaphore: "svc"}))
	e.Use(echo.WrapMiddleware(limiter.Handler))
	e.GET("/", func(c echo.Context) error {
		c.Response().Header().Set("Retry-After", "600")
		return echo.ErrTooManyRequests
	})
	f.expectStatus(429, "GET", serve(t, e.ServeHTTP), "")
	f.awaitFree("svc")
	f.expectStatus(429, "GET", f.url, "")
}

// The test holds the only permit of svc/default, which the two bodies without a model would need.
func TestADryRunAndAPassedRouteNeverWaitOrRefuse(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits, func(c *Config) {
		c.DryRun = true
		c.NoStreamUsage = true
		c.Request.Wait = time.Hour
		c.Pass = []string{"GET /health"}
	})
	must(f.client.Acquire(t.Context(), "svc/default", client.Request{}))
	for _, body := range []string{
		`{"model":"free","stream":true}`, `{"usage":{"prompt_tokens":7}}`, `{"model":"a","model":"b"}`, `no JSON`,
	} {
		if _, got := f.expectStatus(200, "POST", f.url+"/chat/completions", body); got != body {
			t.Errorf("the body %s became %s, want it unchanged", body, got)
		}
	}
	f.expectStatus(200, "GET", f.url+"/health", "")
	f.expectStatus(200, "GET", f.admin+"/readyz", "")
	for outcome, n := range map[string]int{"served": 1, "no_permit": 2, "invalid": 1, "passed": 1} {
		f.awaitMetrics(fmt.Sprintf(`requests_total{outcome=%q} %d`, outcome, n))
	}
	// The cost includes the calls that would have been refused: a usage of 7, and three estimates of 1.
	f.awaitMetrics(`cost_total{budget="tokens"} 10`)
}

// The upstream is http://app/base/, and callers reach the proxy as https://front.
func TestOnlyLocationsOfTheUpstreamLeadToTheProxy(t *testing.T) {
	out := &http.Request{Header: http.Header{"X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"front, inner"}}}
	const unchanged = ""
	for location, want := range map[string]string{
		"http://APP:80/base/a%2Fb?c#d": "https://front/a%2Fb?c#d",
		"https://app/base":             "https://front/",
		"//app/base/a":                 "https://front/a",
		"/base/a":                      "/a",
		"https://front/base/a":         "https://front/a",
		"http://app:81/base/a":         unchanged,
		"http://other/base/a":          unchanged,
		"/basement":                    unchanged,
		"/base//other":                 unchanged,
		"a":                            unchanged,
		"?a":                           unchanged,
		"mailto:a@app":                 unchanged,
	} {
		if got := relocate(location, must(url.Parse("http://app/base/")), out); got != cmp.Or(want, location) {
			t.Errorf("the location %s became %s, want %s", location, got, cmp.Or(want, location))
		}
	}
}

func TestAHashedKeyNamesItsSemaphoreAndMayNotComeTwice(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), func(c *Config) {
		c.NameBy = "X-Api-Key"
		c.Headers = []string{"x-api-key"}
	})
	for headers, want := range map[string]string{"X-Api-Key: abc\n": "200", "X-Api-Key: new\nX-Api-Key: abc\n": "400"} {
		if got := (rawRequest{line: "GET /", headers: headers}).transcript(f.url); !strings.HasPrefix(got, want) {
			t.Errorf("with the headers %q: got %q, want status %s", headers, got, want)
		}
	}
	f.expectSpent("svc/ba7816bf8f01cfea", 1) // This is the hash of abc.
}

func TestCountingTokensCostsNone(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits)
	const vertex = "/v1/projects/p/locations/l/publishers/anthropic/models/count-tokens:rawPredict"
	for _, path := range []string{
		"/v1/messages/count_tokens", "/v1/responses/input_tokens", "/v1beta/models/m:countTokens", vertex,
	} {
		f.expectStatus(200, "POST", f.url+path, `{"model":"m","input":"some text to count"}`)
		f.expectSpent("svc/m", 0)
	}

	// This path only resembles one that counts tokens, so the call pays.
	f.expectStatus(200, "POST", f.url+"/chat;/messages/count_tokens", `{"model":"m","usage":{"prompt_tokens":7}}`)
	f.expectSpent("svc/m", 7)
	f.awaitMetrics(`requests_total{outcome="served"} 5`, `missing_usage_total{budget="tokens"} 0`)
}

func TestUsageIsAskedForHoweverThePathIsSpelt(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits)
	_, got := f.expectStatus(200, "POST", f.url+"/v1/chat/completions/", `{"stream":true}`)
	if !strings.Contains(got, "include_usage") {
		t.Errorf("the upstream got %s, want include_usage in it", got)
	}
}

func TestTheMiddlewareFindsUsageBehindACompressor(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted))
	limiter := must(middleware.New(middleware.Config{
		Client: f.client, Semaphore: "svc", Used: map[string]string{"tokens": "json:used"},
	}))
	f.expectStatus(200, "POST", serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", "br") // as compressors do before they call their handler
		limiter.Handler(http.HandlerFunc(scripted)).ServeHTTP(w, r)
	}), `{"used":7}`)
	f.expectSpent("svc", 7)
}

func TestNoCallerGetsAnHTTP2TunnelPastTheLimit(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, mirror), func(c *Config) { c.Pass = []string{"GET /health"} })
	for _, line := range []string{"GET /health", "GET /work"} {
		got := rawRequest{
			line: line, headers: "Connection: Upgrade, HTTP2-Settings\nUpgrade: H2c\nHTTP2-Settings: AAMAAABk\n",
		}.transcript(f.url)
		if !strings.HasPrefix(got, "200") || strings.Contains(got, "Upgrade") {
			t.Errorf("%s: got %q, want status 200 and no Upgrade header", line, got)
		}
	}
}

// HTTP/2 has no upgrades, so only the offer of a WebSocket makes the proxy use HTTP/1.1 with such an upstream.
func TestAnOfferToUpgradeIsDroppedIfItCannotPass(t *testing.T) {
	t.Parallel()
	echo := func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "offer=%s body=%s.", r.Header.Get("Upgrade"), must(io.ReadAll(r.Body)))
	}
	for _, http2 := range []bool{false, true} {
		f := start(t, serveTLS(t, http2, echo).URL)
		for offer, passes := range map[string]bool{
			"TLS/1.2": false, "tls/1.3, HTTP/1.1": false, "echo, TLS": false, "HTTP/2.0": false,
			"SPDY/3.1": !http2, "mytls": !http2, "websocket": true,
		} {
			for _, body := range []string{"", "text"} {
				want := "offer= body=" + body + "."
				if passes {
					want = "offer=" + offer + " body=" + body + "."
				}
				got := withLength("POST /", "Connection: Upgrade\nUpgrade: "+offer+"\n", body).transcript(f.url)
				if !strings.Contains(got, want) {
					t.Errorf("%s, with HTTP/2 %v: got %q, want %q in it", offer, http2, got, want)
				}
			}
		}
	}
}

func TestABudgetThatCountsAnotherCostIsNotReportedWithItsEstimate(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits)
	limits := &client.Limits{Budgets: map[string]client.Budget{"hourly": {Rate: "1000/1h", Counts: "tokens"}}}
	must(f.client.Put(t.Context(), "svc/m", client.Definition{Limit: 1, Limits: limits}, 0))
	f.expectStatus(200, "POST", f.url, `{"model":"m","max_tokens":99,"usage":{"prompt_tokens":7}}`)
	f.awaitMetrics(`cost_total{budget="tokens"} 7`, `requests_total{outcome="served"} 1`)
	if _, text := f.expectStatus(200, "GET", f.admin+"/metrics", ""); strings.Contains(text, "hourly") {
		t.Error("hourly is reported, though the proxy cannot know what it was charged in the end")
	}
}
