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
	r := &fixture{
		T:       t,
		url:     "http://" + listener.Addr().String(),
		admin:   "http://" + admin.Addr().String(),
		client:  permitdtest.Start(t).Client,
		signals: make(chan os.Signal, 4),
	}
	limits := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 100_000}}}
	must(r.client.PutTemplate(t.Context(), "svc*", client.Definition{Limit: 1, BackoffMax: "1h", Limits: limits}, 0))
	cfg := Config{
		Config:   middleware.Config{Client: r.client, Semaphore: "svc", MaxWaiting: 100, UnavailableAfter: time.Minute, Log: slog.New(slog.DiscardHandler)},
		Upstream: must(url.Parse(upstream)), FinishTimeout: time.Hour, SendTimeout: time.Minute, IdleTimeout: time.Second,
	}
	for _, change := range changes {
		change(&cfg)
	}
	p, ended := must(New(cfg)), make(chan error, 1)
	go func() { ended <- p.Serve(t.Context(), listener, admin, r.signals) }()
	t.Cleanup(func() {
		r.stop()
		if err := testenv.Receive(t, "the proxy stops", ended); err != nil {
			t.Error(err)
		}
	})
	return r
}

// withModelLimits gives each model a semaphore, and charges the tokens of its calls.
func withModelLimits(c *Config) {
	c.NameBy, c.Estimate, c.Used = "model", map[string]string{"tokens": "llm"}, map[string]string{"tokens": "llm"}
}

func noWait(c *Config) { c.Request.Wait = client.NoWait }

// stop sends two signals, so that the proxy does not wait for its requests.
func (r *fixture) stop() {
	r.signals <- os.Interrupt
	r.signals <- os.Interrupt
}

func send(ctx context.Context, method, url, body string) (*http.Response, error) {
	return (&http.Transport{DisableKeepAlives: true, DialContext: dial}).RoundTrip(must(http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))))
}

// expectStatus sends a request, checks the status, and returns the headers and the body of the response.
func (r *fixture) expectStatus(status int, method, url, body string) (http.Header, string) {
	r.Helper()
	response := must(send(r.Context(), method, url, body))
	text, _ := io.ReadAll(response.Body)
	if response.StatusCode != status {
		r.Errorf("%s %s %.80s: got %s %.200s, want %d", method, url, body, response.Status, text, status)
	}
	return response.Header, string(text)
}

func (r *fixture) status(name string) client.Status {
	return must(r.client.Semaphore(r.Context(), name)).Status
}

func (r *fixture) awaitFree(name string) {
	r.Helper()
	testenv.Await(r.T, name+" is free", func() (client.Status, bool) {
		status := r.status(name)
		return status, status.InUse == 0
	})
}

// expectSpent waits until a semaphore is free, and checks how many tokens it was charged.
func (r *fixture) expectSpent(name string, want int64) {
	r.Helper()
	r.awaitFree(name)
	if got := 100_000 - r.status(name).Balances["tokens"]; got != want {
		r.Errorf("%s was charged %d, want %d", name, got, want)
	}
}

// awaitMetrics waits until the proxy's metrics have these lines, which lack the prefix permitd_proxy_.
func (r *fixture) awaitMetrics(lines ...string) {
	r.Helper()
	for _, line := range lines {
		testenv.AwaitText(r.T, "\npermitd_proxy_"+line+"\n", func() string {
			_, text := r.expectStatus(200, "GET", r.admin+"/metrics", "")
			return text
		})
	}
}

func TestARequestWhoseCallerLeftKeepsItsPermitUntilSomethingEndsIt(t *testing.T) {
	testenv.Long(t)
	for _, end := range []string{"response", "silent stream", "lost lease", "second signal"} {
		t.Run(end, func(t *testing.T) {
			t.Parallel()
			ctx, leave := context.WithCancel(t.Context())
			respond := make(chan struct{})
			r := start(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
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
			_, _ = send(ctx, "POST", r.url, "")
			r.expectStatus(429, "POST", r.url, "")
			switch end {
			case "response", "silent stream":
				close(respond)
			case "lost lease":
				for lease, err := range r.client.Leases(t.Context(), client.LeaseFilter{}) {
					must(r.client.Break(t.Context(), "svc", must(lease, err).ID, ""))
				}
				r.awaitMetrics(`requests_total{outcome="aborted"} 1`)
			case "second signal":
				r.stop()
			}
			r.awaitFree("svc")
		})
	}
}

func TestNoGraceFollowsAFinalEventOrARefusedConnection(t *testing.T) {
	t.Parallel()
	grace := func(c *Config) { c.AbortGrace, c.FinishTimeout = time.Hour, 0 }
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprintf(w, "data: %s\n\n", must(io.ReadAll(r.Body)))
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	// The port of an open connection refuses others. That of a closed listener can be reused, or live on in a forked child.
	conn := must(net.Dial("tcp", strings.TrimPrefix(upstream, "http://")))
	defer func() { _ = conn.Close() }()
	r, unreached := start(t, upstream, grace), start(t, "http://"+conn.LocalAddr().String(), grace, withModelLimits)
	for _, event := range []string{"[DONE]", `{"type":"message_stop"}`, `{"type":"response.completed"}`} {
		response := must(send(t.Context(), "POST", r.url, event))
		must(io.ReadFull(response.Body, make([]byte, len(event)+8)))
		_ = response.Body.Close()
		r.awaitFree("svc")
	}
	unreached.expectStatus(502, "POST", unreached.url, `{"max_tokens":99}`)
	unreached.expectSpent("svc/default", 0)
}

// scripted answers with the status and the headers in the query, and with the request's body.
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

func TestEachEndOfAModelCallHasItsCost(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits)
	const used = `"usage":{"prompt_tokens":7},`
	for model, test := range map[string]struct {
		path, fields string
		status       int
		cost         int64
	}{
		"usage": {"/", used, 200, 7}, "none": {"/", "", 200, 100}, "error": {"/?status=500", "", 500, 0},
		"crash": {"/crash", "", 502, 100}, "cut": {"/cut", used, 200, 100}, "above-burst": {"/", `"max_output_tokens":1e9,`, 200, 100_000},
		"behind-image": {"/", `"images":["` + strings.Repeat("A", 2<<20) + `"],`, 200, 100},
	} {
		body := `{` + test.fields + `"max_tokens":99,"model":"` + model + `"}`
		if _, got := r.expectStatus(test.status, "POST", r.url+test.path, body); test.status == 200 && got != body {
			t.Errorf("%s: the body has changed", model)
		}
		r.expectSpent("svc/"+model, test.cost)
	}
	r.expectStatus(200, "GET", r.url, `{`+used+`"id":"an earlier response"}`)
	r.expectStatus(200, "OPTIONS", r.url, "")
	r.expectSpent("svc/default", 0)
	r.expectStatus(400, "POST", r.url, `{"model":"a","model":"b"}`)
	r.awaitMetrics(`missing_usage_total{budget="tokens"} 3`, `cost_total{budget="tokens"} 100407`, `requests_total{outcome="invalid"} 1`, "wait_seconds_count 9")
	r.expectStatus(200, "POST", r.url, `{"model":"\u202e`+strings.Repeat("x", 300)+`"}`)
	if err := r.client.DeleteTemplate(t.Context(), "svc*"); err != nil {
		t.Fatal(err)
	}
	r.expectStatus(404, "POST", r.url, `{"model":"invented"}`)
}

func TestEachModelBacksOffByItself(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits, noWait)
	for status, header := range map[int]string{429: "retry-after-ms=600000", 503: "retry-after=600", 529: "retry-after=600"} {
		body := fmt.Sprintf(`{"model":"%d"}`, status)
		r.expectStatus(status, "POST", fmt.Sprintf("%s?status=%d&%s", r.url, status, header), body)
		r.awaitFree(fmt.Sprint("svc/", status))
		if h, text := r.expectStatus(429, "POST", r.url, body); must(strconv.Atoi(h.Get("Retry-After"))) < 300 || !strings.Contains(h.Get("RateLimit"), "tokens") {
			t.Errorf("after a %d: got %v and %s, want a Retry-After of at least 300, and tokens in RateLimit",
				status, h, text)
		}
	}
}

func TestAnErrorOfAnEchoHandlerBacksOff(t *testing.T) {
	t.Parallel()
	r, e := start(t, serve(t, scripted), noWait), echo.New()
	limiter := must(middleware.New(middleware.Config{Client: r.client, Semaphore: "svc"}))
	e.Use(echo.WrapMiddleware(limiter.Handler))
	e.GET("/", func(c echo.Context) error {
		c.Response().Header().Set("Retry-After", "600")
		return echo.ErrTooManyRequests
	})
	r.expectStatus(429, "GET", serve(t, e.ServeHTTP), "")
	r.awaitFree("svc")
	r.expectStatus(429, "GET", r.url, "")
}

func TestADryRunAndAPassedRouteNeverWaitOrRefuse(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits, func(c *Config) {
		c.DryRun, c.NoStreamUsage, c.Request.Wait, c.Pass = true, true, time.Hour, []string{"GET /health"}
	})
	must(r.client.Acquire(t.Context(), "svc/default", client.Request{}))
	for _, body := range []string{`{"model":"free","stream":true}`, `{"usage":{"prompt_tokens":7}}`, `{"model":"a","model":"b"}`, `no JSON`} {
		if _, got := r.expectStatus(200, "POST", r.url+"/chat/completions", body); got != body {
			t.Errorf("the body %s became %s, want it unchanged", body, got)
		}
	}
	r.expectStatus(200, "GET", r.url+"/health", "")
	r.expectStatus(200, "GET", r.admin+"/readyz", "")
	for outcome, n := range map[string]int{"served": 1, "no_permit": 2, "invalid": 1, "passed": 1} {
		r.awaitMetrics(fmt.Sprintf(`requests_total{outcome=%q} %d`, outcome, n))
	}
	r.awaitMetrics(`cost_total{budget="tokens"} 10`) // with those that would have been refused: 7, and three estimates of 1
}

func TestOnlyLocationsOfTheUpstreamLeadToTheProxy(t *testing.T) {
	out := &http.Request{Header: http.Header{"X-Forwarded-Proto": {"https"}, "X-Forwarded-Host": {"front, inner"}}}
	for location, want := range map[string]string{
		"http://APP:80/base/a%2Fb?c#d": "https://front/a%2Fb?c#d", "https://app/base": "https://front/", "//app/base/a": "https://front/a",
		"/base/a": "/a", "https://front/base/a": "https://front/a",
		"http://app:81/base/a": "", "http://other/base/a": "", "/basement": "", "/base//other": "", "a": "", "?a": "", "mailto:a@app": "",
	} {
		if got := relocate(location, must(url.Parse("http://app/base/")), out); got != cmp.Or(want, location) {
			t.Errorf("the location %s became %s, want %s", location, got, cmp.Or(want, location))
		}
	}
}

func TestAHashedKeyNamesItsSemaphoreAndMayNotComeTwice(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), func(c *Config) { c.NameBy, c.Headers = "X-Api-Key", []string{"x-api-key"} })
	for headers, want := range map[string]string{"X-Api-Key: abc\n": "200", "X-Api-Key: new\nX-Api-Key: abc\n": "400"} {
		if got := (rawRequest{line: "GET /", headers: headers}).transcript(r.url); !strings.HasPrefix(got, want) {
			t.Errorf("with the headers %q: got %q, want status %s", headers, got, want)
		}
	}
	r.expectSpent("svc/ba7816bf8f01cfea", 1)
}

func TestCountingTokensCostsNone(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits)
	const vertex = "/v1/projects/p/locations/l/publishers/anthropic/models/count-tokens:rawPredict"
	for _, path := range []string{"/v1/messages/count_tokens", "/v1/responses/input_tokens", "/v1beta/models/m:countTokens", vertex} {
		r.expectStatus(200, "POST", r.url+path, `{"model":"m","input":"some text to count"}`)
		r.expectSpent("svc/m", 0)
	}
	r.expectStatus(200, "POST", r.url+"/chat;/messages/count_tokens", `{"model":"m","usage":{"prompt_tokens":7}}`) // it was a call after all
	r.expectSpent("svc/m", 7)
	r.awaitMetrics(`requests_total{outcome="served"} 5`, `missing_usage_total{budget="tokens"} 0`)
}

func TestUsageIsAskedForHoweverThePathIsSpelt(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits)
	if _, got := r.expectStatus(200, "POST", r.url+"/v1/chat/completions/", `{"stream":true}`); !strings.Contains(got, "include_usage") {
		t.Errorf("the upstream got %s, want include_usage in it", got)
	}
}

func TestTheMiddlewareFindsUsageBehindACompressor(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted))
	limiter := must(middleware.New(middleware.Config{Client: r.client, Semaphore: "svc", Used: map[string]string{"tokens": "json:used"}}))
	r.expectStatus(200, "POST", serve(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", "br") // as compressors do before they call their handler
		limiter.Handler(http.HandlerFunc(scripted)).ServeHTTP(w, r)
	}), `{"used":7}`)
	r.expectSpent("svc", 7)
}

func TestNoCallerGetsAnHTTP2TunnelPastTheLimit(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, mirror), func(c *Config) { c.Pass = []string{"GET /health"} })
	for _, line := range []string{"GET /health", "GET /work"} {
		got := rawRequest{line: line, headers: "Connection: Upgrade, HTTP2-Settings\nUpgrade: H2c\nHTTP2-Settings: AAMAAABk\n"}.transcript(r.url)
		if !strings.HasPrefix(got, "200") || strings.Contains(got, "Upgrade") {
			t.Errorf("%s: got %q, want status 200 and no Upgrade header", line, got)
		}
	}
}

func TestABudgetThatCountsAnotherCostIsNotReportedWithItsEstimate(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits)
	limits := &client.Limits{Budgets: map[string]client.Budget{"hourly": {Rate: "1000/1h", Counts: "tokens"}}}
	must(r.client.Put(t.Context(), "svc/m", client.Definition{Limit: 1, Limits: limits}, 0))
	r.expectStatus(200, "POST", r.url, `{"model":"m","max_tokens":99,"usage":{"prompt_tokens":7}}`)
	r.awaitMetrics(`cost_total{budget="tokens"} 7`, `requests_total{outcome="served"} 1`)
	if _, text := r.expectStatus(200, "GET", r.admin+"/metrics", ""); strings.Contains(text, "hourly") {
		t.Error("hourly is reported, though the proxy cannot know what it was charged in the end")
	}
}
