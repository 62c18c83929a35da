package latency

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

// etcd sends each proposal as a message of its own. If those waited for room, benchmarks would slow etcd alone.
func TestABurstOfSmallMessagesIsDelayedOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 20 * time.Millisecond
		from, sender := io.Pipe()
		go func() {
			for range 1000 {
				_, _ = sender.Write([]byte("message")) // Copy reads until the pipe is closed.
			}
			_ = sender.Close()
		}()
		began := time.Now()

		Copy(func([]byte) error { return nil }, from, func() time.Duration { return delay })

		if took := time.Since(began); took != delay {
			t.Errorf("the last message arrived after %v, want %v", took, delay)
		}
	})
}
