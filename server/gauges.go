package server

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
)

// stateCollector reads semaphores and nodes when it is scraped.
type stateCollector Server

// semaphoreGauge is a metric of a semaphore; those of a template or of _other are added up, or the largest counts.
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
	gaugeOf("stalled", "Semaphores on which somebody waits and nothing moved for longer than the longest TTL in use.", func(s *engine.Semaphore) float64 { return oneIf(s.Status.Stalled) }),
	gaugeOf("held_long", "Semaphores on which somebody waits for a live holder that takes unusually long.", func(s *engine.Semaphore) float64 { return oneIf(s.Status.HeldLong) }),
	gaugeOf("disabled", "Permits that would be free if their slots were enabled.", func(s *engine.Semaphore) float64 { return float64(s.Status.Disabled) }),
	gaugeOf("shares", "Shares that hold permits or wait.", func(s *engine.Semaphore) float64 { return float64(s.Status.Shares) }),
	{desc("semaphores", "Semaphores that are added up under this label.", "semaphore"), func(*engine.Semaphore) float64 { return 1 }, false},
	{desc("semaphore_backoff_seconds", "How long nothing is granted because a holder asked for a backoff.", "semaphore"), func(s *engine.Semaphore) float64 { return s.Status.Backoff.Seconds() }, true},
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
	connected      = desc("leader_connected", "1 if this replica leads, or is connected to the leader.")
	recovery       = desc("recovery_remaining_seconds", "How long nothing is granted, because the nodes lost data.")
	nodesFull      = desc("nodes_full", "1 if this replica leads, and refuses new leases because the nodes are at their memory limit.")
	nodesAll       = desc("nodes_configured", "Nodes of the cluster.")
	nodesUp        = desc("nodes_in_quorum", "Nodes that work and are up to date.")
	nodeState      = desc("node_state", "1 for the state that a node is in.", "node", "state")
	nodeBehind     = desc("node_batches_behind", "Batches that a node has not acknowledged.", "node")
	nodeLatency    = desc("node_write_seconds", "How long the last answer of a node took.", "node")
	sockets        = desc("websocket_connections", "Open lease channels.")
	policyCalls    = desc("policy_calls_total", "What policies said.", "policy", "outcome")
	policySeconds  = desc("policy_seconds", "Time that policies took, in all.", "policy")
	policyFailures = desc("policy_failures_total", "Calls of policies that gave no answer.", "policy", "kind")
	budgetBalance  = desc("budget_balance", "What is left of a budget; negative: debt.", "semaphore", "budget")
	budgetBurst    = desc("budget_burst", "The most that a budget holds.", "semaphore", "budget")
	budgetRate     = desc("budget_refill_per_second", "The rate of a budget.", "semaphore", "budget")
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
	gauge(connected, oneIf(s.engine.Ready(ended) == nil))
	gauge(recovery, s.engine.Resting().Seconds())
	gauge(nodesFull, oneIf(s.engine.Full()))
	s.collectQuotas(gauge)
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
	for label, t := range s.metrics.counts() {
		for series, n := range t {
			if series.desc == oldLastGrant {
				gauge(series.desc, n, label)
			} else {
				counter(series.desc, n, label, series.label)
			}
		}
	}
	if leader.Self {
		s.collectSemaphores(gauge)
	}
}

func (s *Server) collectSemaphores(gauge func(*prometheus.Desc, float64, ...string)) {
	labels, sums := s.metrics.labelled(), map[string]*gaugeSums{}
	err := s.eachSemaphore(func(v *engine.Semaphore) {
		label := cmp.Or(v.Template, otherSemaphores)
		if v.Template == "" && (labels[v.Name] || len(labels) < s.cfg.MetricsSemaphores) {
			label, labels[v.Name] = v.Name, true
		}
		if sums[label] == nil {
			sums[label] = &gaugeSums{make([]float64, len(semaphoreGauges)), tally{}}
		}
		sums[label].add(v)
	})
	if err != nil { // whoever does not lead any more has nothing to say
		return
	}
	for label, sum := range sums {
		for i, g := range semaphoreGauges {
			gauge(g.desc, sum.values[i], label)
		}
		if label == otherSemaphores { // their budgets have nothing in common, and any number of names
			continue
		}
		for series, value := range sum.budgets {
			gauge(series.desc, value, label, series.label)
		}
	}
}

// gaugeSums adds up the semaphores that have one label.
type gaugeSums struct {
	values  []float64 // of semaphoreGauges
	budgets tally
}

func (sum *gaugeSums) add(s *engine.Semaphore) {
	for i, g := range semaphoreGauges {
		if g.largest {
			sum.values[i] = max(sum.values[i], g.value(s))
		} else {
			sum.values[i] += g.value(s)
		}
	}
	if s.Status.Detail == nil {
		return
	}
	for _, b := range s.Status.Detail.Budgets {
		sum.budgets[series{budgetBalance, b.Name}] += float64(b.Balance)
		sum.budgets[series{budgetBurst, b.Name}] += float64(b.Budget.Capacity())
		sum.budgets[series{budgetRate, b.Name}] += float64(b.Budget.Amount) / b.Budget.Per.Seconds()
	}
}

func oneIf(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}
