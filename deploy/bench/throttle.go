package main

import (
	"context"
	"syscall"
	"time"
)

// A throttled process runs for throttleRun out of every throttlePeriod, as under a container's CPU limit.
const (
	throttleRun    = 4 * time.Millisecond
	throttlePeriod = 50 * time.Millisecond
)

// throttle gives a process a small share of a core until the row ends. A client library needs as much CPU as the
// server, so it could not overload a server that runs at full speed on the same small machine.
func (b *bench) throttle(p *process) {
	ctx, stop := context.WithCancel(context.Background())
	b.Cleanup(stop)
	running := p.Process
	go func() {
		for ctx.Err() == nil && running.Signal(syscall.SIGSTOP) == nil {
			time.Sleep(throttlePeriod - throttleRun)
			_ = running.Signal(syscall.SIGCONT) // If the process has ended, the next signal ends this loop.
			time.Sleep(throttleRun)
		}
	}()
}
