package admission

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	rules "github.com/permitd/permitd/engine/semaphore"
)

// Sizes of buffers.
const (
	// BufferUncounted is the size in bytes up to which a buffer is not counted. Any renewal or release fits.
	BufferUncounted = 4 << 10
	// buffersDivisor divides the memory limit to give the quota of all buffers. It divides that quota to give the most
	// that one buffer counts, so that the buffer fits the reserve.
	buffersDivisor = 16
)

// uploadWaitTimeout is how long an upload waits for those before it.
const uploadWaitTimeout = time.Minute

// Buffers counts by user the bytes of large messages that are half received or half sent: the client decides how long
// that takes.
type Buffers struct {
	// mu guards quota and uploads.
	mu      sync.Mutex
	quota   rules.Quota
	uploads *semaphore.Weighted // uploads has as many bytes as the quota.
}

// SetMemoryLimit sizes the buffers for a process that may use so many bytes; 0: no limit. Call it before AwaitUpload.
func (b *Buffers) SetMemoryLimit(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.quota.Limit = bytes / buffersDivisor
	b.uploads = semaphore.NewWeighted(int64(b.quota.Limit))
}

// Reserve counts bytes until release is called. The error is a too_many_requests.
func (b *Buffers) Reserve(user string, bytes int) (release func(), _ error) {
	if bytes <= BufferUncounted {
		return func() {}, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	bytes = min(bytes, b.quota.Limit/buffersDivisor)
	if !b.quota.Admits(user, bytes) {
		return nil, tooManyRequests(
			"too many large requests and responses of %q are under way; finish them, or try again later", user)
	}
	charge := b.quota.Charge(user, bytes)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		charge.Release()
	}, nil
}

// AwaitUpload waits until there is room for a definition or module of so many bytes, of which Reserve counts only a
// part. One that is larger than all the room goes alone. Call release once it has been handled. The error is a
// too_many_requests.
func (b *Buffers) AwaitUpload(ctx context.Context, bytes int64) (release func(), _ error) {
	b.mu.Lock()
	uploads := b.uploads
	bytes = min(bytes, int64(b.quota.Limit))
	b.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, uploadWaitTimeout)
	defer cancel()
	if uploads.Acquire(ctx, bytes) != nil {
		return nil, tooManyRequests("other large definitions or modules are being uploaded; try again later")
	}
	return func() { uploads.Release(bytes) }, nil
}

// Status returns the use, in bytes.
func (b *Buffers) Status() rules.QuotaStatus {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.quota.Status()
}
