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

// Real gateways are tested in deploy/tests/platforms.

// forwardAuth starts a proxy on which each name that begins with api allows two requests a day.
func forwardAuth(t *testing.T, changes ...func(*Config)) *fixture {
	r := start(t, "", noWait, func(c *Config) {
		c.ForwardAuth, c.Upstream, c.Semaphore = true, nil, "api"
		for _, change := range changes {
			change(c)
		}
	})
	must(r.client.PutTemplate(t.Context(), "api*", twoADay(), 0))
	return r
}

func twoADay() client.Definition {
	return client.Definition{Limit: 1, Limits: &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "2/24h"}}}}
}

// forwardedHeaders returns the headers with which a gateway asks about a request such as "GET /".
func forwardedHeaders(request, address string) string {
	method, uri, _ := strings.Cut(request, " ")
	return fmt.Sprintf("X-Forwarded-Method: %s\nX-Forwarded-Uri: %s\nX-Forwarded-For: %s\n", method, uri, address)
}

// expectRawStatus sends a call such as "GET /" with these lines of headers, and checks the status.
func (r *fixture) expectRawStatus(status int, call, headers string) (http.Header, string) {
	r.Helper()
	conn := must(net.Dial("tcp", strings.TrimPrefix(r.url, "http://")))
	defer func() { _ = conn.Close() }()
	must(0, conn.SetDeadline(time.Now().Add(testenv.Patience)))
	must(fmt.Fprintf(conn, "%s HTTP/1.1\nHost: proxy\n%s\n", call, headers))
	response := must(http.ReadResponse(bufio.NewReader(conn), nil))
	body := string(must(io.ReadAll(response.Body)))
	if response.StatusCode != status {
		r.Errorf("%s %q: %s %s, want %d", call, headers, response.Status, body, status)
	}
	return response.Header, body
}

func TestForwardAuthAnswersWithTheRateLimitHeadersAndHoldsNoPermit(t *testing.T) {
	t.Parallel()
	r := forwardAuth(t, func(c *Config) { c.Request.Cost = map[string]int64{"requests": 1} })
	for i, status := range []int{200, 200, 429} {
		header, _ := r.expectRawStatus(status, "GET /", forwardedHeaders("POST /orders", "192.0.2.1"))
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
		if inUse := r.status("api").InUse; inUse != 0 {
			t.Errorf("%d permits are held, want 0", inUse)
		}
	}
	r.awaitMetrics(`requests_total{outcome="served"} 2`, `requests_total{outcome="no_permit"} 1`, `cost_total{budget="requests"} 2`, `wait_seconds_count 3`)
}

func TestNothingFromTheEndUserBecomesAKeyACostAnAddressOrARoute(t *testing.T) {
	t.Parallel()
	r := forwardAuth(t, func(c *Config) { c.NameBy, c.Pass = "client_address", []string{"GET /health", "OPTIONS /"} })
	for i, test := range []struct{ call, headers, request string }{
		{"GET /", "Idempotency-Key: same\n", "GET /"},
		{"GET /?key=same&cost=requests=0&permits=0", "", "GET /?key=same&cost=requests=0"},
		{"POST /", "Content-Length: 23\n", "POST /"}, // The body never comes.
		{"GET /health", "X-Original-Uri: /health\nX-Http-Method-Override: OPTIONS\n", "GET /orders"},
		{"OPTIONS *", "", "POST /health"},
		{"GET /", "", "GET /health/../orders"},
		{"GET /", "", "GET /health%2F..%2Forders"},
		{"GET /", "", "GET //orders/health"},
		{"GET /", "", "GET /health#/../orders"},
	} {
		for n, status := range []int{200, 200, 429} {
			invented := fmt.Sprintf("X-Forwarded-For: 198.51.100.%d\nX-Real-Ip: 198.51.100.%[1]d\nForwarded: for=198.51.100.%[1]d\n", n)
			r.expectRawStatus(status, test.call, test.headers+invented+forwardedHeaders(test.request, fmt.Sprintf("203.0.113.%d, 192.0.2.%d", n, i)))
		}
	}
	r.expectRawStatus(200, "POST /orders", forwardedHeaders("GET /health?verbose", "192.0.2.0"))
	r.awaitMetrics(`requests_total{outcome="passed"} 1`)
}

func TestACallThatDoesNotDescribeItsRequestIsRefusedEvenOnARouteThatPasses(t *testing.T) {
	t.Parallel()
	r := forwardAuth(t, func(c *Config) { c.Pass = []string{"/"} })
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
		if _, body := r.expectRawStatus(400, "GET /", headers); !strings.Contains(body, says) {
			t.Errorf("with the headers %q: got %s, want it to contain %q", headers, body, says)
		}
	}
	r.awaitMetrics(fmt.Sprint(`requests_total{outcome="invalid"} `, len(tests)), `wait_seconds_count 0`)
}

func TestTheAddressesOfOneNetworkShareALimit(t *testing.T) {
	t.Parallel()
	r := forwardAuth(t, func(c *Config) { c.NameBy = "client_network" })
	for _, addresses := range [][]string{
		{"2001:db8::1", "[2001:db8::ffff:2]:4711", "2001:DB8:0:0:3::"},
		{"2001:db8:0:1::1", "2001:db8:0:1::2", "2001:db8:0:1::3"},
		{"192.0.2.1", "192.0.2.1:4711", "::ffff:192.0.2.1"},
	} {
		for i, status := range []int{200, 200, 429} {
			r.expectRawStatus(status, "GET /", forwardedHeaders("GET /", addresses[i]))
		}
	}
}

func TestForwardAuthHasTenantsPoliciesAndHashedSecrets(t *testing.T) {
	t.Parallel()
	r := forwardAuth(t, func(c *Config) { c.Headers = []string{"X-Api-Key", "X-Size"} })
	must(r.client.Put(t.Context(), "api", client.Definition{
		Limit: 9, ShareBy: "x-api-key", Limits: &client.Limits{ShareBudgets: map[string]map[string]client.Budget{
			"*":                twoADay().Budgets,
			"ba7816bf8f01cfea": {"requests": {Rate: "1/24h"}}, // This is the hash of abc.
		}},
		Policy: &client.Binding{Name: "builtin:size", Config: "x-size 1", Timeout: "500ms"},
	}, 0))
	for key, statuses := range map[string][]int{"abc": {200, 429}, "other": {200, 200, 429}} {
		for _, status := range statuses {
			r.expectRawStatus(status, "GET /", forwardedHeaders("GET /", "192.0.2.1")+"X-Size: 1\nX-Api-Key: "+key+"\n")
		}
	}
	r.expectRawStatus(403, "GET /", forwardedHeaders("GET /", "192.0.2.1")+"X-Size: large\n")
}

func TestForwardAuthWaitsIfToldToAndADryRunRefusesNothing(t *testing.T) {
	t.Parallel()
	valid := forwardedHeaders("GET /", "192.0.2.1")
	r := forwardAuth(t, func(c *Config) { c.Request.Wait, c.MaxWaiting = 24*time.Hour, 1 })
	r.expectRawStatus(200, "GET /", valid)
	r.expectRawStatus(200, "GET /", valid)
	var waiter sync.WaitGroup
	waiter.Go(func() { r.expectRawStatus(200, "GET /", valid) })
	testenv.AwaitEqual(t, "one request too many is limited", http.StatusTooManyRequests, func() int {
		if r.status("api").Waiting == 0 {
			return 0
		}
		call := must(http.NewRequestWithContext(t.Context(), "GET", r.url, nil))
		call.Header = http.Header{"X-Forwarded-Method": {"GET"}, "X-Forwarded-Uri": {"/"}, "X-Forwarded-For": {"192.0.2.1"}}
		response := must(testenv.HTTP.Do(call))
		_ = response.Body.Close()
		return response.StatusCode
	})
	must(r.client.RefillTemplate(t.Context(), "api*", client.Refill{}))
	waiter.Wait()

	r = forwardAuth(t, func(c *Config) { c.DryRun = true })
	for _, headers := range []string{valid, valid, valid, ""} {
		r.expectRawStatus(200, "GET /", headers)
	}
	r.awaitMetrics(`requests_total{outcome="no_permit"} 1`, `requests_total{outcome="invalid"} 1`)
}

func TestAnOutageIs503OrLetsAllPassAndNeverLooksLikeALimit(t *testing.T) {
	t.Parallel()
	valid := forwardedHeaders("GET /", "192.0.2.1")
	frozen := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = frozen.Close() })
	unanswered := must(client.New(client.Config{URL: "http://" + frozen.Addr().String()}))
	t.Cleanup(unanswered.Close)
	for localLimit, status := range []int{503, 200} {
		r := forwardAuth(t, func(c *Config) { c.Client, c.LocalLimit, c.UnavailableAfter = unanswered, localLimit, time.Millisecond })
		var callers sync.WaitGroup
		for range 20 {
			callers.Go(func() { r.expectRawStatus(status, "GET /", valid) })
		}
		callers.Wait()
	}
	r := forwardAuth(t, func(c *Config) { c.Client, c.MaxWaiting = unanswered, 1 })
	var first sync.WaitGroup
	first.Go(func() { r.expectRawStatus(503, "GET /", valid) })
	r.awaitMetrics("waiting 1")
	r.expectRawStatus(503, "GET /", valid)
	_ = frozen.Close()
	unanswered.Close()
	first.Wait()
}

func TestARequestThatWaitsForNoBudgetStillWaitsForTheServer(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for name, test := range map[string]struct {
		change   func(*Config)
		failures int64 // So many connections fail before the server is back.
		want     []int
	}{
		"forward auth": {func(*Config) {}, 3, []int{200, 200, 429}},
		"a short wait": {func(c *Config) { c.Request.Wait = time.Millisecond }, 3, []int{200, 200, 429}},
		"an upstream": {func(c *Config) {
			c.ForwardAuth = false
			c.Upstream = must(url.Parse(serve(t, scripted)))
		}, 3, []int{200}},
		"but not for ever":           {func(c *Config) { c.UnavailableAfter = time.Second }, 1e6, []int{503}},
		"but not in a dry run":       {func(c *Config) { c.DryRun = true }, 1e6, []int{200}},
		"but not with a local limit": {func(c *Config) { c.LocalLimit = 1 }, 1e6, []int{200}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := permitdtest.Start(t)
			must(server.Client.Put(t.Context(), "api", twoADay(), 0))
			var connections atomic.Int64
			restarting := must(client.New(client.Config{URL: serve(t, func(w http.ResponseWriter, r *http.Request) {
				if connections.Add(1) <= test.failures {
					panic(http.ErrAbortHandler)
				}
				httputil.NewSingleHostReverseProxy(must(url.Parse(server.URL))).ServeHTTP(w, r)
			})}))
			t.Cleanup(restarting.Close)
			r := forwardAuth(t, func(c *Config) {
				c.Client = restarting
				c.UnavailableAfter = time.Hour
			}, test.change)
			for _, status := range test.want {
				r.expectRawStatus(status, "GET /", forwardedHeaders("GET /", "192.0.2.1"))
			}
		})
	}
}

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
	r := forwardAuth(t)
	must(r.client.Put(t.Context(), "api", client.Definition{Paused: true, Limits: twoADay().Limits}, 0))
	_, got := r.expectRawStatus(429, "GET /", forwardedHeaders("GET /", "192.0.2.1"))
	if !strings.Contains(got, "paused") || strings.Contains(got, "1000000") {
		t.Errorf("got %s, want the pause and no limit", got)
	}
}

func TestTheLocalLimitEndsWhenAnOutageTurnsIntoADeletedRoute(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for name, deleted := range map[string]int64{"an error page": http.StatusNotFound, "the default site": http.StatusOK} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var status atomic.Int64
			status.Store(http.StatusBadGateway)
			balancer := serve(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) })
			behind := must(client.New(client.Config{URL: balancer}))
			t.Cleanup(behind.Close)
			r := start(t, serve(t, scripted), noWait, func(c *Config) {
				c.Client = behind
				c.LocalLimit = 1
			})
			r.expectStatus(http.StatusOK, "GET", r.url, "")
			status.Store(deleted)
			testenv.AwaitEqual(t, "requests are refused", http.StatusServiceUnavailable, func() int {
				response := must(send(t.Context(), "GET", r.url, ""))
				_ = response.Body.Close()
				return response.StatusCode
			})
		})
	}
}
