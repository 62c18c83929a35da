package command

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/deploy/testenv"
)

var timeField = regexp.MustCompile(`"time":"[^"]*",`)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(line []byte) (int, error) { return f(line) }

// queueBefore returns the queue that a server with --log-format json puts before its stderr.
func queueBefore(stderr io.Writer) *logQueue {
	cmd := &cobra.Command{}
	cmd.SetErr(stderr)
	return queueLog(cmd, (&serveOptions{logFormat: "json"}).logger)
}

func TestALogThatKeepsUpLosesNothingHoweverMuchIsWritten(t *testing.T) {
	t.Parallel()
	queue := queueBefore(io.Discard)
	line := make([]byte, 1<<20)
	for range 2 * logQueueBytesMax / len(line) {
		_, _ = queue.Write(line)
		queue.wait(nil)
	}
	if got := queue.dropped.Load(); got != 0 {
		t.Errorf("%d lines were dropped, want none", got)
	}
}

func TestTheLastFlushGoesOnWhileTheReaderMakesProgress(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		perLine, want time.Duration
		stallsAfter   int
	}{
		"a fast reader":       {stallsAfter: 900},
		"a steady reader":     {perLine: 4 * time.Millisecond, stallsAfter: 900, want: 3600 * time.Millisecond},
		"a slow reader":       {perLine: 400 * time.Millisecond, stallsAfter: 900, want: 5 * time.Second},
		"a stalled reader":    {want: 500 * time.Millisecond},
		"a reader that stops": {perLine: 100 * time.Millisecond, stallsAfter: 7, want: 1200 * time.Millisecond},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			read := 0
			queue := queueBefore(writerFunc(func(line []byte) (int, error) {
				if read == c.stallsAfter {
					time.Sleep(time.Hour)
				}
				time.Sleep(c.perLine)
				read++
				return len(line), nil
			}))
			for range 900 {
				_, _ = io.WriteString(queue, "a line\n")
			}
			began := time.Now()
			queue.finish()
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: the flush took %v, want %v", name, got, c.want)
			}
			queue.wait(nil)
		})
	}
}

func TestTheLastFlushSaysHowManyLinesItGaveUp(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		var read buffer
		queue := queueBefore(writerFunc(func(line []byte) (int, error) {
			time.Sleep(200 * time.Millisecond)
			return read.Write(line)
		}))
		for i := range 100 {
			if i == 50 {
				time.Sleep(time.Millisecond) // The other half arrives while the first is being written.
			}
			_, _ = io.WriteString(queue, "a line\n")
		}
		queue.finish()
		want := strings.Repeat("a line\n", 23) +
			`{"level":"WARN","msg":"the log is too slow: lines were dropped","count":77}` + "\n"
		if diff := cmp.Diff(want, timeField.ReplaceAllString(read.String(), "")); diff != "" {
			t.Errorf("the log (-want +got):\n%s", diff)
		}
		queue.wait(nil)
	})
}

// Time itself is tested here, so a machine that stalls the reader gets further attempts.
func TestAServerThatStopsWritesAllLeaseLinesToASteadyReader(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const leases = 150
	testenv.AwaitEqual(t, "the lease lines in the log", leases, func() int {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var lines atomic.Int64
		stderr := writerFunc(func(line []byte) (int, error) {
			if strings.Contains(string(line), "msg=lease") {
				<-ctx.Done()
				time.Sleep(10 * time.Millisecond)
				lines.Add(1)
			}
			return len(line), nil
		})
		url := testenv.Address(t)
		exited := make(chan int, 1)
		args := []string{"serve", "--listen", url, "--data", inMemory, "--log-leases"}
		go func() { exited <- Run(ctx, args, nil, io.Discard, stderr) }()
		awaitExit(t, 0, "health", "--url", url)
		// A lease has a line for each of its semaphores.
		acquire := []string{"acquire", "--ttl", "1m", "--url", url}
		for i := range 10 {
			acquire = append(acquire, fmt.Sprint("db/", i))
		}
		ok(t, "template", "put", "db/*", "1", "--url", url)
		for range leases / 10 {
			ok(t, "release", strings.TrimSpace(ok(t, acquire...)), "--url", url)
		}
		stop()
		testenv.Receive(t, "the server exits", exited)
		return int(lines.Load())
	})
}

func TestAfterAFullDiskAWholeLineSaysHowManyWereLost(t *testing.T) {
	t.Parallel()
	const warning = `{"level":"WARN","msg":"the log could not be written: lines were lost","count":3}` + "\n"
	for room, before := range map[int]string{0: "", 4: "line\n"} {
		var disk strings.Builder
		queue := queueBefore(writerFunc(func(line []byte) (int, error) {
			n, _ := disk.Write(line[:min(len(line), room-disk.Len())])
			if n < len(line) {
				return n, syscall.ENOSPC
			}
			return n, nil
		}))
		for i, w := range []io.Writer{queue, leaseWriter{queue}, queue, leaseWriter{queue}, queue} {
			if i == 3 {
				room = 1000
			}
			_, _ = fmt.Fprintln(w, "line", i)
			queue.wait(nil)
		}
		got := timeField.ReplaceAllString(disk.String(), "")
		if diff := cmp.Diff(before+warning+"line 3\nline 4\n", got); diff != "" {
			t.Errorf("the log (-want +got):\n%s", diff)
		}
		if got := queue.dropped.Load(); got != 3 {
			t.Errorf("the metric counts %d lines, want 3", got)
		}
	}
}
