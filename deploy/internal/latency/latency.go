// Package latency delays streams as a long network path does, for benchmarks and chaos tests.
package latency

import (
	"bytes"
	"context"
	"io"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// bytesMax is how much may be under way. It is the largest send buffer of TCP on Linux by default.
	bytesMax  = 4 << 20
	chunkSize = 64 << 10
	// chunksMax is large, or a stream of many small messages would wait for room, and so be delayed twice.
	chunksMax = 4096
)

// Copy passes what it reads to write, each chunk after the time that delay returns when it is read. It returns, with
// from closed, when either side has failed or ended.
func Copy(write func([]byte) error, from io.ReadCloser, delay func() time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, chunksMax)
	room := semaphore.NewWeighted(bytesMax)
	go func() {
		defer close(chunks)
		buffer := make([]byte, chunkSize)
		for {
			n, err := from.Read(buffer)
			if n > 0 {
				_ = room.Acquire(context.Background(), int64(n)) // Only a cancelled context causes an error.
				chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(delay())}
			}
			if err != nil {
				return
			}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		room.Release(int64(len(c.data)))
		if write(c.data) != nil {
			break
		}
	}
	_ = from.Close()
	for c := range chunks { // until the reader has ended
		room.Release(int64(len(c.data)))
	}
}
