package admission

import (
	"context"
	"sync"
	"time"

	xsemaphore "golang.org/x/sync/semaphore"

	"github.com/permitd/permitd/engine/semaphore"
)

// Sizes of buffers.
const (
	// BufferUncounted is the size in bytes up to which a buffer is not counted. Any renewal or release fits.
	BufferUncounted = 4 << 10
	// buffersDivisor is applied twice. With a memory limit of 256 MiB, all buffers share an allowance of 16 MiB, and
	// one buffer counts as at most 1 MiB. So any buffer fits the extra eighth that a full allowance keeps for light
	// users.
	buffersDivisor = 16
)

// uploadWaitTimeout is how long an upload waits for earlier uploads to finish.
const uploadWaitTimeout = time.Minute

// Buffers limits the bytes that each user has in large messages that are half received or half sent. A slow client can
// keep such a message in memory for a long time.
type Buffers struct {
	// mu guards allowance and uploads.
	mu        sync.Mutex
	allowance semaphore.Allowance
	uploads   *xsemaphore.Weighted // uploads has as many bytes as the allowance.
}

// SetMemoryLimit sizes the allowance from the process's memory limit, where 0 means none. Call it before AwaitUpload.
func (b *Buffers) SetMemoryLimit(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.allowance.Limit = bytes / buffersDivisor
	b.uploads = xsemaphore.NewWeighted(int64(b.allowance.Limit))
}

// Reserve counts bytes against user until release is called. The error has the kind too_many_requests.
func (b *Buffers) Reserve(user string, bytes int) (release func(), _ error) {
	if bytes <= BufferUncounted {
		return func() {}, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	bytes = min(bytes, b.allowance.Limit/buffersDivisor)
	if !b.allowance.Admits(user, bytes) {
		return nil, tooManyRequests(
			"too many large requests and responses of %q are under way; finish them, or try again later", user)
	}
	charge := b.allowance.Charge(user, bytes)
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		charge.Release()
	}, nil
}

// AwaitUpload waits until there is room for the full size of a definition or module, since Reserve caps what it counts.
// An upload that is larger than the whole allowance waits until no other upload runs. Call release once the upload has
// been handled. The error has the kind too_many_requests.
func (b *Buffers) AwaitUpload(ctx context.Context, bytes int64) (release func(), _ error) {
	b.mu.Lock()
	uploads := b.uploads
	bytes = min(bytes, int64(b.allowance.Limit))
	b.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, uploadWaitTimeout)
	defer cancel()
	if uploads.Acquire(ctx, bytes) != nil {
		return nil, tooManyRequests("other large definitions or modules are being uploaded; try again later")
	}
	return func() { uploads.Release(bytes) }, nil
}

// Status returns the allowance's limit and usage, in bytes.
func (b *Buffers) Status() semaphore.AllowanceStatus {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.allowance.Status()
}
