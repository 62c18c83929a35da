package engine

import (
	"context"
	"sync"
)

// workersKept is how many goroutines stay for further jobs.
const workersKept = 128

// workers is the goroutine pool for policies. It runs each job at once, on an idle goroutine if there is one. A new one
// would first have to grow its stack, which takes longer than most policies do. Only one goroutine may call do.
type workers struct {
	running sync.WaitGroup
	jobs    chan func()
	kept    int
}

// do starts a job. Idle workers end with ctx.
func (w *workers) do(ctx context.Context, job func()) {
	if w.jobs == nil {
		w.jobs = make(chan func())
	}
	select {
	case w.jobs <- job:
		return
	default:
	}
	if w.kept == workersKept {
		w.running.Go(job)
		return
	}
	w.kept++
	w.running.Go(func() {
		for next := job; ; {
			next()
			select {
			case next = <-w.jobs:
			case <-ctx.Done():
				return
			}
		}
	})
}
