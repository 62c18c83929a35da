package testenv

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// With synctest.Test in place of VirtualTime, this crashes the race detector of Go 1.26 in most runs.
func TestTimersThatAreDueAtOnceFireOnVirtualTime(t *testing.T) {
	threads := runtime.GOMAXPROCS(0)
	VirtualTime(t, func(t *testing.T) {
		began := time.Now()
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				for range 20_000 {
					if fired := <-time.After(0); !fired.Equal(began) {
						t.Errorf("fired at %v, want %v", fired, began)
						return
					}
				}
			})
		}
		all.Wait()
	})
	if now := runtime.GOMAXPROCS(0); now != threads {
		t.Errorf("GOMAXPROCS is %d afterwards, want %d", now, threads)
	}
}
