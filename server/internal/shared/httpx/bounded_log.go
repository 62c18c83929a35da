package httpx

import (
	"sync/atomic"
	"time"
)

const (
	logTimeout  = 100 * time.Millisecond
	logCallsMax = 16
)

// BoundedLog calls the logger of a library's user, which may block, as on a full pipe. It keeps such a logger from
// holding up the Go libraries and the proxy while they hold permits. Its zero value is ready, and it is safe for
// concurrent use.
type BoundedLog struct{ calls atomic.Int32 }

// Do calls log, and waits for it for at most 100 ms. While 16 calls have not returned, it drops further ones.
func (l *BoundedLog) Do(log func()) {
	if l.calls.Add(1) > logCallsMax {
		l.calls.Add(-1)
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer l.calls.Add(-1)
		log()
	}()
	select {
	case <-done:
	case <-time.After(logTimeout):
	}
}
