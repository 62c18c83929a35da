package proxy

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
)

// With Config.OverloadHold, a request that the upstream refuses as overloaded keeps its permit for a random time up to
// that long. This "hold" lowers the concurrency until it fits the upstream's capacity.

// endlessHold is so long that a random part of it does not end within a test: the chance is below one in a million.
const endlessHold = 200 * 365 * 24 * time.Hour

// fleet is a permitd, an upstream and any number of proxies, all in virtual time. The proxies take the semaphore svc.
type fleet struct {
	*testing.T
	began                   time.Time
	permitdURL, upstreamURL string
	operator                *client.Client
	node                    engine.Node
	stopLeader              func()
}

// startFleet starts a permitd whose semaphore svc has this definition, and the upstream.
func startFleet(t *testing.T, svc client.Definition, upstream http.HandlerFunc) *fleet {
	f := &fleet{T: t, began: time.Now(), node: quorum.NewMemory("memory")}
	f.permitdURL, f.stopLeader = f.startServer()

	service := &http.Server{Handler: upstream}
	var listener net.Listener
	listener, f.upstreamURL = listenOnPipe(t)
	go func() { _ = service.Serve(listener) }()
	t.Cleanup(func() { _ = service.Shutdown(context.Background()) })

	f.operator = f.newClient(f.permitdURL)
	must(f.operator.Put(t.Context(), "svc", svc, 0))
	return f
}

// startServer adds a server to the fleet's cluster, and waits until it is ready.
func (f *fleet) startServer() (url string, stop func()) {
	listener, url := listenOnPipe(f.T)
	permitd := must(server.New(server.Config{
		Engine:    engine.Config{Nodes: []engine.Node{f.node}, Now: f.now},
		Advertise: listener.Addr().String(), DialReplica: dial,
	}))
	go func() { _ = permitd.Serve(listener) }()
	stop = sync.OnceFunc(func() { _ = permitd.Shutdown(context.Background()) })
	f.Cleanup(stop)
	if err := permitd.Ready(f.Context()); err != nil {
		f.Fatal(err)
	}
	return url, stop
}

func (f *fleet) now() time.Duration { return time.Hour + time.Since(f.began) }

// RoundTrip makes a request over the fleet's pipes.
func (f *fleet) RoundTrip(r *http.Request) (*http.Response, error) {
	return (&http.Transport{DisableKeepAlives: true, DialContext: dial}).RoundTrip(r)
}

func (f *fleet) newClient(url string) *client.Client {
	simulated := &http.Client{Transport: testenv.SimulatedTransport{RoundTripper: f, Now: f.now, Dial: dial}}
	c := must(client.New(client.Config{URL: url, HTTP: simulated, Log: slog.New(slog.DiscardHandler)}))
	f.Cleanup(c.Close)
	return c
}

// fleetProxy is a proxy of a fleet.
type fleetProxy struct {
	*Proxy
	url     string
	signals chan os.Signal
}

// startProxy starts a proxy whose OverloadHold is endlessHold, unless change sets another.
func (f *fleet) startProxy(change func(*Config)) fleetProxy {
	cfg := Config{
		Client: f.newClient(f.permitdURL), Semaphore: "svc", MaxWaiting: 100, OverloadHold: endlessHold,
		Log:      slog.New(slog.DiscardHandler),
		Upstream: must(url.Parse(f.upstreamURL)), HeaderTimeout: 30 * time.Second, SendTimeout: time.Hour,
	}
	if change != nil {
		change(&cfg)
	}
	listener, url := listenOnPipe(f.T)
	p := fleetProxy{Proxy: must(New(cfg)), url: url, signals: make(chan os.Signal)}
	var serving sync.WaitGroup
	serving.Go(func() { _ = p.Serve(context.Background(), listener, nil, p.signals) })
	f.Cleanup(func() {
		close(p.signals)
		serving.Wait()
	})
	return p
}

// call sends a request, and reads its response. The status is 0 if none came.
func call(ctx context.Context, url string) (status int, header http.Header) {
	response, err := send(ctx, "GET", url, "")
	if err != nil {
		return 0, nil
	}
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode, response.Header
}

// answerAsAsked is an upstream. /hang never answers, /close closes the connection, and /429 has that status. With
// ?slow, it first works for 5 s.
func answerAsAsked(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Has("slow") {
		time.Sleep(5 * time.Second)
	}
	switch r.URL.Path {
	case "/hang":
		<-r.Context().Done()
	case "/close":
		panic(http.ErrAbortHandler)
	default:
		w.Header().Set("Retry-After", "20")
		w.Header().Set("X-Tokens", "100")
		w.WriteHeader(must(strconv.Atoi(r.URL.Path[1:])))
	}
}

// statusAfter lets some time pass, and returns the status of svc.
func (f *fleet) statusAfter(d time.Duration) client.Status {
	synctest.Sleep(d)
	return must(f.operator.Semaphore(f.Context(), "svc")).Status
}

func (f *fleet) expectInUseAfter(d time.Duration, want int) {
	f.Helper()
	if got := f.statusAfter(d).InUse; got != want {
		f.Errorf("after %v more, %d permits are in use, want %d", d, got, want)
	}
}

// expectKept checks the proxy's metric of the permits that it keeps after overloads.
func (p fleetProxy) expectKept(t *testing.T, want int) {
	t.Helper()
	synctest.Wait()
	p.expectMetric(t, "kept_permits", want)
}

func TestOnlyAnOverloadKeepsItsPermit(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		path   string
		change func(*Config)
		status int
		kept   int
	}{
		"429":                 {path: "/429", status: 429, kept: 1},
		"503":                 {path: "/503", status: 503, kept: 1},
		"529":                 {path: "/529", status: 529, kept: 1},
		"the proxy's own 504": {path: "/hang", status: 504, kept: 1},
		"several permits":     {path: "/429", change: func(c *Config) { c.Request.Permits = 3 }, status: 429, kept: 3},
		"200":                 {path: "/200", status: 200},
		"500":                 {path: "/500", status: 500},
		"the upstream's 504":  {path: "/504", status: 504},
		"the proxy's own 502": {path: "/close", status: 502},
		"without the flag":    {path: "/429", change: func(c *Config) { c.OverloadHold = 0 }, status: 429},
		"a dry run":           {path: "/429", change: func(c *Config) { c.DryRun = true }, status: 429},
		"a passed route":      {path: "/429", change: func(c *Config) { c.Pass = []string{"/429"} }, status: 429},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 4}, answerAsAsked)
				proxy := f.startProxy(test.change)

				status, _ := call(t.Context(), proxy.url+test.path)

				if status != test.status {
					t.Errorf("got the status %d, want %d", status, test.status)
				}
				f.expectInUseAfter(time.Second, test.kept)
				proxy.expectKept(t, test.kept)
			})
		})
	}
}

func TestTheUpstreamDecidesOnAHoldAlsoAfterTheCallerHasLeft(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		path          string
		finishTimeout time.Duration
		kept          int
	}{
		"the request is cancelled at once": {path: "/429?slow"},
		"the request is cancelled later":   {path: "/hang", finishTimeout: 10 * time.Second},
		"the upstream answers 200":         {path: "/200?slow", finishTimeout: time.Hour},
		"the upstream answers 429":         {path: "/429?slow", finishTimeout: time.Hour, kept: 1},
		"the upstream times out":           {path: "/hang", finishTimeout: time.Hour, kept: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
				proxy := f.startProxy(func(c *Config) { c.FinishTimeout = test.finishTimeout })
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()

				call(ctx, proxy.url+test.path)

				f.expectInUseAfter(time.Minute, test.kept)
				proxy.expectKept(t, test.kept)
			})
		})
	}
}

func TestAHoldOutlastsAFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
		followerURL, _ := f.startServer()
		f.permitdURL += "," + followerURL
		f.operator = f.newClient(followerURL)
		proxy := f.startProxy(nil)
		call(t.Context(), proxy.url+"/429")

		f.stopLeader()

		f.expectInUseAfter(2*time.Minute, 1)
		proxy.expectKept(t, 1)
		proxy.signals <- os.Interrupt
		f.expectInUseAfter(time.Second, 0)
	})
}

func TestHoldsEndEvenlySpreadOverTheDuration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls, quarter = 200, 15 * time.Second
		f := startFleet(t, client.Definition{Limit: calls}, answerAsAsked)
		// A kept permit must not take the only place.
		proxy := f.startProxy(func(c *Config) {
			c.OverloadHold = 4 * quarter
			c.MaxWaiting = 1
		})
		began := time.Now()

		for range calls {
			if status, _ := call(t.Context(), proxy.url+"/503"); status != 503 {
				t.Fatalf("got the status %d, want the upstream's 503", status)
			}
		}

		if took := time.Since(began); took > time.Second {
			t.Errorf("the callers waited %v for their answers, want no wait", took)
		}
		for _, want := range []int{150, 100, 50} {
			// The tolerance is over five standard deviations.
			if got := f.statusAfter(quarter).InUse; got < want-38 || got > want+38 {
				t.Errorf("after %v, %d permits are in use, want about %d", time.Since(began), got, want)
			}
		}
		f.expectInUseAfter(quarter, 0)
		proxy.expectKept(t, 0)
	})
}

func TestAHoldFollowsTheAbortGraceWhichNothingShortens(t *testing.T) {
	t.Parallel()
	const grace = time.Minute
	for name, test := range map[string]struct {
		hold       time.Duration
		stops      bool
		afterGrace int
	}{
		"a long hold goes on":   {hold: endlessHold, afterGrace: 1},
		"a short hold is added": {hold: time.Millisecond},
		"the proxy stops":       {hold: endlessHold, stops: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
				proxy := f.startProxy(func(c *Config) {
					c.OverloadHold = test.hold
					c.AbortGrace = grace
				})

				call(t.Context(), proxy.url+"/hang")
				proxy.expectKept(t, 0)
				if test.stops {
					proxy.signals <- os.Interrupt
				}

				f.expectInUseAfter(grace-time.Second, 1)
				f.expectInUseAfter(2*time.Second, test.afterGrace)
				proxy.expectKept(t, test.afterGrace)
			})
		})
	}
}

// tokenBudget has 1,000 tokens, and gains none during a test.
var tokenBudget = &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 1000}}}

// estimate800Tokens makes a call pay 800 tokens, of which it uses the 100 that answerAsAsked reports.
func estimate800Tokens(c *Config) {
	c.Request.Cost = map[string]int64{"tokens": 800}
	c.Used = map[string]string{"tokens": "header:X-Tokens"}
}

func TestAHoldReplacesTheBackoffAndDelaysTheRefund(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		change        func(*Config)
		tokensAtFirst int64
		backsOff      bool
	}{
		"a kept permit":    {change: func(*Config) {}, tokensAtFirst: 200},
		"without the flag": {change: func(c *Config) { c.OverloadHold = 0 }, tokensAtFirst: 900, backsOff: true},
		"a dry run":        {change: func(c *Config) { c.DryRun = true }, tokensAtFirst: 900, backsOff: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 2, Limits: tokenBudget}, answerAsAsked)
				proxy := f.startProxy(func(c *Config) {
					estimate800Tokens(c)
					test.change(c)
				})

				_, header := call(t.Context(), proxy.url+"/429")
				tokensAtFirst := f.statusAfter(time.Second).Balances["tokens"]
				proxy.signals <- os.Interrupt
				tokensAtLast := f.statusAfter(time.Second).Balances["tokens"]
				_, err := f.operator.Grant(t.Context(), "svc", client.Request{Wait: client.NoWait})

				if got := header.Get("Retry-After"); got != "20" {
					t.Errorf("the caller got the Retry-After %q, want 20", got)
				}
				if tokensAtFirst != test.tokensAtFirst || tokensAtLast != 900 {
					t.Errorf("got %d tokens and then %d, want %d and 900",
						tokensAtFirst, tokensAtLast, test.tokensAtFirst)
				}
				if backsOff := err != nil; backsOff != test.backsOff {
					t.Errorf("the next acquire returned %v, want a backoff: %t", err, test.backsOff)
				}
			})
		})
	}
}

func TestAHoldEndsWithItsLeaseAndTheRefundStillComes(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		holdMax string
		end     func(*client.Client, context.Context, string, string, string) (client.LeaseInfo, error)
		within  time.Duration
	}{
		"a revoke":     {end: (*client.Client).Revoke, within: time.Second},
		"a lost lease": {end: (*client.Client).Break, within: time.Second},
		"hold_max":     {holdMax: "1m", within: time.Minute + 30*time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := client.Definition{Limit: 1, HoldMax: test.holdMax, Limits: tokenBudget}
				f := startFleet(t, svc, answerAsAsked)
				proxy := f.startProxy(estimate800Tokens)
				call(t.Context(), proxy.url+"/429")
				proxy.expectKept(t, 1)

				for lease, err := range f.operator.Leases(t.Context(), client.LeaseFilter{}) {
					if test.end != nil {
						must(test.end(f.operator, t.Context(), "svc", must(lease, err).ID, ""))
					}
				}

				f.expectInUseAfter(test.within, 0)
				proxy.expectKept(t, 0)
				if got := f.statusAfter(0).Balances["tokens"]; got != 900 {
					t.Errorf("got %d tokens, want 900", got)
				}
			})
		})
	}
}

func TestAProxyThatStopsGivesItsKeptPermitsToItsWaitingRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
		proxy := f.startProxy(nil)
		call(t.Context(), proxy.url+"/429")
		time.AfterFunc(5*time.Second, func() { proxy.signals <- os.Interrupt })
		began := time.Now()

		status, _ := call(t.Context(), proxy.url+"/503")

		if took := time.Since(began).Round(time.Second); status != 503 || took != 5*time.Second {
			t.Errorf("got the status %d after %v, want the upstream's 503 after 5s", status, took)
		}
		f.expectInUseAfter(time.Second, 0)
	})
}

func TestAnOverloadKeepsAPlaceUnderTheLocalLimit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limit: 9}, answerAsAsked)
		proxy := f.startProxy(func(c *Config) {
			c.Client = f.newClient("http://" + testenv.Address(t))
			c.LocalLimit = 1
			c.Request.Wait = client.NoWait
		})

		first, _ := call(t.Context(), proxy.url+"/503")
		proxy.expectKept(t, 1)
		second, _ := call(t.Context(), proxy.url+"/200")

		if first != 503 || second != 429 {
			t.Errorf("got the statuses %d and %d, want the upstream's 503 and the proxy's 429", first, second)
		}
		proxy.expectKept(t, 1)
	})
}

// lineCounter counts the lines of a log that have a text.
type lineCounter struct {
	text  string
	lines atomic.Int64
}

func (c *lineCounter) Write(line []byte) (int, error) {
	if strings.Contains(string(line), c.text) {
		c.lines.Add(1)
	}
	return len(line), nil
}

func TestKeptPermitsAreLoggedNowAndThen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limit: 30}, answerAsAsked)
		log := &lineCounter{text: "kept="}
		proxy := f.startProxy(func(c *Config) { c.Log = slog.New(slog.NewTextHandler(log, nil)) })

		for range 25 {
			call(t.Context(), proxy.url+"/429")
			time.Sleep(time.Second)
		}

		if got := log.lines.Load(); got != 3 {
			t.Errorf("25 overloads in 25 s were logged %d times, want 3", got)
		}
	})
}

func TestAKeptPermitKeepsNeitherRequestNorResponseInMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
		proxy := f.startProxy(nil)
		serve := func() (weak.Pointer[http.Request], weak.Pointer[httptest.ResponseRecorder]) {
			request := httptest.NewRequest("POST", "/429", strings.NewReader("body"))
			response := httptest.NewRecorder()
			proxy.limiter.Handler(http.HandlerFunc(answerAsAsked)).ServeHTTP(response, request)
			return weak.Make(request), weak.Make(response)
		}

		request, response := serve()
		f.expectInUseAfter(2*time.Minute, 1)
		runtime.GC()

		if request.Value() != nil {
			t.Error("the request is still in memory, want it collected")
		}
		if response.Value() != nil {
			t.Error("the response is still in memory, want it collected")
		}
	})
}

// limitedService is an upstream that needs a second for a call, and refuses calls beyond its capacity.
type limitedService struct {
	capacity, active, good, refused atomic.Int64
	// refusalTime is how long a refusal takes.
	refusalTime time.Duration
}

func (s *limitedService) serve(w http.ResponseWriter, _ *http.Request) {
	if s.active.Add(1) > s.capacity.Load() {
		s.active.Add(-1)
		s.refused.Add(1)
		time.Sleep(s.refusalTime)
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	time.Sleep(time.Second)
	s.active.Add(-1)
	s.good.Add(1)
}

// measure sets the capacity. It returns which part of that capacity is used during the next period, and which part of
// the calls is refused.
func (s *limitedService) measure(capacity int64, period time.Duration) (used, refused float64) {
	s.capacity.Store(capacity)
	s.good.Store(0)
	s.refused.Store(0)
	time.Sleep(period)
	good, bad := float64(s.good.Load()), float64(s.refused.Load())
	return good / (float64(capacity) * period.Seconds()), bad / (good + bad)
}

// startLoad lets 40 callers call a service without a pause, through two proxies with a limit of 32.
func startLoad(t *testing.T, service *limitedService, hold time.Duration, floor int) {
	f := startFleet(t, client.Definition{Limit: 32}, service.serve)
	var callers sync.WaitGroup
	for range 2 {
		proxy := f.startProxy(func(c *Config) {
			c.OverloadHold = hold
			c.OverloadFloor = floor
			c.FinishTimeout = time.Minute
		})
		for range 20 {
			callers.Go(func() {
				for t.Context().Err() == nil {
					call(t.Context(), proxy.url)
				}
			})
		}
	}
	t.Cleanup(callers.Wait)
}

func TestTwoProxiesFollowTheCapacityOfTheirUpstream(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		service := &limitedService{}
		service.capacity.Store(8)
		startLoad(t, service, 4*time.Minute, 0)

		for _, capacity := range []int64{8, 4, 8} {
			used, refused := service.measure(capacity, 5*time.Minute)

			got := fmt.Sprintf("capacity %d: %.3f of it used, %.3f of the calls refused", capacity, used, refused)
			t.Log(got)
			if used < 0.9 || refused > 0.1 {
				t.Errorf("%s; want at least 0.9 and at most 0.1", got)
			}
		}
	})
}
