package bulk

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// pacedBytesMin is the size of the first message after a timeout. Each timeout can cost an election, so the size
	// falls all the way at once. A longer timeout instead would delay noticing a dead node.
	pacedBytesMin = 16 << 10
	// pacedTime is how long a message should take after a timeout. It is about half of the election timeout, because
	// other servers see no sign of life during a message.
	pacedTime = 800 * time.Millisecond
	// limitLifetime is how long the size limit stays in force after a timeout. The limit must end by itself, because a
	// follower sends nothing from which it could learn that its link is fast again.
	limitLifetime = 10 * time.Minute
)

// Pace fits the messages in one direction to a link that has proved slow. Say 512 KiB time out at 1 Mbit/s. The next
// messages then have 16, 32 and 64 KiB, and all later ones 100 kB, which is what the link carries in pacedTime. If the
// link becomes fast again, the sizes go on doubling.
//
// The zero value sets no limit. It is safe for concurrent use.
type Pace struct {
	mu    sync.Mutex
	bytes int       // bytes is the size limit, or 0 before the first timeout.
	until time.Time // until is when the limit ends.
}

// BytesMax returns the most bytes that the next message should have, or 0 if there is no limit.
func (p *Pace) BytesMax() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().After(p.until) {
		return 0
	}
	return p.bytes
}

// Failed notes that a message of the given size got no answer. That sets a limit only if ctx, the context of the call,
// has timed out, and a smaller message might have arrived.
func (p *Pace) Failed(ctx context.Context, bytes int) {
	if bytes <= pacedBytesMin || !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bytes = pacedBytesMin
	p.until = time.Now().Add(limitLifetime)
}

// Arrived notes how long a message of the given size took. A message that is far below the limit changes nothing,
// because its time shows the distance of the node and not the speed of the link.
func (p *Pace) Arrived(bytes int, took time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes == 0 || bytes < p.bytes/2 {
		return
	}
	bytesInPacedTime := float64(bytes) * float64(pacedTime) / float64(max(took, 1))
	doubled := float64(2 * p.bytes)
	p.bytes = max(pacedBytesMin, int(min(bytesInPacedTime, doubled)))
}

// Within returns bytes, or the limit if that is smaller. A limit of 0 means none.
func Within(limit, bytes int) int {
	if limit == 0 {
		return bytes
	}
	return min(limit, bytes)
}

// WriteLimiter is a connection whose size limit can change with each write, so the limit in its last quorum.Record may
// be outdated.
type WriteLimiter interface {
	// WriteBytesMax returns what quorum.Record.WriteBytesMax would be now. It makes no call to the node.
	WriteBytesMax() int
}
