package server

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
)

// stateCollector reads semaphores and nodes when it is scraped.
type stateCollector Server

// semaphoreGauge is a metric of a semaphore; those of _other are added up, or the largest counts.
type semaphoreGauge struct {
	desc    *prometheus.Desc
	value   func(*engine.Semaphore) float64
	largest bool
}

var semaphoreGauges = []semaphoreGauge{
	gaugeOf("limit", "Permits.", func(s *engine.Semaphore) float64 { return float64(s.Definition.Limit) }),
	gaugeOf("in_use", "Permits that leases have.", func(s *engine.Semaphore) float64 { return float64(s.Status.InUse) }),
	gaugeOf("cooling", "Permits that were given back before min_hold was over.", func(s *engine.Semaphore) float64 { return float64(s.Status.Cooling) }),
	gaugeOf("available", "Free permits.", func(s *engine.Semaphore) float64 { return float64(s.Status.Available) }),
	gaugeOf("waiters", "Requests in line.", func(s *engine.Semaphore) float64 { return float64(s.Status.Waiting) }),
	gaugeOf("leases", "Leases.", func(s *engine.Semaphore) float64 { return float64(s.Status.Leases) }),
	gaugeOf("over_committed", "Permits in use beyond a limit that was lowered.", func(s *engine.Semaphore) float64 { return float64(s.Status.OverCommitted) }),
	gaugeOf("stalled", "1 if somebody waits and nothing moved for longer than the longest TTL in use.", func(s *engine.Semaphore) float64 { return oneIf(s.Status.Stalled) }),
	{desc("semaphore_oldest_wait_seconds", "How long the first in line has waited.", "semaphore"), func(s *engine.Semaphore) float64 { return s.Status.OldestWait.Seconds() }, true},
}

func gaugeOf(name, help string, value func(*engine.Semaphore) float64) semaphoreGauge {
	return semaphoreGauge{desc("semaphore_"+name, help, "semaphore"), value, false}
}

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("permitd_"+name, help, labels, nil)
}

var (
	leads          = desc("leader", "1 if this replica leads.")
	term           = desc("term", "Of the leader that this replica follows.")
	nodesAll       = desc("nodes_configured", "Nodes of the cluster.")
	nodesUp        = desc("nodes_in_quorum", "Nodes that work and are up to date.")
	nodeState      = desc("node_state", "1 for the state that a node is in.", "node", "state")
	nodeBehind     = desc("node_batches_behind", "Batches that a node has not acknowledged.", "node")
	nodeLatency    = desc("node_write_seconds", "How long the last answer of a node took.", "node")
	sockets        = desc("websocket_connections", "Open lease channels.")
	policyCalls    = desc("policy_calls_total", "What policies said.", "policy", "outcome")
	policySeconds  = desc("policy_seconds", "Time that policies took, in all.", "policy")
	policyFailures = desc("policy_failures_total", "Calls of policies that gave no answer.", "policy", "kind")
)

// Describe sends nothing: what there is depends on the cluster.
func (c *stateCollector) Describe(chan<- *prometheus.Desc) {}

// Collect reads the state.
func (c *stateCollector) Collect(ch chan<- prometheus.Metric) {
	s := (*Server)(c)
	gauge := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, v, labels...)
	}
	counter := func(d *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, v, labels...)
	}
	leader, _ := s.engine.Leader()
	found, up := s.engine.Nodes(), 0
	for _, n := range found {
		up += int(oneIf(n.State == "up"))
		for _, state := range []string{"up", "loading", "out", "down"} {
			gauge(nodeState, oneIf(n.State == state), n.Name, state)
		}
		gauge(nodeBehind, float64(n.Behind), n.Name)
		gauge(nodeLatency, n.Latency.Seconds(), n.Name)
	}
	gauge(leads, oneIf(leader.Self))
	gauge(term, float64(leader.Term))
	gauge(nodesAll, float64(len(found)))
	gauge(nodesUp, float64(up))
	gauge(sockets, float64(len(s.channels.all())))
	if s.cfg.Policies != nil {
		for name, m := range s.cfg.Policies.Metrics() {
			for outcome, n := range m.Calls {
				counter(policyCalls, float64(n), name, outcome)
			}
			for _, kind := range policies.FaultKinds { // from 0, as above
				counter(policyFailures, float64(m.Failures[kind]), name, kind)
			}
			counter(policySeconds, m.Time.Seconds(), name)
		}
	}
	if leader.Self {
		s.collectSemaphores(gauge)
	}
}

func (s *Server) collectSemaphores(gauge func(*prometheus.Desc, float64, ...string)) {
	read, others := 0, make([]float64, len(semaphoreGauges))
	_ = s.eachSemaphore(1_000_000, func(v *engine.Semaphore) { // whoever does not lead any more has nothing to say
		read++
		for i, g := range semaphoreGauges {
			switch value := g.value(v); {
			case read <= s.cfg.MetricsSemaphores:
				gauge(g.desc, value, v.Name)
			case g.largest:
				others[i] = max(others[i], value)
			default:
				others[i] += value
			}
		}
	})
	if read > s.cfg.MetricsSemaphores {
		for i, g := range semaphoreGauges {
			gauge(g.desc, others[i], otherSemaphores)
		}
	}
}

func oneIf(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// eachSemaphore calls do for the first semaphores, in the order of their names.
func (s *Server) eachSemaphore(most int, do func(*engine.Semaphore)) error {
	for after := ""; most > 0; {
		found, more, err := s.engine.Semaphores(s.ctx, "", after, min(most, pageUsual)) // short steps, so that the leader goes on
		if err != nil {
			return err
		}
		for i := range found {
			do(&found[i])
		}
		if !more {
			return nil
		}
		most, after = most-len(found), found[len(found)-1].Name
	}
	return nil
}
