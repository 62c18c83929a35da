package server

import (
	"sync"

	rules "github.com/permitd/permitd/engine/semaphore"
)

const (
	bufferUncounted = 4 << 10 // bytes: enough for any renewal or release
	buffersDivisor  = 16      // of Config.MemoryLimit for all buffers; and of that, the most that one counts, so that it fits the reserve
)

// buffers counts by user the bytes of large messages that are half received or half sent: the client decides how long that takes.
type buffers struct {
	mu    sync.Mutex // guards quota
	quota rules.Quota
}

// reserve counts bytes until release is called. The error is a too_many_requests.
func (b *buffers) reserve(user string, bytes int) (release func(), _ error) {
	if bytes <= bufferUncounted {
		return func() {}, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	bytes = min(bytes, b.quota.Limit/buffersDivisor)
	if !b.quota.Admits(user, bytes) {
		return nil, newProblem(kindTooManyRequests, "too many large requests and responses of %q are under way; finish them, or try again later", user)
	}
	charge := b.quota.Charge(user, bytes)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		charge.Release()
	}, nil
}

func (b *buffers) status() rules.QuotaStatus {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.quota.Status()
}
