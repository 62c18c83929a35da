package middleware

// This file has what the limiter does differently for a semaphore that only observes.

import (
	"sync"

	"github.com/permitd/permitd/server/client"
)

// burstsMax is the number of semaphores and tenants whose bursts are remembered. Beyond it, all are learned anew.
const burstsMax = 10_000

// enforcedBudgets returns the budgets of an answer that callers may see. Polite callers would obey one that only
// observes.
func enforcedBudgets(all map[string]client.Balance, trial *client.Trial) map[string]client.Balance {
	if trial != nil {
		return trial.Enforced
	}
	return all
}

// trialBursts remembers the bursts of semaphores that only observe. Say the burst is 5,000, and a call is estimated at
// 8,192. An enforced semaphore refuses that cost, and cutToBurst asks again with 5,000. One that observes grants it and
// counts it as over the limit, so the estimate must be cut beforehand. The zero value is ready, and safe for concurrent
// use.
type trialBursts struct {
	mu sync.Mutex
	// shareBy has the attribute that names the tenant, for each semaphore.
	shareBy map[string]string
	bursts  map[burstOwner]map[string]int64
}

type burstOwner struct{ semaphore, tenant string }

// ownerOf needs mu.
func (b *trialBursts) ownerOf(s *requestState) burstOwner {
	return burstOwner{s.semaphore, s.acquire.Attributes[b.shareBy[s.semaphore]]}
}

// cut lowers the estimated costs of a request to the bursts that the last grant to its tenant named.
func (b *trialBursts) cut(s *requestState, estimated map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name, burst := range b.bursts[b.ownerOf(s)] {
		if estimated[name] != "" {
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
