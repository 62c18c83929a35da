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
	// exitControlC is STATUS_CONTROL_C_EXIT, with which Windows ends a process at ^C, as a signed 32-bit number.
	exitControlC = 0xC000013A - 1<<32
	// exitSignalBase plus a signal's number is the exit code that shells report for a process killed by that signal.
	exitSignalBase = 128
)

// delayedSignals delays the signals that would end this process, so that permitd acquire can clean up first.
type delayedSignals struct {
	// ctx ends at the first signal.
	ctx     context.Context
	signals chan os.Signal
	// watchEnded is closed once a signal has cancelled ctx, or finish has been called.
	watchEnded chan struct{}
}

// signalError is the cause with which a signal ends a context.
type signalError struct{ syscall.Signal }

func (s signalError) Error() string { return s.String() }

// delaySignals begins to catch SIGINT, SIGTERM and SIGHUP, unless they are ignored. The caller must call finish.
func delaySignals(ctx context.Context) *delayedSignals {
	ctx, cancel := context.WithCancelCause(ctx)
	d := &delayedSignals{ctx: ctx, signals: make(chan os.Signal, 1), watchEnded: make(chan struct{})}
	for _, s := range []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP} {
		if !signal.Ignored(s) {
			signal.Notify(d.signals, s)
		}
	}
	go func() {
		defer close(d.watchEnded)
		s, _ := (<-d.signals).(syscall.Signal) // It is 0 if finish has closed the channel.
		cancel(signalError{s})
		if s != 0 {
			time.AfterFunc(cleanupTimeout, func() { _ = d.raise(s) })
		}
	}()
	return d
}

// caught returns the first signal, or 0.
func (d *delayedSignals) caught() syscall.Signal {
	s, _ := errors.AsType[signalError](context.Cause(d.ctx))
	return s.Signal
}

// write calls output, unless a signal has come. If a signal comes meanwhile, output gets writeGrace to return.
func (d *delayedSignals) write(output func() error) error {
	if d.caught() != 0 {
		return context.Cause(d.ctx)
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
	case <-d.watchEnded:
	}
	select {
	case err := <-done:
		return err
	case <-time.After(writeGrace):
		return context.Cause(d.ctx)
	}
}

// finish ends this process as the first signal would have, so that a shell's loop stops at ^C. If no signal has come,
// it returns err, except that a write to a closed pipe becomes the silent exit that SIGPIPE would have caused.
func (d *delayedSignals) finish(err error) error {
	signal.Stop(d.signals)
	close(d.signals)
	<-d.watchEnded
	if s := d.caught(); s != 0 {
		return d.raise(s)
	}
	if _, ofFile := errors.AsType[*os.PathError](err); ofFile && errors.Is(err, syscall.EPIPE) {
		return cli.ExitWith(exitSignalBase+int(syscall.SIGPIPE), nil)
	}
	return err
}

// raise ends this process by a signal. If it cannot, it returns an error with the matching exit code.
func (d *delayedSignals) raise(s syscall.Signal) error {
	signal.Stop(d.signals)
	self, _ := os.FindProcess(os.Getpid()) // This process exists.
	if self.Signal(s) != nil {
		return cli.ExitWith(exitControlC, nil) // Windows cannot send signals.
	}
	time.Sleep(time.Second) // The signal is on its way.
	return cli.ExitWith(exitSignalBase+int(s), nil)
}
