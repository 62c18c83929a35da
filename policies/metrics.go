package policies

import (
	"maps"
	"sync"
	"time"
)

// Metrics is what a policy has done since this process started. It outlives its versions.
type Metrics struct {
	Calls    map[string]uint64 // by Answer.Decision
	Time     time.Duration     // of all calls
	Failures map[string]uint64 // by Fault.Kind
	Differs  map[string]uint64 // how often a shadow would have decided otherwise, by Difference.Kind
}

// Difference is a request that a shadow would have treated otherwise.
type Difference struct {
	At        time.Time `json:"at"`
	Semaphore string    `json:"semaphore"`
	Holder    string    `json:"holder,omitempty"`
	Kind      string    `json:"kind"` // would fail, deny or allow; or its weight, priority, ttl or cost differs
	Decided   Answer    `json:"decided"`
	Shadow    Answer    `json:"shadow"`
}

// Kinds of differences.
const (
	WouldFail      = "fail"
	WouldDeny      = "deny"
	WouldAllow     = "allow"
	OtherWeight    = "weight"
	OtherPriority  = "priority"
	OtherTTL       = "ttl"
	OtherCost      = "cost"
	differencesMax = 20
)

// meter collects the Metrics of a policy.
type meter struct {
	mu          sync.Mutex // guards what follows
	metrics     Metrics
	timings     map[string]Timings
	differences []Difference // the newest last
}

func newMeter() *meter {
	return &meter{timings: map[string]Timings{}, metrics: Metrics{Calls: map[string]uint64{}, Failures: map[string]uint64{}, Differs: map[string]uint64{}}}
}

// count counts an answer and returns it.
func (m *meter) count(a Answer) Answer {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.metrics.Calls[a.Decision]++
	m.timings[a.Decision] = m.timings[a.Decision].with(time.Duration(a.EvaluateNS))
	m.metrics.Time += time.Duration(a.EvaluateNS)
	if a.Fault != nil {
		m.metrics.Failures[a.Fault.Kind]++
	}
	return a
}

// compare notes whether a shadow differs from what was decided.
func (m *meter) compare(q *request, decided, shadow Answer) {
	kind := difference(&decided, &shadow, q.cost)
	if kind == "" {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.metrics.Differs[kind]++
	m.differences = append(m.differences, Difference{
		At: time.Now().UTC().Truncate(time.Millisecond), Semaphore: q.semaphore, Holder: q.holder, Kind: kind, Decided: decided, Shadow: shadow,
	})
	m.differences = m.differences[max(0, len(m.differences)-differencesMax):]
}

func difference(decided, shadow *Answer, cost map[string]int64) string {
	priority := func(a *Answer) int {
		if a.Priority == nil {
			return 0
		}
		return *a.Priority
	}
	refuses := decided.Decision == Denied || decided.Decision == Failed
	switch {
	case shadow.Decision == Failed:
		return WouldFail
	case shadow.Decision == Denied && !refuses:
		return WouldDeny
	case shadow.Decision == Denied:
		return ""
	case refuses:
		return WouldAllow
	case shadow.Weight != decided.Weight:
		return OtherWeight
	case priority(shadow) != priority(decided):
		return OtherPriority
	case shadow.TTLMS != decided.TTLMS:
		return OtherTTL
	case !maps.Equal(overrideCosts(cost, shadow.Cost), overrideCosts(cost, decided.Cost)):
		return OtherCost
	}
	return ""
}

// read returns copies.
func (m *meter) read() (Metrics, []Difference) {
	m.mu.Lock()
	defer m.mu.Unlock()
	copied := m.metrics
	copied.Calls, copied.Failures, copied.Differs = maps.Clone(copied.Calls), maps.Clone(copied.Failures), maps.Clone(copied.Differs)
	return copied, append([]Difference{}, m.differences...)
}
