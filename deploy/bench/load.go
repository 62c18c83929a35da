package main

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file has the helpers that generate load, time it, and check that the limit holds under it.

// runLoad calls do in a loop on callers goroutines until length has passed, and returns the total calls a second.
func runLoad(callers int, length time.Duration, do func(caller int)) float64 {
	var done atomic.Int64
	var work sync.WaitGroup
	began := time.Now()
	for i := range callers {
		work.Go(func() {
			for time.Since(began) < length {
				do(i)
				done.Add(1)
			}
		})
	}
	work.Wait()
	return float64(done.Load()) / time.Since(began).Seconds()
}

// inParallel calls do for each i from 0 to n-1 on atOnce goroutines, and waits for them.
func inParallel(n, atOnce int, do func(i int)) {
	var next atomic.Int64
	var work sync.WaitGroup
	for range atOnce {
		work.Go(func() {
			for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
				do(i - 1)
			}
		})
	}
	work.Wait()
}

// timings has the duration of each run of an operation.
type timings []time.Duration

func (t *timings) measure(do func()) {
	began := time.Now()
	do()
	*t = append(*t, time.Since(began))
}

// quantile sorts t, and returns its quantile q: 0.5 is the median, and 1 the maximum.
func (t timings) quantile(q float64) time.Duration {
	if len(t) == 0 {
		return 0
	}
	slices.Sort(t)
	return t[int(q*float64(len(t)-1))].Round(time.Microsecond)
}

// channelSemaphore returns the in-process semaphore that permitd is compared with. It serves waiters in order.
func channelSemaphore(limit int) (acquire func() (release func())) {
	permits := make(chan struct{}, limit)
	return func() func() {
		permits <- struct{}{}
		return func() { <-permits }
	}
}

// limitChecker counts the concurrent holders independently of the semaphore under test.
type limitChecker struct {
	limit   int
	hold    time.Duration
	current atomic.Int64
	peak    atomic.Int64
	grants  atomic.Int64
}

// usePermit counts its caller as a holder while it sleeps for m.hold.
func (m *limitChecker) usePermit() {
	m.grants.Add(1)
	n := m.current.Add(1)
	for peak := m.peak.Load(); n > peak && !m.peak.CompareAndSwap(peak, n); peak = m.peak.Load() {
		// Another holder has changed the peak meanwhile, so compare again.
	}
	time.Sleep(m.hold)
	m.current.Add(-1)
}

// check ends the program if more permits were held at once than the limit, or more were granted than fit into took.
func (m *limitChecker) check(b *bench, took time.Duration) {
	possible := int64(m.limit) * int64(took/m.hold)
	if m.peak.Load() > int64(m.limit) || m.grants.Load() > possible {
		b.Fatalf("bench: THE LIMIT WAS NOT KEPT: %d permits of %d were held at once, %d times within %v, where %d are possible",
			m.peak.Load(), m.limit, m.grants.Load(), took, possible)
	}
}
