package proxy

// After an overload of its upstream, the proxy keeps the request's permit for a while, which is called a hold. These
// tests show that holds do not shut other requests out: with a floor, at a stop, and after an outage. The floor is the
// number of lowest slots that holds spare. The local limit applies while permitd is unavailable.
//
// The fleet is in overload_test.go, and runs on virtual time. Its holds outlast a test, and its upstream answerAsAsked
// responds with the status in the path.

import (
	"maps"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// callTogether sends n requests to each URL at once, and counts the statuses.
func callTogether(t *testing.T, n int, urls ...string) map[int]int {
	statuses := make(chan int)
	for i := range n * len(urls) {
		go func() {
			status, _ := call(t.Context(), urls[i%len(urls)])
			statuses <- status
		}()
	}
	counts := map[int]int{}
	for range n * len(urls) {
		counts[<-statuses]++
	}
	return counts
}

func TestTwoProxiesNeverKeepTheSlotsBelowTheFloor(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		path          string
		permits, kept int
	}{
		"503":                      {path: "/503?slow", kept: 6},
		"the upstream's 504":       {path: "/504?slow", kept: 6},
		"a lease across the floor": {path: "/503?slow", permits: 3, kept: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 8, BackoffMax: "1m"}, answerAsAsked)
				withFloor := func(c *Config) {
					c.OverloadFloor = 2
					c.Request.Permits = test.permits
				}

				callTogether(t, 5, f.startProxy(withFloor).url+test.path, f.startProxy(withFloor).url+test.path)

				f.expectInUseAfter(time.Second, test.kept)
				f.expectBackoff("svc", false)
			})
		})
	}
}

func TestTheFloorLeavesPlacesUnderTheLocalLimit(t *testing.T) {
	t.Parallel()
	for localLimit, kept := range map[int]int{1: 0, 2: 0, 5: 3} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, client.Definition{Limit: 9}, answerAsAsked)
			proxy := f.startProxy(func(c *Config) {
				c.Client = f.newClient("http://" + testenv.Address(t)) // No permitd listens there.
				c.LocalLimit = localLimit
				c.OverloadFloor = 2
			})

			callTogether(t, 8, proxy.url+"/503")

			proxy.expectKept(t, kept)
		})
	}
}

func TestTheCapacityIsAlsoFoundWithAFloor(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		service := &limitedService{refusalTime: 50 * time.Millisecond}
		service.capacity.Store(8)
		const hold, floor = 3 * time.Minute, 2
		startLoad(t, service, hold, floor)

		used, refused := service.measure(8, 5*time.Minute)

		t.Logf("%.3f of the capacity used, %.3f of the calls refused", used, refused)
		if used < 0.9 || refused > 0.2 {
			t.Errorf("got %.3f used and %.3f refused, want at least 0.9 and at most 0.2", used, refused)
		}
	})
}

// Both running calls end at the same moment each second, which must not look as if no request ran any more.
func TestTheQueueOfAProxyThatStopsDoesNotRushTheUpstream(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		service := &limitedService{}
		service.capacity.Store(2)
		f := startFleet(t, client.Definition{Limit: 8}, service.serve)
		proxy := f.startProxy(nil)
		callTogether(t, 8, proxy.url)
		time.AfterFunc(time.Second/2, func() { proxy.signals <- os.Interrupt })

		got := callTogether(t, 16, proxy.url)

		if want := map[int]int{200: 16}; !maps.Equal(got, want) {
			t.Errorf("got the statuses %v, want %v", got, want)
		}
	})
}

func TestAStopEndsHoldsWhenNobodyWaitsOrAfterTenSeconds(t *testing.T) {
	t.Parallel()
	// One request runs, and another waits from one second before the signal.
	for wait, due := range map[time.Duration]time.Duration{
		4 * time.Second: 3 * time.Second,
		time.Hour:       10 * time.Second,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, client.Definition{Limit: 2}, answerAsAsked)
			proxy := f.startProxy(func(c *Config) { c.Request.Wait = wait })
			call(t.Context(), proxy.url+"/503")
			var callers sync.WaitGroup
			defer callers.Wait()
			callers.Go(func() { callTogether(t, 2, proxy.url+"/hang") })
			time.Sleep(time.Second)

			proxy.signals <- os.Interrupt

			time.Sleep(due - time.Second/2)
			proxy.expectKept(t, 1)
			time.Sleep(time.Second)
			proxy.expectKept(t, 0)
		})
	}
}

func TestLocalWaitersAskPermitdAsSoonAsItIsBack(t *testing.T) {
	t.Parallel()
	const outage = 20 * time.Second
	for name, test := range map[string]struct {
		paused bool
		status int
		due    time.Duration
	}{
		"a permit is free":             {status: 200, due: outage},
		"the wait does not begin anew": {paused: true, status: 429, due: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 8, Paused: test.paused}, answerAsAsked)
				address := f.permitdURL[len("http://"):]
				listener, _ := pipeListeners.LoadAndDelete(address) // This makes permitd unreachable.
				proxy := f.startProxy(func(c *Config) { c.LocalLimit = 2 })
				callTogether(t, 2, proxy.url+"/503")
				time.AfterFunc(outage, func() { pipeListeners.Store(address, listener) })
				began := time.Now()

				got := callTogether(t, 4, proxy.url+"/200")

				if took := time.Since(began); got[test.status] != 4 || (took-test.due).Abs() > 3*time.Second {
					t.Errorf("got the statuses %v after %v, want %d after %v", got, took, test.status, test.due)
				}
			})
		})
	}
}

func TestTheLocalQueueIsServedWhilePermitdOnlySeemsReady(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The upstream also plays a permitd that answers nothing but its probe.
		f := startFleet(t, client.Definition{Limit: 1}, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/work" {
				time.Sleep(time.Second)
			} else if !strings.Contains(r.URL.Path, "ready") {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		f.permitdURL = f.upstreamURL
		proxy := f.startProxy(func(c *Config) { c.LocalLimit = 1 })

		got := callTogether(t, 30, proxy.url+"/work")

		if want := map[int]int{200: 30}; !maps.Equal(got, want) {
			t.Errorf("got the statuses %v, want %v", got, want)
		}
	})
}

// Eight calls run and 100 wait when the upstream begins to refuse everything for two seconds. The running calls still
// succeed, one after another.
func TestTheQueueDoesNotRushThroughTheFloorDuringAShortOutage(t *testing.T) {
	t.Parallel()
	for name, localLimit := range map[string]int{"with permitd": 0, "under the local limit": 8} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int64
				var down atomic.Bool
				f := startFleet(t, client.Definition{Limit: 8}, func(w http.ResponseWriter, _ *http.Request) {
					n := calls.Add(1)
					if n == 9 {
						down.Store(true)
						time.AfterFunc(2*time.Second, func() { down.Store(false) })
					}
					if down.Load() {
						w.Header().Set("Retry-After", "2")
						w.WriteHeader(http.StatusTooManyRequests)
						return
					}
					time.Sleep(time.Duration(min(n, 8)) * 100 * time.Millisecond)
				})
				if localLimit > 0 {
					f.permitdURL = "http://" + testenv.Address(t)
				}
				proxy := f.startProxy(func(c *Config) {
					c.OverloadFloor = 2
					c.LocalLimit = localLimit
					c.MaxWaiting = 200
				})

				got := callTogether(t, 108, proxy.url)

				if got[200] < 108-20 {
					t.Errorf("got the statuses %v, want at most 20 failures", got)
				}
			})
		})
	}
}

// The upstream refuses everything for two seconds, works for ten, and then refuses everything for two more. The
// successes in between must not make the proxy mistake the second outage for one broken route.
func TestTheFloorProtectsTheQueueInASecondOutageToo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		firstCall := sync.OnceValue(time.Now)
		f := startFleet(t, client.Definition{Limit: 2}, func(w http.ResponseWriter, _ *http.Request) {
			if time.Since(firstCall())%(12*time.Second) < 2*time.Second {
				w.Header().Set("Retry-After", "2")
				w.WriteHeader(http.StatusTooManyRequests)
				return
			}
			time.Sleep(400 * time.Millisecond)
		})
		proxy := f.startProxy(func(c *Config) { c.OverloadFloor = 2 })

		got := callTogether(t, 100, proxy.url)

		if got[200] < 100-30 {
			t.Errorf("got the statuses %v, want at most 30 failures", got)
		}
	})
}

// A broken route answers 503 with Retry-After five times a second, so that only the floor is left.
func TestTheFloorServesAllHealthyCallsBesideABrokenRoute(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		brokenPerHealthy int
		wait, delayMax   time.Duration
	}{
		"as many healthy calls":   {brokenPerHealthy: 1, wait: time.Minute, delayMax: 100 * time.Millisecond},
		"few healthy calls":       {brokenPerHealthy: 30, wait: 4 * time.Second, delayMax: 2100 * time.Millisecond},
		"callers that never wait": {brokenPerHealthy: 30, wait: client.NoWait, delayMax: 100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 2}, answerAsAsked)
				proxy := f.startProxy(func(c *Config) {
					c.OverloadFloor = 2
					c.Request.Wait = test.wait
				})
				expectServed := func() {
					began := time.Now()
					status, _ := call(t.Context(), proxy.url+"/200")
					if took := time.Since(began); status != 200 || took > test.delayMax {
						t.Errorf("got the status %d after %v, want 200 within %v", status, took, test.delayMax)
					}
				}

				var callers sync.WaitGroup
				for i := 1; i <= 60; i++ {
					callers.Go(func() { call(t.Context(), proxy.url+"/503") })
					if i%test.brokenPerHealthy == 0 {
						callers.Go(expectServed)
					}
					time.Sleep(time.Second / 5)
				}
				callers.Wait()
			})
		})
	}
}

// After eight overloads in a row, even a slot of the floor is kept, for a second. Each case sends one request between
// the eighth overload and the ninth.
func TestOnlyASuccessWithAPermitEndsThePausesOfTheFloor(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		path string
		kept int
	}{
		"a success":           {path: "/200"},
		"a health check":      {path: "/204", kept: 1},
		"a broken connection": {path: "/close", kept: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 1}, answerAsAsked)
				proxy := f.startProxy(func(c *Config) {
					c.OverloadFloor = 1
					c.Pass = []string{"/204"}
				})
				callTogether(t, 8, proxy.url+"/503")
				proxy.expectKept(t, 0)

				call(t.Context(), proxy.url+test.path)
				call(t.Context(), proxy.url+"/503")

				f.expectInUseAfter(900*time.Millisecond, test.kept)
				f.expectInUseAfter(200*time.Millisecond, 0)
			})
		})
	}
}
