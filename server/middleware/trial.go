package middleware

// This file has what the limiter does differently during a trial. That is when a semaphore only observes: it grants
// what exceeds its limits, and counts that, so that an operator can try the limits before enforcing them.

import "sync"

// burstsMax is the number of semaphores and tenants whose bursts are remembered. Beyond it, all are learned anew.
const burstsMax = 10_000

// trialBursts remembers the bursts of semaphores that only observe. A burst is the largest cost that a budget allows.
//
// Say the burst is 5,000, and a call is estimated at 8,192. An enforced semaphore refuses that cost, and cutToBurst
// asks again with 5,000. One that observes grants it and counts it as over the limit, so the estimate must be cut
// beforehand. The burst is learned from a tenant's first call, which may therefore count as over the limit.
//
// The zero value is ready, and safe for concurrent use.
type trialBursts struct {
	mu sync.Mutex
	// shareBy has the attribute that names the tenant, for each semaphore.
	shareBy map[string]string
	// bursts has the burst of each budget, by the name of its cost.
	bursts map[burstOwner]map[string]int64
}

type burstOwner struct{ semaphore, tenant string }

// ownerOf returns the semaphore and the tenant of a request. The caller must hold mu.
func (b *trialBursts) ownerOf(s *requestState) burstOwner {
	return burstOwner{s.semaphore, s.acquire.Attributes[b.shareBy[s.semaphore]]}
}

// cut lowers the estimated costs of a request to the bursts that the last grant to its tenant named. estimators
// is Config.Estimate. Costs that are not in it are no estimates, and stay as they are.
func (b *trialBursts) cut(s *requestState, estimators map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, burst := range b.bursts[b.ownerOf(s)] {
		if estimators[name] != "" {
			s.acquire.Cost[name] = min(s.acquire.Cost[name], burst)
		}
	}
}

// record notes the bursts of a request's lease, or that the trial is over.
func (b *trialBursts) record(s *requestState) {
	b.mu.Lock()
	defer b.mu.Unlock()
	trial := s.lease.Trial
	if trial == nil {
		delete(b.bursts, b.ownerOf(s))
		delete(b.shareBy, s.semaphore)
		return
	}
	if b.bursts == nil || len(b.bursts) >= burstsMax {
		b.shareBy = map[string]string{}
		b.bursts = map[burstOwner]map[string]int64{}
	}
	b.shareBy[s.semaphore] = trial.ShareBy
	b.bursts[b.ownerOf(s)] = trial.Bursts
}
