package weblimit

import (
	"context"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// This file recognises semaphores that have only a rate, so that keeping their permits holds nobody back.

const (
	// limitMax is semaphore.LimitMax, repeated so that programs which use the middleware do not depend on the engine.
	limitMax = 1_000_000

	pureRateReadTimeout = 2 * time.Second
	// A PureRateCache forgets all its answers after pureRateCacheTime, or when it has pureRateNamesMax of them.
	pureRateCacheTime = 10 * time.Second
	pureRateNamesMax  = 10_000
)

// IsPureRate reports whether a definition has budgets, and limits neither the permits of all callers nor those of a
// tenant.
func IsPureRate(d client.Definition) bool {
	lists := d.Lists()
	limitsPermits := d.Limit < limitMax || d.ShareMax > 0 || len(lists.ShareOverrides) > 0
	return !limitsPermits && len(lists.Budgets)+len(lists.ShareBudgets) > 0
}

// IsPermitLimit reports whether the limit of a request limits anything.
func IsPermitLimit(limit int) bool { return 0 < limit && limit < limitMax }

// PureRateCache remembers which semaphores have only a rate. The zero value is ready, and safe for concurrent use.
type PureRateCache struct {
	mu      sync.Mutex
	cleared time.Time
	answers map[string]func() (bool, error)
}

// Is reports whether the semaphore with this name has only a rate. It waits for permitd for up to 2 s. The answer, or
// the error of Client.Semaphore, may be 10 s old.
func (c *PureRateCache) Is(permitd *client.Client, name string) (bool, error) {
	c.mu.Lock()
	if time.Since(c.cleared) >= pureRateCacheTime || len(c.answers) >= pureRateNamesMax {
		c.cleared = time.Now()
		c.answers = map[string]func() (bool, error){}
	}
	answer := c.answers[name]
	if answer == nil {
		answer = sync.OnceValues(func() (bool, error) {
			ctx, cancel := context.WithTimeout(context.Background(), pureRateReadTimeout)
			defer cancel()
			s, err := permitd.Semaphore(ctx, name)
			return IsPureRate(s.Definition), err
		})
		c.answers[name] = answer
	}
	c.mu.Unlock()
	return answer()
}
