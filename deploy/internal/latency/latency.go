// Package latency delays streams as a long network path does, for benchmarks and chaos tests.
package latency

import (
	"bytes"
	"io"
	"time"
)

// At most 4 MiB are under way, which is the largest send buffer of TCP on Linux by default.
const (
	chunkSize = 64 << 10
	chunksMax = 64
)

// Copy passes what it reads to write, each chunk after the time that delay returns when it is read. It returns, with
// from closed, when either side has failed or ended.
func Copy(write func([]byte) error, from io.ReadCloser, delay func() time.Duration) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, chunksMax)
	go func() {
		defer close(chunks)
		buffer := make([]byte, chunkSize)
		for {
			n, err := from.Read(buffer)
			if n > 0 {
				chunks <- chunk{bytes.Clone(buffer[:n]), time.Now().Add(delay())}
			}
			if err != nil {
				return
			}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		if write(c.data) != nil {
			break
		}
	}
	_ = from.Close()
	for range chunks { // until the reader has ended
	}
}
