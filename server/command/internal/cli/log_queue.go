package cli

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
	// logQueueLinesMax and logQueueBytesMax limit the lines that wait. Further lines are dropped.
	logQueueLinesMax = 10_000
	logQueueBytesMax = 8 << 20
	// logFlushTimeout is how long Flush waits, and how long Finish waits for each line.
	logFlushTimeout = 500 * time.Millisecond
	// logFinishTimeout is how long Finish waits for all lines.
	logFinishTimeout = 5 * time.Second
)

// LogQueue is a writer of lines that drops them rather than block. It is safe for concurrent use.
type LogQueue struct {
	// To is the writer behind the queue.
	To io.Writer
	// logger formats the warnings of dropped lines. If it is nil, there are none.
	logger func(io.Writer) *slog.Logger
	// Dropped counts the lines that found no room, or could not be written.
	Dropped atomic.Int64
	// progress gets a value, if it has room, whenever a write has ended. Only Finish needs it.
	progress chan struct{}
	// Stopping is set when the server begins to shut down.
	Stopping atomic.Bool
	// overdue is set when Finish has time left only for a warning.
	overdue atomic.Bool

	// writing is held during each write to the log, and guards the next two fields.
	writing sync.Mutex
	// unwritten counts the lines that could not be written since the last warning of that.
	unwritten int
	// endsMidLine says that the log ends in the middle of a line, as when its disk filled up.
	endsMidLine bool

	// mu guards the fields below.
	mu         sync.Mutex
	lines      [][]byte
	size       int
	unreported int
	// drained is closed when the goroutine that writes the lines ends. It is nil while there is no such goroutine.
	drained chan struct{}
}

// NewLogQueue returns a queue before to that does not warn of dropped lines. Flush it, or wait for it, before the exit.
func NewLogQueue(to io.Writer) *LogQueue { return &LogQueue{To: to} }

// QueueLog puts a queue before the stderr of a server or proxy, which Run finishes. If that is the process's stderr,
// libraries log through the queue too, and from then on the process outlives the readers of its output.
func QueueLog(cmd *cobra.Command, logger func(io.Writer) *slog.Logger) *LogQueue {
	q := &LogQueue{To: cmd.ErrOrStderr(), logger: logger, progress: make(chan struct{}, 1)}
	cmd.SetErr(q)
	if q.To == os.Stderr {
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

// unwrapQueue returns the writer behind a LogQueue, and any other value as it is.
func unwrapQueue(file any) any {
	if q, ok := file.(*LogQueue); ok {
		return q.To
	}
	return file
}

// Write queues a whole line, or drops it if the queue is full. It never blocks and never fails.
func (q *LogQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.lines) >= logQueueLinesMax || q.size >= logQueueBytesMax {
		q.Dropped.Add(1)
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

// LeaseLines returns the writer of lease lines. They have a queue of their own in the server, and bypass this one so
// that they cannot crowd other lines out. A server that stops does not wait long for its queue, so then they move here.
func (q *LogQueue) LeaseLines() io.Writer { return leaseWriter{q} }

type leaseWriter struct{ queue *LogQueue }

func (w leaseWriter) Write(line []byte) (int, error) {
	if w.queue.Stopping.Load() {
		return w.queue.Write(line)
	}
	w.queue.writeLine(line)
	return len(line), nil
}

// drain writes lines until none is left. It writes each by itself, so that a shared pipe does not tear them.
func (q *LogQueue) drain() {
	for lines, dropped := q.take(); lines != nil; lines, dropped = q.take() {
		for i, line := range lines {
			if q.overdue.Load() {
				dropped += len(lines) - i + q.discard()
				break
			}
			q.writeLine(line)
		}
		q.writing.Lock()
		if !q.warn("the log is too slow: lines were dropped", dropped) {
			q.unwritten += dropped
		}
		q.writing.Unlock()
	}
}

// writeLine writes a line, after a warning if earlier lines could not be written. It blocks while the log does.
func (q *LogQueue) writeLine(line []byte) {
	q.writing.Lock()
	defer q.writing.Unlock()
	if q.warn("the log could not be written: lines were lost", q.unwritten) {
		q.unwritten = 0
	}
	if !q.send(line) {
		q.unwritten++
		q.Dropped.Add(1)
	}
}

// warn writes a warning of count lines, if there are any. It returns false if that failed. The caller holds writing.
func (q *LogQueue) warn(message string, count int) bool {
	if count == 0 || q.logger == nil {
		return true
	}
	var line bytes.Buffer
	q.logger(&line).Warn(message, "count", count)
	return q.send(line.Bytes())
}

// send ends a torn line, writes this one, and reports whether that worked. The caller holds writing.
func (q *LogQueue) send(line []byte) bool {
	if q.endsMidLine {
		line = append([]byte{'\n'}, line...)
	}
	n, err := q.To.Write(line)
	if n > 0 {
		q.endsMidLine = err != nil && line[n-1] != '\n'
	}
	select {
	case q.progress <- struct{}{}:
	default:
	}
	return err == nil
}

// take returns the lines that wait, and how many were dropped after them. If no line waits, its caller must end.
func (q *LogQueue) take() (lines [][]byte, dropped int) {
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

// discard drops the lines that wait, and returns their number plus that of the lines dropped after them.
func (q *LogQueue) discard() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	count := len(q.lines) + q.unreported
	q.lines, q.size, q.unreported = nil, 0, 0
	return count
}

// Flush waits until all lines are written, but at most for logFlushTimeout.
func (q *LogQueue) Flush() { q.Wait(time.After(logFlushTimeout)) }

// Wait waits until all lines are written, or until the deadline, which may be nil.
func (q *LogQueue) Wait(deadline <-chan time.Time) {
	select {
	case <-q.whenDrained():
	case <-deadline:
	}
}

// Finish is the last flush. It goes on while the reader takes lines, but at most for logFinishTimeout. The last
// logFlushTimeout of that time is kept for a warning of the lines that are left. It gives up then, because a server
// that cannot exit is not restarted.
func (q *LogQueue) Finish() {
	defer time.AfterFunc(logFinishTimeout-logFlushTimeout, func() { q.overdue.Store(true) }).Stop()
	drained := q.whenDrained()
	deadline := time.After(logFinishTimeout)
	for {
		select {
		case <-q.progress:
			continue
		case <-drained:
		case <-time.After(logFlushTimeout):
		case <-deadline:
		}
		return
	}
}

// whenDrained returns a channel that is closed once all lines are written.
func (q *LogQueue) whenDrained() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.drained != nil {
		return q.drained
	}
	closed := make(chan struct{})
	close(closed)
	return closed
}
