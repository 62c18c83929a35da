package server

import (
	"slices"
	"time"

	"github.com/permitd/permitd/engine"
)

// Only Config.MetricsSemaphores semaphores have a chart, and as many a metric label of their own. They are chosen anew with each sample:
// first those in trouble, then by load, which is a decaying sum of grants, refusals, leases and waiters. Every new label is a new time
// series in Prometheus, so a semaphore only takes the place of another if it has more than twice the load.
const (
	loadDecay    = 0.98 // with each sample: half after three minutes
	loadMin      = 0.1  // less is forgotten
	loadOfOneUse = 2.5  // a little more than a grant and its lease: a single use displaces nobody
	troubleScore = 1e12 // above any load
)

// activity is what a semaphore did since the last sample.
type activity struct {
	grants, refusals int32
	waits            []time.Duration // of these grants; up to waitsMax
}

func trackingScore(s *engine.Semaphore, load float64, tracked bool) float64 {
	if tracked {
		load = 2*load + loadOfOneUse
	}
	return severity(s)*troubleScore + load
}

// track samples the semaphores and hands out charts and labels. It takes the loads that its last call returned. The leader needs
// metrics.mu for each grant, so that is not held during the scan.
func (s *Server) track(loads map[string]float64, now time.Time) map[string]float64 {
	m := s.metrics
	m.sampling.Lock()
	defer m.sampling.Unlock()
	m.mu.Lock()
	active, charts := m.active, m.charts
	m.active = map[string]activity{}
	m.mu.Unlock()
	labels, next := m.labelled(), map[string]float64{}
	charted, labelled := ranking[sample]{size: s.cfg.MetricsSemaphores}, ranking[struct{}]{size: s.cfg.MetricsSemaphores}
	templates, err := s.visibleTemplates(everyone)
	if err != nil {
		return loads
	}
	err = s.eachSemaphore(func(v *engine.Semaphore) {
		a := active[v.Name]
		load := loads[v.Name]*loadDecay + float64(int(a.grants+a.refusals)+v.Status.Leases+v.Status.Waiting)
		if load >= loadMin {
			next[v.Name] = load
		}
		charted.offer(v.Name, trackingScore(v, load, charts[v.Name] != nil), sampleOf(v, now))
		if v.Template == "" {
			labelled.offer(v.Name, trackingScore(v, load, labels[v.Name]), struct{}{})
		}
	})
	if err != nil { // another replica leads
		return loads
	}
	m.extendCharts(charts, charted.best(), active)
	m.relabel(labelled.best(), templates)
	return next
}

// extendCharts adds a sample to the charts of the chosen semaphores, and drops the other charts.
func (m *metrics) extendCharts(charts map[string][]sample, chosen []ranked[sample], active map[string]activity) {
	next := make(map[string][]sample, len(chosen))
	for _, c := range chosen {
		v, a, before := c.item, active[c.name], charts[c.name]
		v.grants, v.refusals = a.grants, a.refusals
		if n := len(a.waits); n > 0 {
			slices.Sort(a.waits)
			v.waitP50, v.waitP99 = a.waits[n/2], a.waits[n*99/100]
		}
		next[c.name] = append(before[max(0, len(before)+1-samplesMax):], v) // writes only behind what readers have
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.charts = next
}

// labelled returns the names of the semaphores that have a label of their own.
func (m *metrics) labelled() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	names := make(map[string]bool, len(m.tallies))
	for name := range m.tallies {
		names[name] = true
	}
	return names
}

// relabel gives labels to the chosen semaphores and to the templates, and drops the counters of all others.
func (m *metrics) relabel(chosen []ranked[struct{}], templates []template) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own, groups := make(tallies, len(chosen)), tallies{otherSemaphores: m.groups.of(otherSemaphores)}
	for _, c := range chosen {
		own[c.name] = m.tallies.of(c.name)
	}
	for name, t := range m.tallies { // the scan may have missed one that is new
		if _, active := m.active[name]; active && len(own) < m.server.cfg.MetricsSemaphores {
			own[name] = t
		}
	}
	for _, t := range templates {
		groups[t.Pattern] = m.groups.of(t.Pattern)
	}
	m.tallies, m.groups = own, groups
}
