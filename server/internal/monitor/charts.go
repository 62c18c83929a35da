package monitor

import (
	"time"

	"github.com/permitd/permitd/engine"
)

// The console's chart of a semaphore is a list of samples, which are taken at the interval SampleEvery.
const (
	SampleEvery = 5 * time.Second
	// SamplesMax is the length of a chart, which covers 15 minutes.
	SamplesMax = 180
	// waitsMax is how many waits of a semaphore one sample measures.
	waitsMax = 100
)

// Sample is a semaphore at an instant, and what happened in the Span before.
type Sample struct {
	At                                      time.Time
	Limit, InUse, Waiting, Grants, Refusals int32
	OldestWait, WaitP50, WaitP99            time.Duration
	Cost                                    Costs

	// Denials counts the requests that a policy turned down, or that were too large ever to be granted.
	Denials int32

	// Span is the time that the counts cover. It differs from SampleEvery after an election or a late tick.
	Span time.Duration
}

// SamplesOfUse is how many samples cover 30 s, which is one step in the API's summary of recent use.
const SamplesOfUse = 6

// SamplesOf returns the chart of s, oldest sample first. If s has no chart, it returns one sample of its present state.
func (m *Monitor) SamplesOf(s *engine.Semaphore) []Sample {
	if samples := m.samples(s.Name); len(samples) > 0 {
		return samples
	}
	return []Sample{sampleOf(s, time.Now())}
}

func sampleOf(s *engine.Semaphore, at time.Time) Sample {
	return Sample{
		At:         at,
		Limit:      int32(s.Definition.Limit),
		InUse:      int32(s.Status.InUse),
		Waiting:    int32(s.Status.Waiting),
		OldestWait: s.Status.OldestWait,
	}
}

// samples returns the chart of a semaphore. The caller must not change the slice.
func (m *Monitor) samples(semaphore string) []Sample {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.charts[semaphore]
}

// RecentGrants returns the grants of the last 30 s, of the semaphores that have a chart.
func (m *Monitor) RecentGrants() map[string]int32 {
	m.mu.Lock()
	charts := m.charts
	m.mu.Unlock()
	grants := make(map[string]int32, len(charts))
	for name, samples := range charts {
		for _, v := range samples[max(0, len(samples)-SamplesOfUse):] {
			grants[name] += v.Grants
		}
	}
	return grants
}
