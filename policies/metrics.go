package policies

import (
	"maps"
	"sync"
	"time"
)

// This file counts what a policy decides, how long it takes and how often it fails, for the server's metrics.

// Metrics counts the calls of all versions of a policy since this process started.
type Metrics struct {
	// Calls counts the calls for each Answer.Decision.
	Calls map[string]uint64
	// Time is how long all calls took together.
	Time time.Duration
	// Failures counts the calls that failed for each Fault.Kind.
	Failures map[string]uint64
	// Differs counts how often the policy would have decided otherwise as a shadow, for each Difference.Kind. A shadow
	// is a policy on trial, whose answers are only compared with the enforced ones.
	Differs map[string]uint64
}

// Difference is a request that a shadow would have treated otherwise.
type Difference struct {
	ID        int64     `json:"id" validate:"optional"` // The number of its entry in the decision log.
	At        time.Time `json:"at"`                     // When the request was decided.
	Semaphore string    `json:"semaphore"`              // The semaphore that the request asked for.
	Holder    string    `json:"holder,omitempty"`       // The name of the request's holder.
	// How the answer in `shadow` differs from the one in `decided`, which was applied. The shadow would `fail`, `deny`
	// or `allow`, or give another `weight`, `priority`, `ttl` or `cost`. An answer that the server would refuse counts
	// as `deny`.
	Kind    string `json:"kind"`
	Decided Answer `json:"decided"`
	Shadow  Answer `json:"shadow"`
}

// These are the values of Difference.Kind.
const (
	WouldFail     = "fail"
	WouldDeny     = "deny"
	WouldAllow    = "allow"
	OtherWeight   = "weight"
	OtherPriority = "priority"
	OtherTTL      = "ttl"
	OtherCost     = "cost"
)

// meter collects the Metrics of a policy.
type meter struct {
	// mu guards the fields that follow.
	mu      sync.Mutex
	metrics Metrics
}

func newMeter() *meter {
	return &meter{
		metrics: Metrics{Calls: map[string]uint64{}, Failures: map[string]uint64{}, Differs: map[string]uint64{}},
	}
}

// count adds one call of the policy, whose answer was a.
func (m *meter) count(a *Answer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.metrics.Calls[a.Decision]++
	m.metrics.Time += time.Duration(a.EvaluateNS)
	if a.Fault != nil {
		m.metrics.Failures[a.Fault.Kind]++
	}
}

// countDifference adds one request that the policy, as a shadow, would have treated otherwise. See Difference.Kind.
func (m *meter) countDifference(kind string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.metrics.Differs[kind]++
}

// read returns a copy of the metrics.
func (m *meter) read() Metrics {
	m.mu.Lock()
	defer m.mu.Unlock()
	copied := m.metrics
	copied.Calls = maps.Clone(copied.Calls)
	copied.Failures = maps.Clone(copied.Failures)
	copied.Differs = maps.Clone(copied.Differs)
	return copied
}
