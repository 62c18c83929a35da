package conformance

// This file has the scenarios about what browsers do to a page's timers, dials and beacons.

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// newThrottlingTab opens a tab in a Chromium that treats hidden pages as it does for users, but after one second
// instead of five minutes.
func newThrottlingTab(t *testing.T) *tab {
	t.Helper()
	testenv.Need(t, "chromium")
	options := slices.Concat(chromedp.DefaultExecAllocatorOptions[:], []chromedp.ExecAllocatorOption{
		chromedp.NoSandbox, chromedp.DisableGPU,
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("disable-background-timer-throttling", false),
		chromedp.Flag("disable-backgrounding-occluded-windows", false),
		chromedp.Flag("enable-features", "IntensiveWakeUpThrottling:grace_period_seconds/1"),
	})
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	t.Cleanup(end)
	return newTabIn(t, allocator)
}

// hide minimises the tab's window, and waits until a repeating timer no longer runs.
func (p *tab) hide() {
	p.t.Helper()
	window := must(chromedp.Call(p.ctx, cdpbrowser.GetWindowForTarget, cdpbrowser.GetWindowForTargetParams{}))
	must(chromedp.Call(p.ctx, cdpbrowser.SetWindowBounds, cdpbrowser.SetWindowBoundsParams{
		WindowID: window.WindowID, Bounds: &cdpbrowser.Bounds{WindowState: cdpbrowser.WindowStateMinimized},
	}))
	p.run(chromedp.Evaluate[chromedp.Void](`ticked = Date.now(); void setInterval(() => ticked = Date.now(), 10)`))
	testenv.Await(p.t, "the hidden page's interval has stalled for 2.5 s", func() (float64, bool) {
		stalled := must(chromedp.Run(p.ctx, chromedp.Evaluate[float64](`document.hidden ? Date.now() - ticked : -1`)))
		return stalled, stalled > 2500
	})
}

// Chromium runs the timers of a hidden tab once a minute. The tab must still stop before its lease expires, time out,
// redial and ping.
func TestAHiddenTabKeepsItsDeadlines(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	p := newThrottlingTab(t)
	p.connect("anna", l.url, "")
	holds := p.request("anna", "editor", request{Limit: 1, TTL: "10s"})
	holds.expect("granted")
	p.run(chromedp.Evaluate[chromedp.Void](fmt.Sprintf(
		`page.signal(%q).addEventListener("abort", () => aborted = Date.now())`, holds.as)))
	p.hide()

	l.cut()
	next := must(s.Acquire(t.Context(), "editor", client.Request{}))
	granted := time.Now()
	holds.isLostAs("expired")
	aborted := must(chromedp.Run(p.ctx, chromedp.Evaluate[int64]("aborted")))
	if late := time.UnixMilli(aborted).Sub(granted); late >= 0 {
		t.Errorf("the signal aborted %v after the next holder had begun, want it before", late)
	}

	began := time.Now()
	p.request("anna", "editor", request{Wait: "2s"}).failsAs("unavailable")
	waits := p.request("anna", "editor", request{})
	for range 8 { // So many redials are a chain of timers.
		waits.expect("unreachable")
	}
	l.restore()
	waits.expect("waiting")
	if err := next.Release(); err != nil {
		t.Fatal(err)
	}
	waits.expect("granted")
	if took := time.Since(began); took > 45*time.Second {
		t.Errorf("a wait of 2 s and eight redials took %v, want much less than the minute of a throttled timer", took)
	}

	// With several servers, the first waiter pings after a second of silence. The routine pings are 5 s apart.
	own := s.link(0)
	p.connect("ben", own.url+","+deadURL(t), "")
	p.request("ben", "editor", request{}).expect("waiting")
	testenv.Await(t, "the first waiter pings three times within 9 s", func() (int, bool) {
		earlier := own.count("pong")
		time.Sleep(9 * time.Second)
		pings := own.count("pong") - earlier
		return pings, pings >= 3
	})
}

// Firefox counts the failed dials of all tabs together. The test counts them too, because a time would depend on speed.
func TestFirefoxTabsAreBackSoonAfterAnOutage(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", ":memory:")
	var down atomic.Bool
	var probes, failedDials atomic.Int64
	l := s.link(0)
	pass := (&permitd{t: t, url: l.url}).reverseProxy()
	front := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		isDial := r.Header.Get("Upgrade") != ""
		if down.Load() {
			w.WriteHeader(http.StatusBadGateway)
			if isDial {
				failedDials.Add(1)
			}
			return
		}
		pass(w, r)
		if !isDial {
			probes.Add(1)
		}
	})
	user := newFirefoxUser(t)
	var leases []*ask
	for range 3 {
		p := user.newTab()
		p.connect("anna", front, "")
		leases = append(leases, p.request("anna", "editor", request{Limit: 3, TTL: anHour}))
		leases[len(leases)-1].expect("granted")
	}
	testenv.AwaitEqual(t, "each tab has tried HTTP", 3, probes.Load)

	down.Store(true)
	l.reset()
	time.Sleep(12 * time.Second)
	down.Store(false)
	back := time.Now()
	l.awaitSent(t, 6, "granted")
	t.Logf("the tabs were back %v after the server", time.Since(back))
	// Each tab rightly dials if a stall of the machine makes its probe slow. Without probes, five or more dials fail.
	if failed := failedDials.Load(); failed > 3 {
		t.Errorf("got %d failed dials, want at most 3, so that Firefox delays the next by 2 s at most", failed)
	}
	for _, lease := range leases {
		lease.release()
	}
}

// In Firefox, the client probes with a plain request before it redials. Here something blocks those requests, but not
// WebSockets.
func TestFirefoxReconnectsIfOnlyTheWebSocketPasses(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, ttl     string
		policy        bool
		plainRequests int64 // The proxy passes so many on.
		failedDials   int64
	}{
		{name: "the page's policy", ttl: anHour, policy: true, failedDials: 2},
		{name: "a proxy", ttl: anHour, failedDials: 2},
		{name: "a proxy that has changed", ttl: "10s", plainRequests: 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			l := start(t, "--data", ":memory:").link(0)
			pass := (&permitd{t: t, url: l.url}).reverseProxy()
			var plainRequests, dials atomic.Int64
			front := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
				var passes bool
				if r.Header.Get("Upgrade") == "" {
					passes = plainRequests.Add(1) <= test.plainRequests
				} else {
					n := dials.Add(1)
					passes = n == 1 || n > 1+test.failedDials
				}
				if passes {
					pass(w, r)
				} else {
					w.WriteHeader(http.StatusBadGateway)
				}
			})
			p := newFirefoxUser(t).newTab()
			if test.policy {
				p.run(`() => document.head.append(Object.assign(document.createElement("meta"),
					{httpEquiv: "Content-Security-Policy", content: "connect-src ws://127.0.0.1:*"}))`)
			}
			p.connect("anna", front, "")
			k := p.request("anna", "editor", request{Limit: 1, TTL: test.ttl})
			k.expect("granted")
			if !test.policy {
				testenv.AwaitEqual(t, "the tab has tried HTTP", 1, plainRequests.Load)
			}
			l.awaitSent(t, l.count("pong")+2, "pong") // The connection has outlived that request by seconds.
			l.reset()
			l.awaitSent(t, 2, "granted")
			// A plain request follows each dial. Any further one has taken the place of a dial.
			if got, want := plainRequests.Load(), dials.Load(); test.plainRequests == 0 && got > want {
				t.Errorf("got %d plain requests, want at most %d: no dial may wait for one that cannot pass", got, want)
			}
			k.release()
		})
	}
}

func TestABeaconWithJSONReleasesALease(t *testing.T) {
	t.Parallel()
	const beacon = `navigator.sendBeacon(%q, new Blob([JSON.stringify({lease: %q})], {type: "application/json"}))`
	for name, run := range map[string]func(*testing.T, string){
		"Chromium": func(t *testing.T, script string) {
			newTab(t).run(chromedp.Evaluate[chromedp.Void]("void " + script))
		},
		"Firefox": func(t *testing.T, script string) { newFirefoxUser(t).newTab().run("() => " + script) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t, "--data", ":memory:")
			grant := must(s.Grant(t.Context(), "editor", client.Request{Limit: 1, TTL: time.Hour}))
			run(t, fmt.Sprintf(beacon, s.url+"/v1/release", grant.Secret))
			s.await("editor", 0, 0)
		})
	}
}
