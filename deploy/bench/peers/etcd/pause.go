package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
)

// callTimeout is etcd's election timeout. Without one, a call to a frozen member would never end.
const callTimeout = time.Second

// longestPause prints the index of the leader, locks and unlocks uncontended mutexes through all members until its input ends, and
// prints the longest time without a lock in seconds. Failed calls are repeated.
func longestPause(endpoints []string) {
	c := leader(endpoints)
	index := slices.Index(endpoints, c.Endpoints()[0])
	c.SetEndpoints(endpoints...)
	session, err := concurrency.NewSession(c)
	check(err)
	var mu sync.Mutex
	var longest time.Duration
	var stopped atomic.Bool
	var work sync.WaitGroup
	last := time.Now()
	for i := range 2 { // as many as a caller of permitd has
		m := concurrency.NewMutex(session, fmt.Sprint("/pause", i))
		work.Go(func() {
			for ; !stopped.Load(); time.Sleep(20 * time.Millisecond) {
				retry(m.Lock)
				mu.Lock()
				longest = max(longest, time.Since(last))
				last = time.Now()
				mu.Unlock()
				retry(m.Unlock)
			}
		})
	}
	fmt.Println(index)
	_, _ = io.Copy(io.Discard, os.Stdin) // nobody writes
	stopped.Store(true)
	time.AfterFunc(time.Minute, func() { check(context.DeadlineExceeded) })
	work.Wait()
	fmt.Println(longest.Seconds())
}

func retry(call func(context.Context) error) {
	for ; ; time.Sleep(10 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		err := call(ctx)
		cancel()
		if err == nil {
			return
		}
	}
}
