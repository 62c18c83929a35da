package client_test

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// BenchmarkPairs has client, server and engine in one process, for -cpuprofile and -memprofile.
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
