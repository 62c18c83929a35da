package client_test

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// BenchmarkPairs measures an acquire and its release. Each caller has a semaphore of its own, so nobody waits.
// Client, server and engine run in one process, for -cpuprofile and -memprofile.
func BenchmarkPairs(b *testing.B) {
	const callers = 100
	c := permitdtest.Start(b).Client
	b.ReportAllocs()
	b.ResetTimer()
	var work sync.WaitGroup
	for caller := range callers {
		work.Go(func() {
			name := "bench" + strconv.Itoa(caller)
			for i := caller; i < b.N; i += callers {
				l, err := c.Acquire(context.Background(), name, client.Request{Limit: 1})
				if err == nil {
					err = l.Release()
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	work.Wait()
}
