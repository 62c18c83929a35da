package stall

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestABlockedLogCostsBoundedTimeAndMemoryAndRecovers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var log Log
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
