package proxy

import (
	"fmt"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/permitd/permitd/server/middleware"
)

// metrics have no label that a caller can choose.
type metrics struct {
	requests, cost, missing *prometheus.CounterVec
	waits                   prometheus.Histogram
}

func newMetrics(cfg Config) *metrics {
	counter := func(name, help, label string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	}
	m := &metrics{
		requests: counter("permitd_proxy_requests_total",
			"Requests that have ended, by outcome. With --dry-run, a request that would have been refused counts as refused, although the proxy forwards it.",
			"outcome"),
		cost: counter("permitd_proxy_cost_total",
			"What requests cost in each budget, or their estimates if that is unknown. It also counts in a dry run and under --local-limit.",
			"budget"),
		missing: counter("permitd_proxy_missing_usage_total",
			"Requests whose real cost is unknown. Examples are a response without a token count, and a WebSocket to a model API.",
			"budget"),
		waits: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:    "permitd_proxy_wait_seconds",
			Help:    "A histogram of the time until a request got its permit or its refusal.",
			Buckets: prometheus.ExponentialBuckets(0.001, 4, 10),
		}),
	}
	for _, outcome := range []middleware.Outcome{ // a series that begins at 1 shows no increase
		middleware.Served, middleware.Aborted, middleware.Local, middleware.Passed,
		middleware.NoPermit, middleware.Denied, middleware.Invalid, middleware.Unavailable, middleware.Left,
	} {
		m.requests.WithLabelValues(string(outcome))
	}
	for _, budgets := range []map[string]string{cfg.Used, cfg.Estimate} {
		for budget := range budgets {
			m.cost.WithLabelValues(budget)
			m.missing.WithLabelValues(budget)
		}
	}
	return m
}

func (m *metrics) observe(r middleware.Report) {
	if r.Wait > 0 {
		m.waits.Observe(r.Wait.Seconds())
	}
	for budget, amount := range r.Cost {
		m.cost.WithLabelValues(budget).Add(float64(amount))
	}
	for _, budget := range r.MissingUsage {
		m.missing.WithLabelValues(budget).Inc()
	}
	m.requests.WithLabelValues(string(r.Outcome)).Inc()
}

func (p *Proxy) adminHandler() http.Handler {
	flag := func(name, help string, set func() bool) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 {
			if set() {
				return 1
			}
			return 0
		})
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		p.metrics.requests, p.metrics.cost, p.metrics.missing, p.metrics.waits,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "permitd_proxy_waiting",
			Help: "Requests that wait now, and so count against --max-waiting.",
		},
			func() float64 { return float64(p.limiter.Waiting()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "permitd_proxy_kept_permits",
			Help: "Permits that --overload-hold keeps now.",
		},
			func() float64 { return float64(p.limiter.KeptPermits()) }),
		flag("permitd_proxy_local_fallback",
			"1 while the proxy serves without permitd, because permitd is unavailable.", p.limiter.Bypassing),
		// The alert needs this counter. After one outage of 15 s, three long calls may end in three different minutes,
		// and so look like three outages. The time at which a request gets its local place is no better, because it may
		// have waited for one of those calls.
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "permitd_proxy_fallback_requests_total",
			Help: "Requests that fell back to --local-limit because permitd was unavailable. A request counts at that moment, and not when it ends.",
		}, func() float64 { return float64(p.limiter.Bypassed()) }),
		flag("permitd_proxy_dry_run", "1 with --dry-run.", func() bool { return p.cfg.DryRun }),
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	if p.cfg.DroppedLines != nil {
		registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "permitd_proxy_log_dropped_total",
			Help: "Lines that were dropped because the log was too slow, closed or full.",
		}, func() float64 { return float64(p.cfg.DroppedLines()) }))
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", p.ready)
	return mux
}

// ready does not ask permitd: a failover, which callers just wait out, would take all proxies out of their balancer at
// once.
func (p *Proxy) ready(w http.ResponseWriter, _ *http.Request) {
	if p.stopping.Load() {
		http.Error(w, "the proxy is stopping", http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}
