package command

import (
	"bytes"
	"context"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/spf13/cobra"
)

// When the reader of a pipe hangs, the pipe fills, and the next line blocks its writer. That writer may hold a permit,
// or a lock of the leader. So the commands that run for long write their own lines through a queue.

const (
	// logQueueMax and logQueueBytesMax limit the lines that wait. Further lines are dropped.
	logQueueMax      = 10_000
	logQueueBytesMax = 8 << 20
	// logFlushMax is how long flush waits.
	logFlushMax = 500 * time.Millisecond
)

// logQueue is a writer of lines that drops them rather than block. It is safe for concurrent use.
type logQueue struct {
	to io.Writer
	// direct is told of dropped lines. It must not write through the queue, and may be nil.
	direct *slog.Logger
	// dropped counts the lines that found no room, or could not be written.
	dropped atomic.Int64

	// mu guards the fields below.
	mu         sync.Mutex
	lines      [][]byte
	size       int
	unreported int
	// drained is closed when the goroutine that writes the lines ends. It is nil while there is no such goroutine.
	drained chan struct{}
}

// queueLog puts a queue before the stderr of a server or proxy, which Run flushes. If that is the process's stderr,
// libraries log through the queue too, and from then on the process outlives the readers of its output.
func queueLog(cmd *cobra.Command, direct *slog.Logger) *logQueue {
	q := &logQueue{to: cmd.ErrOrStderr(), direct: direct}
	cmd.SetErr(q)
	if q.to == os.Stderr {
		// Child processes would inherit signal.Ignore.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
		redis.SetLogger(redisLog{})
		if log.Writer() == os.Stderr {
			log.SetOutput(q)
		}
	}
	return q
}

// redisLog passes the lines of go-redis to the standard logger, which net/http and OpenTelemetry use by themselves.
type redisLog struct{}

func (redisLog) Printf(_ context.Context, format string, args ...any) {
	log.Printf("redis: "+format, args...)
}

// unqueued returns the writer behind a logQueue, and any other value as it is.
func unqueued(file any) any {
	if q, ok := file.(*logQueue); ok {
		return q.to
	}
	return file
}

func (q *logQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) >= logQueueMax || q.size >= logQueueBytesMax {
		q.dropped.Add(1)
		q.unreported++
		return len(line), nil
	}
	q.lines = append(q.lines, bytes.Clone(line))
	q.size += len(line)
	if q.drained == nil {
		q.drained = make(chan struct{})
		go q.drain()
	}
	return len(line), nil
}

// drain writes lines until none is left. It writes each by itself, so that a shared pipe does not tear them.
func (q *logQueue) drain() {
	for lines, dropped := q.take(); lines != nil; lines, dropped = q.take() {
		for _, line := range lines {
			if _, err := q.to.Write(line); err != nil {
				q.dropped.Add(1)
			}
		}
		if dropped > 0 && q.direct != nil {
			q.direct.Warn("the log is too slow: lines were dropped", "count", dropped)
		}
	}
}

// take returns the lines that wait, and how many were dropped after them. If no line waits, its caller must end.
func (q *logQueue) take() (lines [][]byte, dropped int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	lines, dropped = q.lines, q.unreported
	q.lines, q.size, q.unreported = nil, 0, 0
	if lines == nil {
		close(q.drained)
		q.drained = nil
	}
	return lines, dropped
}

// flush waits until all lines are written, but at most for logFlushMax.
func (q *logQueue) flush() { q.wait(time.After(logFlushMax)) }

// wait waits until all lines are written, or until the deadline, which may be nil.
func (q *logQueue) wait(deadline <-chan time.Time) {
	q.mu.Lock()
	drained := q.drained
	q.mu.Unlock()
	if drained != nil {
		select {
		case <-drained:
		case <-deadline:
		}
	}
}
