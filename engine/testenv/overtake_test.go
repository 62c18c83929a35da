package testenv_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/testenv"
)

func TestAnOvertakerGetsAsFarAsTheFirstLockThatIsHeld(t *testing.T) {
	var mutex sync.Mutex
	var readWrite sync.RWMutex
	for name, c := range map[string]struct{ held, wanted sync.Locker }{
		"a mutex":                 {&mutex, &mutex},
		"a writer after a reader": {readWrite.RLocker(), &readWrite},
		"a reader after a writer": {&readWrite, readWrite.RLocker()},
	} {
		synctest.Test(t, func(t *testing.T) {
			const handovers = 10_000
			var steps atomic.Int64
			c.held.Lock()

			done := testenv.Overtake(func() {
				for range handovers {
					var work sync.WaitGroup
					work.Go(func() { steps.Add(1) })
					work.Wait()
				}
				c.wanted.Lock()
				defer c.wanted.Unlock()
				steps.Add(1)
			})

			if got := steps.Load(); got != handovers {
				t.Errorf("%s: got %d steps while the lock is held, want %d", name, got, handovers)
			}
			c.held.Unlock()
			<-done
		})
	}
}

// A goroutine leaves its bubble while it starts a garbage collection, so its stack trace then names no bubble.
func TestAnOvertakerThatCollectsGarbageDoesNotCountAsBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const collections = 300
		var steps atomic.Int64

		done := testenv.Overtake(func() {
			for range collections {
				runtime.GC()
				steps.Add(1)
			}
		})

		if got := steps.Load(); got != collections {
			t.Errorf("got %d collections when Overtake returned, want %d", got, collections)
		}
		<-done
	})
}
