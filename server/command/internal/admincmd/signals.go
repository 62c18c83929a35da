package admincmd

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/permitd/permitd/server/command/internal/cli"
)

const (
	// writeGrace is how long a write that has begun may take after a signal.
	writeGrace = 100 * time.Millisecond
	// cleanupTimeout is the longest delay of a signal. It applies if the cleanup blocks, as on a stalled stderr.
	cleanupTimeout = 2 * releaseUnprintedTimeout
	// exitControlC is STATUS_CONTROL_C_EXIT, with which Windows ends a process at ^C.
	exitControlC = 0xC000013A - 1<<32
)

// delayedSignals delays the signals that would end this process, so that permitd acquire can clean up first.
type delayedSignals struct {
	// ctx ends at the first signal.
	ctx     context.Context
	signals chan os.Signal
	// watched is closed once ctx has the signal as its cause, or finish has been called.
	watched chan struct{}
}

// signalError is the cause with which a signal ends a context.
type signalError struct{ syscall.Signal }

func (s signalError) Error() string { return s.String() }

// delaySignals begins to catch SIGINT, SIGTERM and SIGHUP, unless they are ignored. The caller must call finish.
func delaySignals(ctx context.Context) *delayedSignals {
	ctx, cancel := context.WithCancelCause(ctx)
	h := &delayedSignals{ctx: ctx, signals: make(chan os.Signal, 1), watched: make(chan struct{})}
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		if !signal.Ignored(s) {
			signal.Notify(h.signals, s)
		}
	}
	go func() {
		defer close(h.watched)
		s, _ := (<-h.signals).(syscall.Signal) // It is 0 if finish has closed the channel.
		cancel(signalError{s})
		if s != 0 {
			time.AfterFunc(cleanupTimeout, func() { _ = h.raise(s) })
		}
	}()
	return h
}

// caught returns the first signal, or 0.
func (h *delayedSignals) caught() syscall.Signal {
	s, _ := errors.AsType[signalError](context.Cause(h.ctx))
	return s.Signal
}

// write calls output, unless a signal has come. If output blocks, a signal ends the wait for it.
func (h *delayedSignals) write(output func() error) error {
	if h.caught() != 0 {
		return context.Cause(h.ctx)
	}
	// While SIGPIPE is caught, a closed pipe is an error instead of the end of this process.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)
	done := make(chan error, 1)
	go func() { done <- output() }()
	select {
	case err := <-done:
		return err
	case <-h.watched:
	}
	select {
	case err := <-done:
		return err
	case <-time.After(writeGrace):
		return context.Cause(h.ctx)
	}
}

// finish ends this process as the first signal would have, so that a shell's loop stops at ^C. If no signal has come,
// it returns err.
func (h *delayedSignals) finish(err error) error {
	signal.Stop(h.signals)
	close(h.signals)
	<-h.watched
	if s := h.caught(); s != 0 {
		return h.raise(s)
	}
	if _, ofFile := errors.AsType[*os.PathError](err); ofFile && errors.Is(err, syscall.EPIPE) {
		return cli.ExitWith(128+int(syscall.SIGPIPE), nil)
	}
	return err
}

// raise ends this process by a signal. If it cannot, it returns an error with the matching exit code.
func (h *delayedSignals) raise(s syscall.Signal) error {
	signal.Stop(h.signals)
	self, _ := os.FindProcess(os.Getpid()) // This process exists.
	if self.Signal(s) != nil {
		return cli.ExitWith(exitControlC, nil) // Windows cannot send signals.
	}
	time.Sleep(time.Second) // The signal is on its way.
	return cli.ExitWith(128+int(s), nil)
}
