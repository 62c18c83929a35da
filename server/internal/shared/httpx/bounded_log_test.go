package httpx

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Of 1,000 writes to a blocked log, the first 16 wait for 100 ms each, and the others are dropped. Once the log is
// read again, those 16 arrive, and so does a new one.
func TestABlockedLogCostsBoundedTimeAndMemoryAndRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log BoundedLog
		var lines atomic.Int32
		reading := make(chan struct{})
		write := func() {
			<-reading
			lines.Add(1)
		}
		began := time.Now()
		for range 1000 {
			log.Do(write)
		}
		close(reading)
		synctest.Wait()
		log.Do(write)
		if took := time.Since(began); took != 1600*time.Millisecond || lines.Load() != 17 {
			t.Errorf("%d lines were written in %v, want 17 in 1.6s", lines.Load(), took)
		}
	})
}
