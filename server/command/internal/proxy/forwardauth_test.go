package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// With forward auth, a gateway such as nginx calls the proxy to ask whether an end user's request may pass. It
// describes that request in X-Forwarded-* headers. Most limits here allow two requests, so three get 200, 200 and 429.
// The fixture is in proxy_test.go, and real gateways are tested in deploy/tests/platforms.

// forwardAuth starts a proxy on which each name that begins with api allows two requests a day.
func forwardAuth(t *testing.T, changes ...func(*Config)) *fixture {
	f := start(t, "", noWait, func(c *Config) {
		c.ForwardAuth = true
		c.Upstream = nil
		c.Semaphore = "api"
		for _, change := range changes {
			change(c)
		}
	})
	must(f.client.PutTemplate(t.Context(), "api*", twoADay(), 0))
	return f
}

func twoADay() client.Definition {
	return client.Definition{
		Limit: 1, Limits: &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "2/24h"}}},
	}
}

// forwardedHeaders returns the headers with which a gateway asks about a request such as "GET /".
func forwardedHeaders(request, address string) string {
	method, uri, _ := strings.Cut(request, " ")
	return fmt.Sprintf("X-Forwarded-Method: %s\nX-Forwarded-Uri: %s\nX-Forwarded-For: %s\n", method, uri, address)
}

// expectRawStatus sends a call such as "GET /" with these lines of headers, and checks the status.
func (f *fixture) expectRawStatus(status int, call, headers string) (http.Header, string) {
	f.Helper()
	conn := must(net.Dial("tcp", strings.TrimPrefix(f.url, "http://")))
	defer func() { _ = conn.Close() }()
	must(0, conn.SetDeadline(time.Now().Add(testenv.Patience)))
	must(fmt.Fprintf(conn, "%s HTTP/1.1\nHost: proxy\n%s\n", call, headers))
	response := must(http.ReadResponse(bufio.NewReader(conn), nil))
	body := string(must(io.ReadAll(response.Body)))
	if response.StatusCode != status {
		f.Errorf("%s %q: %s %s, want %d", call, headers, response.Status, body, status)
	}
	return response.Header, body
}

func TestForwardAuthAnswersWithTheRateLimitHeadersAndHoldsNoPermit(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t, func(c *Config) { c.Request.Cost = map[string]int64{"requests": 1} })
	for i, status := range []int{200, 200, 429} {
		header, _ := f.expectRawStatus(status, "GET /", forwardedHeaders("POST /orders", "192.0.2.1"))
		left := max(0, 1-i)
		wantLimit := fmt.Sprintf(`"requests";a=%d;r=%[1]d;`, left)
		if got := header.Get("RateLimit"); !strings.HasPrefix(got, wantLimit) {
			t.Errorf("call %d: got RateLimit %q, want the prefix %q", i, got, wantLimit)
		}
		if got, want := header.Get("RateLimit-Policy"), `"requests";q=2;w=86400`; got != want {
			t.Errorf("call %d: got RateLimit-Policy %q, want %q", i, got, want)
		}
		if got := header.Get("Retry-After"); (got != "") != (status == 429) {
			t.Errorf("call %d: got Retry-After %q with the status %d, want it exactly with 429", i, got, status)
		}
		if inUse := f.status("api").InUse; inUse != 0 {
			t.Errorf("%d permits are held, want 0", inUse)
		}
	}
	f.awaitMetrics(`requests_total{outcome="served"} 2`, `requests_total{outcome="no_permit"} 1`,
		`cost_total{budget="requests"} 2`, `wait_seconds_count 3`)
}

// Each case is an end user who tries to escape the limit of their address, and must still be refused the third time.
// call and headers are what the gateway sends, and request is the end user's request that it describes.
func TestNothingFromTheEndUserBecomesAKeyACostAnAddressOrARoute(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t, func(c *Config) {
		c.NameBy = "client_address"
		c.Pass = []string{"GET /health", "OPTIONS /"}
	})
	for i, test := range []struct{ call, headers, request string }{
		{call: "GET /", headers: "Idempotency-Key: same\n", request: "GET /"},
		{call: "GET /?key=same&cost=requests=0&permits=0", request: "GET /?key=same&cost=requests=0"},
		{call: "POST /", headers: "Content-Length: 23\n", request: "POST /"}, // The body never comes.
		{
			call:    "GET /health",
			headers: "X-Original-Uri: /health\nX-Http-Method-Override: OPTIONS\n",
			request: "GET /orders",
		},
		{call: "OPTIONS *", request: "POST /health"},
		{call: "GET /", request: "GET /health/../orders"},
		{call: "GET /", request: "GET /health%2F..%2Forders"},
		{call: "GET /", request: "GET //orders/health"},
		{call: "GET /", request: "GET /health#/../orders"},
	} {
		for n, status := range []int{200, 200, 429} {
			// The user invents new addresses each time. Only the last one in X-Forwarded-For comes from the gateway.
			fake := fmt.Sprint("198.51.100.", n)
			invented := fmt.Sprintf("X-Forwarded-For: %s\nX-Real-Ip: %[1]s\nForwarded: for=%[1]s\n", fake)
			forwarded := forwardedHeaders(test.request, fmt.Sprintf("203.0.113.%d, 192.0.2.%d", n, i))
			f.expectRawStatus(status, test.call, test.headers+invented+forwarded)
		}
	}
	f.expectRawStatus(200, "POST /orders", forwardedHeaders("GET /health?verbose", "192.0.2.0"))
	f.awaitMetrics(`requests_total{outcome="passed"} 1`)
}

func TestACallThatDoesNotDescribeItsRequestIsRefusedEvenOnARouteThatPasses(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t, func(c *Config) { c.Pass = []string{"/"} })
	valid := forwardedHeaders("GET /", "192.0.2.1")
	tests := map[string]string{
		strings.Replace(valid, "Method", "Other", 1):    "X-Forwarded-Method",
		strings.Replace(valid, "Uri", "Other", 1):       "X-Forwarded-Uri",
		strings.Replace(valid, "-For:", "-To:", 1):      "X-Forwarded-For",
		"X-Forwarded-Method: OPTIONS\n" + valid:         "X-Forwarded-Method",
		"X-Forwarded-Uri: /health\n" + valid:            "X-Forwarded-Uri",
		forwardedHeaders("GET ", "192.0.2.1"):           "X-Forwarded-Uri",
		forwardedHeaders("GET orders", "192.0.2.1"):     "X-Forwarded-Uri",
		forwardedHeaders("GET /%zz", "192.0.2.1"):       "X-Forwarded-Uri",
		forwardedHeaders("GET /", "192.0.2.1,"):         "X-Forwarded-For",
		forwardedHeaders("GET /", "192.0.2.1, unknown"): "X-Forwarded-For",
	}
	for headers, says := range tests {
		if _, body := f.expectRawStatus(400, "GET /", headers); !strings.Contains(body, says) {
			t.Errorf("with the headers %q: got %s, want it to contain %q", headers, body, says)
		}
	}
	f.awaitMetrics(fmt.Sprint(`requests_total{outcome="invalid"} `, len(tests)), `wait_seconds_count 0`)
}

func TestTheAddressesOfOneNetworkShareALimit(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t, func(c *Config) { c.NameBy = "client_network" })
	for _, addresses := range [][]string{
		{"2001:db8::1", "[2001:db8::ffff:2]:4711", "2001:DB8:0:0:3::"},
		{"2001:db8:0:1::1", "2001:db8:0:1::2", "2001:db8:0:1::3"},
		{"192.0.2.1", "192.0.2.1:4711", "::ffff:192.0.2.1"},
	} {
		for i, status := range []int{200, 200, 429} {
			f.expectRawStatus(status, "GET /", forwardedHeaders("GET /", addresses[i]))
		}
	}
}

func TestForwardAuthHasTenantsPoliciesAndHashedSecrets(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t, func(c *Config) { c.Headers = []string{"X-Api-Key", "X-Size"} })
	must(f.client.Put(t.Context(), "api", client.Definition{
		Limit: 9, ShareBy: "x-api-key", Limits: &client.Limits{ShareBudgets: map[string]map[string]client.Budget{
			"*":                twoADay().Budgets,
			"ba7816bf8f01cfea": {"requests": {Rate: "1/24h"}}, // This is the hash of abc.
		}},
		Policy: &client.Binding{Name: "builtin:size", Config: "x-size 1", Timeout: "500ms"},
	}, 0))
	for key, statuses := range map[string][]int{"abc": {200, 429}, "other": {200, 200, 429}} {
		for _, status := range statuses {
			f.expectRawStatus(status, "GET /", forwardedHeaders("GET /", "192.0.2.1")+"X-Size: 1\nX-Api-Key: "+key+"\n")
		}
	}
	f.expectRawStatus(403, "GET /", forwardedHeaders("GET /", "192.0.2.1")+"X-Size: large\n")
}

func TestForwardAuthWaitsIfToldToAndADryRunRefusesNothing(t *testing.T) {
	t.Parallel()
	valid := forwardedHeaders("GET /", "192.0.2.1")
	f := forwardAuth(t, func(c *Config) {
		c.Request.Wait = 24 * time.Hour
		c.MaxWaiting = 1
	})
	f.expectRawStatus(200, "GET /", valid)
	f.expectRawStatus(200, "GET /", valid)

	// The third request waits until the refill below. It takes the only place to wait, so a fourth is refused.
	var waiter sync.WaitGroup
	waiter.Go(func() { f.expectRawStatus(200, "GET /", valid) })
	testenv.AwaitEqual(t, "one request too many is limited", http.StatusTooManyRequests, func() int {
		if f.status("api").Waiting == 0 {
			return 0
		}
		call := must(http.NewRequestWithContext(t.Context(), "GET", f.url, nil))
		call.Header = http.Header{
			"X-Forwarded-Method": {"GET"}, "X-Forwarded-Uri": {"/"}, "X-Forwarded-For": {"192.0.2.1"},
		}
		response := must(testenv.HTTP.Do(call))
		_ = response.Body.Close()
		return response.StatusCode
	})
	must(f.client.RefillTemplate(t.Context(), "api*", client.Refill{}))
	waiter.Wait()

	// A dry run passes a request over the limit and an invalid one, and only counts them.
	f = forwardAuth(t, func(c *Config) { c.DryRun = true })
	for _, headers := range []string{valid, valid, valid, ""} {
		f.expectRawStatus(200, "GET /", headers)
	}
	f.awaitMetrics(`requests_total{outcome="no_permit"} 1`, `requests_total{outcome="invalid"} 1`)
}

func TestAnOutageIs503OrLetsAllPassAndNeverLooksLikeALimit(t *testing.T) {
	t.Parallel()
	valid := forwardedHeaders("GET /", "192.0.2.1")
	frozen := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = frozen.Close() })
	unanswered := must(client.New(client.Config{URL: "http://" + frozen.Addr().String()}))
	t.Cleanup(unanswered.Close)

	// Without a local limit all requests fail, and with one all pass.
	for _, test := range []struct{ localLimit, status int }{{0, 503}, {1, 200}} {
		f := forwardAuth(t, func(c *Config) {
			c.Client = unanswered
			c.LocalLimit = test.localLimit
			c.UnavailableAfter = time.Millisecond
		})
		var callers sync.WaitGroup
		for range 20 {
			callers.Go(func() { f.expectRawStatus(test.status, "GET /", valid) })
		}
		callers.Wait()
	}

	// A request that finds no place to wait gets 503 too, and not 429.
	f := forwardAuth(t, func(c *Config) {
		c.Client = unanswered
		c.MaxWaiting = 1
	})
	var first sync.WaitGroup
	first.Go(func() { f.expectRawStatus(503, "GET /", valid) })
	f.awaitMetrics("waiting 1")
	f.expectRawStatus(503, "GET /", valid)
	_ = frozen.Close()
	unanswered.Close()
	first.Wait()
}

func TestARequestThatWaitsForNoBudgetStillWaitsForTheServer(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const endless = 1_000_000
	withUpstream := func(c *Config) {
		c.ForwardAuth = false
		c.Upstream = must(url.Parse(serve(t, scripted)))
	}
	for name, test := range map[string]struct {
		change   func(*Config)
		failures int64 // So many connections fail before the server is back.
		want     []int
	}{
		"forward auth": {func(*Config) {}, 3, []int{200, 200, 429}},
		"a short wait": {func(c *Config) { c.Request.Wait = time.Millisecond }, 3, []int{200, 200, 429}},
		"an upstream":  {withUpstream, 3, []int{200}},

		"but not for ever":           {func(c *Config) { c.UnavailableAfter = time.Second }, endless, []int{503}},
		"but not in a dry run":       {func(c *Config) { c.DryRun = true }, endless, []int{200}},
		"but not with a local limit": {func(c *Config) { c.LocalLimit = 1 }, endless, []int{200}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := permitdtest.Start(t)
			must(server.Client.Put(t.Context(), "api", twoADay(), 0))
			var connections atomic.Int64
			restartingURL := serve(t, func(w http.ResponseWriter, r *http.Request) {
				if connections.Add(1) <= test.failures {
					panic(http.ErrAbortHandler)
				}
				httputil.NewSingleHostReverseProxy(must(url.Parse(server.URL))).ServeHTTP(w, r)
			})
			restarting := must(client.New(client.Config{URL: restartingURL}))
			t.Cleanup(restarting.Close)
			f := forwardAuth(t, func(c *Config) {
				c.Client = restarting
				c.UnavailableAfter = time.Hour
			}, test.change)
			for _, status := range test.want {
				f.expectRawStatus(status, "GET /", forwardedHeaders("GET /", "192.0.2.1"))
			}
		})
	}
}

// Two different keys in one request are refused. Then the key "real" uses its two requests, and gets no more by being
// repeated or padded.
func TestASecondAPIKeyGivesNoFreshAllowance(t *testing.T) {
	t.Parallel()
	call := forwardedHeaders("GET /", "192.0.2.1")
	headers := func(c *Config) { c.Headers = []string{"X-Api-Key", "Accept"} }
	byTenant := forwardAuth(t, headers)
	limits := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": twoADay().Budgets}}
	must(byTenant.client.Put(t.Context(), "api", client.Definition{ShareBy: "x-api-key", Limits: limits}, 0))
	byName := forwardAuth(t, headers, func(c *Config) { c.NameBy = "x-api-key" })
	dryRun := forwardAuth(t, headers, func(c *Config) { c.DryRun = true })
	for _, test := range []struct {
		key    string
		status int
	}{
		{"invented\nX-Api-Key: real", 400},
		{"real,invented", 400},
		{"real\nAccept: a, b\nAccept: c", 200},
		{"real\nOther-Api-Key: a, b", 200},
		{"real, real", 429},
		{",real,,", 429},
	} {
		withKey := call + "X-Api-Key: " + test.key + "\n"
		byTenant.expectRawStatus(test.status, "GET /", withKey)
		byName.expectRawStatus(test.status, "GET /", withKey)
		dryRun.expectRawStatus(200, "GET /", withKey)
	}
	byTenant.expectRawStatus(429, "GET /", call+"X-Api-Key:\nX-Api-Key: real\nX-Api-Key: real\n")
}

func TestForwardAuthAnnouncesOnlyEnforcedLimits(t *testing.T) {
	t.Parallel()
	alone := forwardAuth(t, func(c *Config) { c.Semaphore = "trial" })
	both := forwardAuth(t, func(c *Config) { c.Request.Also = map[string]int{"trial": 1} })
	for _, test := range []struct {
		*fixture
		policy   string
		statuses []int
	}{
		{alone, "", []int{200, 200, 200}},
		{both, `"requests";q=2;w=86400`, []int{200, 200, 429}},
	} {
		stricter := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "1/24h"}}}
		must(test.client.Put(t.Context(), "trial", client.Definition{ObserveOnly: true, Limits: stricter}, 0))
		for i, status := range test.statuses {
			header, _ := test.expectRawStatus(status, "GET /", forwardedHeaders("GET /", "192.0.2.1"))
			if got := header.Get("RateLimit-Policy"); got != test.policy {
				t.Errorf("call %d: got the policy %q, want %q", i, got, test.policy)
			}
		}
	}
}

func TestARefusalDoesNotShowTheLimitOfAPureRate(t *testing.T) {
	t.Parallel()
	f := forwardAuth(t)
	must(f.client.Put(t.Context(), "api", client.Definition{Paused: true, Limits: twoADay().Limits}, 0))
	_, got := f.expectRawStatus(429, "GET /", forwardedHeaders("GET /", "192.0.2.1"))
	if !strings.Contains(got, "paused") || strings.Contains(got, "1000000") {
		t.Errorf("got %s, want the pause and no limit", got)
	}
}

// A load balancer in front of permitd answers 502, so the proxy serves under its local limit. Then the balancer's
// route is deleted. That is a wrong configuration and no outage, so requests must be refused.
func TestTheLocalLimitEndsWhenAnOutageTurnsIntoADeletedRoute(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for name, deleted := range map[string]int64{
		"an error page": http.StatusNotFound, "the default site": http.StatusOK,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var status atomic.Int64
			status.Store(http.StatusBadGateway)
			balancer := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) })
			behind := must(client.New(client.Config{URL: balancer}))
			t.Cleanup(behind.Close)
			f := start(t, serve(t, scripted), noWait, func(c *Config) {
				c.Client = behind
				c.LocalLimit = 1
			})
			f.expectStatus(http.StatusOK, "GET", f.url, "")
			status.Store(deleted)
			testenv.AwaitEqual(t, "requests are refused", http.StatusServiceUnavailable, func() int {
				response := must(send(t.Context(), "GET", f.url, ""))
				_ = response.Body.Close()
				return response.StatusCode
			})
		})
	}
}
