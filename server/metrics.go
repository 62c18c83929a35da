package server

import (
	"net/http"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

const (
	metricNamesUsual = 1000
	otherSemaphores  = "_other" // the label of those without one of their own
	scrapesMax       = 2        // at once
)

// Buckets from half a millisecond to the longest wait over REST.
var buckets = []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300, 600}

// metrics counts what happens. It is the engine's Meter. What is a state, and not an event, is read when somebody asks.
type metrics struct {
	server     *Server
	handler    http.Handler
	deprecated *deprecatedMetrics

	acquires *prometheus.CounterVec // semaphore, outcome
	releases *prometheus.CounterVec // reason
	lost     *prometheus.CounterVec // semaphore, reason
	waits    prometheus.Histogram
	holds    prometheus.Histogram
	requests *prometheus.HistogramVec // method, route, code
	elected  *prometheus.CounterVec   // reason
	commits  prometheus.Histogram

	mu      sync.Mutex // guards what follows
	tallies map[string]*tally
	other   *tally
	expired map[string]int // leases, since the last event about them
}

// tally is what is counted of one semaphore.
type tally struct {
	label            string
	granted          prometheus.Counter
	grants, refusals int32           // since the last sample
	waits            []time.Duration // of these grants; up to waitsMax
	samples          []sample        // the oldest first
}

func newMetrics(s *Server) *metrics {
	m := &metrics{server: s, tallies: map[string]*tally{}, expired: map[string]int{}}
	m.acquires = counters("acquires_total", "Requests for permits, by outcome: granted, no_permit, cancelled, or why they failed.", "semaphore", "outcome")
	m.releases = counters("releases_total", "Leases that ended.", "reason")
	m.lost = counters("leases_lost_total", "Leases that ended although nobody gave them back.", "semaphore", "reason")
	m.waits = histogram("acquire_wait_seconds", "From the request to the grant.")
	m.holds = histogram("hold_seconds", "From the grant to the end of a lease.")
	m.elected = counters("elections_total", "How often this replica became the leader, by what had become of the one before.", "reason")
	m.commits = histogram("batch_commit_seconds", "From a decision of the leader until a quorum of the nodes had it.")
	m.requests = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "permitd_http_request_duration_seconds", Help: "HTTP requests; the time that an acquire waits counts.", Buckets: buckets,
	}, []string{"method", "route", "code"})
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "permitd_build_info", Help: "Always 1.", ConstLabels: prometheus.Labels{"version": s.cfg.Version, "goversion": runtime.Version()},
	})
	build.Set(1)
	m.other = m.newTally(otherSemaphores)
	for _, reason := range []string{"released", "expired", "broken", "deleted"} { // from 0, or a rate would miss the first
		m.releases.WithLabelValues(reason)
	}
	for _, reason := range []string{"cold_start", "handover", "silence"} {
		m.elected.WithLabelValues(reason)
	}
	m.deprecated = newDeprecatedMetrics(s)
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		m.acquires, m.releases, m.lost, m.waits, m.holds, m.elected, m.commits, m.requests, build, (*stateCollector)(s), m.deprecated,
		collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	m.handler = promhttp.HandlerFor(registry, promhttp.HandlerOpts{Registry: registry, MaxRequestsInFlight: scrapesMax, ErrorHandling: promhttp.ContinueOnError})
	return m
}

func counters(name, help string, labels ...string) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "permitd_" + name, Help: help}, labels)
}

func histogram(name, help string) prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{Name: "permitd_" + name, Help: help, Buckets: buckets})
}

// serve answers a scrape.
//
//	@Summary	Metrics for Prometheus
//	@ID			metrics
//	@Tags		health
//	@Produce	plain
//	@Success	200		{string}	string
//	@Failure	default	{object}	problem	"The common errors"
//	@Security	Bearer
//	@Router		/metrics [get]
func (m *metrics) serve(w http.ResponseWriter, r *http.Request, _ *principal) error {
	m.handler.ServeHTTP(w, r)
	return nil
}

// request counts an answered request.
func (m *metrics) request(r *http.Request, status int, took time.Duration) {
	method, route := r.Method, r.Pattern
	if route == "" { // nothing of the API
		method, route = "", "other"
	}
	m.requests.WithLabelValues(method, route, strconv.Itoa(status)).Observe(took.Seconds())
}

// Elected counts a reign of this replica. Like those below it is called by the engine.
func (m *metrics) Elected(why string) { m.elected.WithLabelValues(why).Inc() }

// Committed measures a batch.
func (m *metrics) Committed(took time.Duration) { m.commits.Observe(took.Seconds()) }

// Granted counts a grant.
func (m *metrics) Granted(semaphore string, waited time.Duration) {
	m.waits.Observe(waited.Seconds())
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.of(semaphore)
	t.granted.Inc()
	t.grants++
	if len(t.waits) < waitsMax {
		t.waits = append(t.waits, waited)
	}
}

// Refused counts a request that got nothing.
func (m *metrics) Refused(semaphore, kind string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.other
	if kind != "unknown_semaphore" { // whose names anybody can make up
		t = m.of(semaphore)
	}
	m.acquires.WithLabelValues(t.label, kind).Inc()
	if kind == kindNoPermit || kind == "too_many_waiters" {
		t.refusals++
	}
}

// Ended counts the end of a lease.
func (m *metrics) Ended(semaphore, reason string, held time.Duration) {
	m.releases.WithLabelValues(reason).Inc()
	m.holds.Observe(held.Seconds())
	if reason == "released" {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lost.WithLabelValues(m.of(semaphore).label, reason).Inc()
	if reason == "expired" {
		m.expired[semaphore]++
	}
}

// of returns the tally of a semaphore: the first have their own. mu is held.
func (m *metrics) of(semaphore string) *tally {
	t := m.tallies[semaphore]
	if t == nil {
		if len(m.tallies) >= m.server.cfg.MetricsSemaphores {
			return m.other
		}
		t = m.newTally(semaphore)
		m.tallies[semaphore] = t
	}
	return t
}

func (m *metrics) newTally(label string) *tally {
	m.lost.WithLabelValues(label, "expired") // from 0, as above
	return &tally{label: label, granted: m.acquires.WithLabelValues(label, "granted")}
}

// prune forgets semaphores that are no more.
func (m *metrics) prune(there map[string]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name := range m.tallies {
		if !there[name] {
			delete(m.tallies, name)
			m.acquires.DeletePartialMatch(prometheus.Labels{"semaphore": name})
			m.lost.DeletePartialMatch(prometheus.Labels{"semaphore": name})
		}
	}
}
