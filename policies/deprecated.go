package policies

// This file has the statistics of policies that are kept only for the API fields and the metrics of release 0.1.

import (
	"maps"
	"slices"
	"time"
)

// evaluateBounds are the upper bounds of the buckets of Timings, in seconds.
var evaluateBounds = [...]float64{1e-6, 2e-6, 5e-6, 1e-5, 2e-5, 5e-5, 1e-4, 5e-4, 1e-3, 5e-3, 2e-2, 5e-2, 0.1}

// Timings is a histogram of the time that calls spent in a module.
type Timings struct {
	Count  uint64
	Sum    time.Duration
	counts [len(evaluateBounds) + 1]uint64
}

// with returns a copy of the histogram that also counts a call of the duration d.
func (t Timings) with(d time.Duration) Timings {
	bucket, _ := slices.BinarySearch(evaluateBounds[:], d.Seconds())
	t.counts[bucket]++
	t.Count++
	t.Sum += d
	return t
}

// Buckets returns cumulative counts by upper bound in seconds.
func (t Timings) Buckets() map[float64]uint64 {
	buckets := map[float64]uint64{}
	count := uint64(0)
	for i, bound := range evaluateBounds {
		count += t.counts[i]
		buckets[bound] = count
	}
	return buckets
}

// RuntimeStats describes how a policy runs on this server.
type RuntimeStats struct {
	// Generation is the policy's revision, or 0 if the active version is not loaded.
	Generation int64
	// BreakerOpen is true if a circuit breaker is open for any version, semaphore and user. Calls as a shadow, whose
	// answers are not enforced, do not count.
	BreakerOpen bool
	// Busy and Idle count instances.
	Busy, Idle int
	// Timings has a histogram for each Answer.Decision.
	Timings map[string]Timings
}

// RuntimeStats returns how a policy runs on this server, or the zero value if the policy is unknown.
func (h *Host) RuntimeStats(name string) (s RuntimeStats) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	p := h.policies[name]
	if p == nil {
		return s
	}
	for sum, l := range p.versions {
		if r := l.runner; r != nil {
			s.Generation = max(s.Generation, p.generation(sum))
			r.mu.Lock()
			s.Busy += len(r.slots) + len(r.shadowSlots)
			s.Idle += len(r.idle)
			r.mu.Unlock()
			s.BreakerOpen = s.BreakerOpen || r.suspects.anyOpen(r.program.awaitsCompiler.Load())
		}
	}
	p.meter.mu.Lock()
	defer p.meter.mu.Unlock()
	s.Timings = maps.Clone(p.meter.timings)
	return s
}

// generation returns the policy's revision if sum is the SHA-256 of its active version, and otherwise 0. p may be nil.
// The caller must hold Host.mu.
func (p *policy) generation(sum string) int64 {
	if p == nil || p.Versions[0].SHA256 != sum {
		return 0
	}
	return p.Rev
}

func (h *Host) generation(name, sum string) int64 {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return h.policies[name].generation(sum)
}
