package command

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"
)

const (
	logQueueMax = 10_000                 // lines
	logFlushMax = 500 * time.Millisecond // on exit
)

// openLogs returns the server's log, the lease log if there is one, and a function to call before the exit.
//
// Lease lines can fill a pipe, and then any other line would block its writer, which may hold a lock of the leader. So with
// --log-leases the other lines get a queue, too. It is their own, and lease lines cannot crowd them out.
func (s *serving) openLogs(stderr io.Writer) (log, leases *slog.Logger, flush func()) {
	logger := func(w io.Writer) *slog.Logger {
		if s.logFormat == "json" {
			return slog.New(slog.NewJSONHandler(jsonPrinter{w}, &slog.HandlerOptions{ReplaceAttr: durationAsText}))
		}
		if s.greets(stderr) {
			return slog.New(withoutRoutine{slog.NewTextHandler(w, nil)})
		}
		return slog.New(slog.NewTextHandler(w, nil))
	}
	direct := logger(stderr)
	if !s.logLeases {
		return direct, nil, func() {}
	}
	q := &logQueue{lines: make(chan []byte, logQueueMax), stop: make(chan struct{}), done: make(chan struct{})}
	go q.copyTo(stderr, direct)
	return logger(q), direct, q.flush
}

// withoutRoutine is a log that leaves out what a lone server says at every start: that it has elected itself, and is ready.
type withoutRoutine struct{ slog.Handler }

func (h withoutRoutine) Handle(ctx context.Context, r slog.Record) error {
	if r.Level == slog.LevelInfo && (r.Message == "ready" || strings.HasPrefix(r.Message, "this replica ")) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// durationAsText writes 1.5s, where JSON would have nanoseconds without a unit.
func durationAsText(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindDuration {
		return slog.String(a.Key, a.Value.String())
	}
	return a
}

// logQueue is a writer of lines that drops them rather than block.
type logQueue struct {
	lines      chan []byte
	stop, done chan struct{}
	dropped    atomic.Int64
}

func (q *logQueue) Write(line []byte) (int, error) {
	select {
	case q.lines <- bytes.Clone(line):
	default:
		q.dropped.Add(1)
	}
	return len(line), nil
}

func (q *logQueue) copyTo(w io.Writer, direct *slog.Logger) {
	defer close(q.done)
	for {
		select {
		case line := <-q.lines:
			_, _ = w.Write(line) // there is nowhere else to report it
			dropped := q.dropped.Load()
			if (dropped > 0 && len(q.lines) == 0) || dropped >= logQueueMax {
				direct.Warn("the log is too slow: lines were dropped", "count", q.dropped.Swap(0))
			}
		case <-q.stop:
			if len(q.lines) == 0 {
				return
			}
		}
	}
}

func (q *logQueue) flush() {
	close(q.stop)
	select {
	case <-q.done:
	case <-time.After(logFlushMax):
	}
}
