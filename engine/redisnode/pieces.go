package redisnode

// Redis drops a client whose request or reply exceeds maxmemory-clients or client-output-buffer-limit. It gives no
// reason, and many services hide their settings. An ordinary break looks the same, but only a limit also breaks the
// retry. So if a page of 8 MiB fails twice, later pages have at most 4 MiB, and after another failure 2 MiB.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/internal/bulk"
	"github.com/permitd/permitd/engine/internal/errno"
	"github.com/permitd/permitd/engine/quorum"
)

// repeatedDropWindow is how soon a drop must follow another one to count as a sign of a limit.
const repeatedDropWindow = 10 * time.Minute

// pieceLimits has the size limits that the connections to one Redis process have learned. A piece is one read or write.
type pieceLimits struct {
	server      string // server is the run_id of that process.
	read, write pieceLimit
}

// limitsOf returns the limits for the process with this run_id. A new process starts without any, because it may have
// other settings.
func (n *Node) limitsOf(server string) *pieceLimits {
	limits := n.limits.Load()
	if limits == nil || limits.server != server {
		limits = &pieceLimits{server: server}
		n.limits.Store(limits)
	}
	return limits
}

// pieceLimit limits the size of reads, or that of writes.
type pieceLimit struct {
	mu        sync.Mutex
	bytes     int
	droppedAt time.Time
}

// load returns the most bytes that a piece may have, or 0 if there is no limit.
func (l *pieceLimit) load() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.bytes
}

// lowerIfDropped takes the error of a piece of so many bytes. If Redis dropped the connection and the piece was large,
// it returns a bulk.ErrDropped, and lowers the limit if that has just happened before. Other errors stay unchanged.
func (l *pieceLimit) lowerIfDropped(err error, bytes int) error {
	dropped := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errno.Of(err) == syscall.ECONNRESET || errno.Of(err) == syscall.EPIPE
	if !dropped || bytes < bulk.BytesMin {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	half := max(bytes/2, bulk.BytesMin)
	repeated := time.Since(l.droppedAt) < repeatedDropWindow
	if repeated && (l.bytes == 0 || half < l.bytes) {
		l.bytes = half
	}
	l.droppedAt = time.Now()
	// The cause is not wrapped, because people would then be shown only the system error in it.
	return fmt.Errorf("%w (%s); if this repeats, raise maxmemory-clients and client-output-buffer-limit in Redis",
		bulk.ErrDropped, err.Error())
}

// explainWrite is lowerIfDropped for the result of writing these entries.
func (c *conn) explainWrite(err error, entries []quorum.Entry) error {
	if err == nil {
		return nil
	}
	bytes := 0
	for _, e := range entries {
		bytes += len(e.Key) + len(e.Value)
	}
	return c.limits.write.lowerIfDropped(err, bytes)
}

// pageBytes returns about how large the next page may be.
func (c *conn) pageBytes() int {
	if limit := c.limits.read.load(); limit > 0 {
		return min(limit, c.scale*quorum.PartMax)
	}
	return c.scale * quorum.PartMax
}

// smallValueMax is the size in bytes up to which a value still joins a page that has reached the limit. HSCAN finds ten
// or more entries at a time, which can be megabytes too many. So read.lua omits the larger values.
const smallValueMax = 2 << 10

// fetchOmitted fills in the values that read.lua has omitted, with one request for each. As in scan, the promise is
// checked last. That check also shows a key which was deleted meanwhile.
func (c *conn) fetchOmitted(ctx context.Context, p quorum.Promise, fields []string) (remembers bool, err error) {
	defer c.closeAfter(ctx)()
	for i := 0; i+1 < len(fields); i += 2 {
		if fields[i+1] != "" {
			continue
		}
		fields[i+1], err = c.redis.HGet(ctx, c.node.state, fields[i]).Result()
		if err != nil && !errors.Is(err, redis.Nil) {
			return false, explain(err)
		}
	}
	return c.checkPromise(ctx, p)
}
