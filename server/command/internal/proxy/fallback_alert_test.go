package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// A proxy runs through outages of permitd on virtual time. promtool then replays the proxy's metrics against the
// shipped alert rules.

const (
	scrapeEvery = 5 * time.Second
	scrapeFor   = 8 * time.Minute
	// firstOutageAt is just before a full minute, so that an outage touches as many minutes as it can.
	firstOutageAt = 2*time.Minute - 500*time.Millisecond
	// refusalTakes is the round trip of a refused connection. It makes a fallback outlast its outage.
	refusalTakes = 150 * time.Millisecond
)

// outages says when a proxy cannot reach permitd, and which calls it gets.
type outages struct {
	// count outages begin period apart, and each takes length.
	count          int
	length, period time.Duration
	// wait is the proxy's --wait.
	wait time.Duration
	// longCalls has the durations of calls that begin in the first outage. A short call also comes every 2 s.
	longCalls []time.Duration
}

func TestTheFallbackAlertIgnoresOneOutageOfUnderAMinute(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "promtool")
	const second, minute = time.Second, time.Minute
	longCalls := []time.Duration{minute, 2 * minute, 3 * minute}
	for name, test := range map[string]struct {
		outages
		pages bool
	}{
		"15 s with long calls":     {outages{count: 1, length: 15 * second, wait: minute, longCalls: longCalls}, false},
		"just under a minute":      {outages{count: 1, length: minute - time.Millisecond, wait: client.NoWait}, false},
		"90 s":                     {outages{count: 1, length: 90 * second, wait: minute}, true},
		"20 s of every 30 s":       {outages{count: 10, length: 20 * second, period: 30 * second, wait: minute}, true},
		"50 s of every 2 minutes":  {outages{count: 3, length: 50 * second, period: 2 * minute, wait: minute}, true},
		"between two scrapes only": {outages{count: 10, length: 2 * second, period: 30 * second, wait: client.NoWait}, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var series string
			synctest.Test(t, func(t *testing.T) { series = test.play(t) })

			want := "[]"
			if test.pages {
				want = `[{labels: "{}", value: 1}]`
			}
			file := testenv.TempFile(t, fmt.Sprintf(`
rule_files: [%[1]q]
evaluation_interval: %[2]v
tests:
  - interval: %[2]v
    promql_expr_test:
      - expr: count(last_over_time(ALERTS{alertname="PermitdProxyLocalFallback",alertstate="firing"}[1h]))
        eval_time: %[3]v
        exp_samples: %[4]s
    input_series:
%[5]s`, must(filepath.Abs("../../../../deploy/prometheus/permitd.rules.yml")), scrapeEvery, scrapeFor, want, series))
			if out, err := testenv.Command("promtool", "test", "rules", file).CombinedOutput(); err != nil {
				t.Errorf("promtool ended with %v, want success:\n%s\nThe series were:\n%s", err, out, series)
			}
		})
	}
}

// play runs a proxy through the outages, and returns its series as promtool reads them.
func (o outages) play(t *testing.T) string {
	f := startFleet(t, client.Definition{Limit: 9}, func(_ http.ResponseWriter, r *http.Request) {
		time.Sleep(must(time.ParseDuration(r.URL.Path[1:])))
	})
	var network cuttableNetwork
	transport := testenv.SimulatedTransport{
		RoundTripper: &http.Transport{DisableKeepAlives: true, DialContext: network.dial},
		Now:          f.now, Dial: network.dial,
	}
	permitd := must(client.New(client.Config{
		URL: f.permitdURL, HTTP: &http.Client{Transport: transport}, Log: slog.New(slog.DiscardHandler),
	}))
	t.Cleanup(permitd.Close)
	proxy := f.startProxy(func(c *Config) {
		c.Client = permitd
		c.LocalLimit = 9
		c.Request.Wait = o.wait
		c.HeaderTimeout = 0
	})

	var running sync.WaitGroup
	defer running.Wait()
	callAt := func(at, takes time.Duration) {
		running.Go(func() {
			time.Sleep(at)
			if status, _ := call(t.Context(), proxy.url+"/"+takes.String()); status != http.StatusOK {
				t.Errorf("the call at %v got the status %d, want 200", at, status)
			}
		})
	}
	for at := firstOutageAt + time.Millisecond; at < scrapeFor; at += 2 * time.Second {
		callAt(at, 0)
	}
	for _, takes := range o.longCalls {
		callAt(firstOutageAt+time.Second, takes)
	}
	running.Go(func() {
		time.Sleep(firstOutageAt)
		for range o.count {
			network.setCut(true)
			time.Sleep(o.length)
			network.setCut(false)
			time.Sleep(o.period - o.length)
		}
	})
	return proxy.scrapeSeries()
}

// scrapeSeries scrapes the proxy for scrapeFor. Each of the proxy's own series exists from the first scrape on.
func (p fleetProxy) scrapeSeries() string {
	admin := p.adminHandler()
	values := map[string]string{}
	for range scrapeFor / scrapeEvery {
		metrics := httptest.NewRecorder()
		admin.ServeHTTP(metrics, httptest.NewRequest("GET", "/metrics", nil))
		for line := range strings.Lines(metrics.Body.String()) {
			if name, value, _ := strings.Cut(strings.TrimSpace(line), " "); strings.HasPrefix(name, "permitd_") {
				values[name] += " " + value
			}
		}
		time.Sleep(scrapeEvery)
	}
	var series strings.Builder
	for name, list := range values {
		fmt.Fprintf(&series, "      - {series: %q, values: %q}\n", name, list[1:])
	}
	return series.String()
}

// cuttableNetwork connects a client to permitd, unless it is cut.
type cuttableNetwork struct {
	mu    sync.Mutex
	cut   bool
	conns []net.Conn
}

func (n *cuttableNetwork) dial(ctx context.Context, network, address string) (net.Conn, error) {
	n.mu.Lock()
	if n.cut {
		n.mu.Unlock()
		time.Sleep(refusalTakes)
		return nil, &net.OpError{Op: "dial", Net: network, Err: net.ErrClosed}
	}
	defer n.mu.Unlock()
	conn, err := dial(ctx, network, address)
	if err == nil {
		n.conns = append(n.conns, conn)
	}
	return conn, err
}

// setCut also closes all connections.
func (n *cuttableNetwork) setCut(cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = cut
	for _, conn := range n.conns {
		_ = conn.Close()
	}
	n.conns = nil
}
