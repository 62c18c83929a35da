package servecmd

import (
	"context"
	"sync"
	"time"
)

// firstImportWaitMax is the longest time for which callers wait for the first import.
const firstImportWaitMax = 10 * time.Second

// firstImport tracks the import of --declare into a store that was never used. Acquires must wait for that import. Say
// the file limits db to 2, but a job with --limit 50 comes first. Then 50 jobs could start before the import.
// It is safe for concurrent use.
//
// Refusing those acquires would fail jobs that merely came early. They wait in the leader's loop, which the requests of
// all routes and servers pass, and the leader fails /readyz meanwhile.
type firstImport struct {
	mu sync.Mutex
	// ended is nil unless the import is under way.
	ended chan struct{}
}

// begin makes callers wait until end is called, or firstImportWaitMax has passed. Call it at most once.
func (f *firstImport) begin() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ended = make(chan struct{})
	time.AfterFunc(firstImportWaitMax, f.end)
}

// end lets the callers go on, if they still wait.
func (f *firstImport) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ended != nil {
		close(f.ended)
		f.ended = nil
	}
}

// underWay returns a channel that end closes, or nil if nobody has to wait. It is engine.Config.DelayAcquires.
func (f *firstImport) underWay() <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.ended
}

// wait returns once the import is not under way, or ctx has ended.
func (f *firstImport) wait(ctx context.Context) {
	if ended := f.underWay(); ended != nil {
		select {
		case <-ended:
		case <-ctx.Done():
		}
	}
}
