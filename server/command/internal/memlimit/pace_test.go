package memlimit

import (
	"context"
	"log/slog"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"
)

const mib = 1 << 20

// discarded keeps the compiler from leaving an allocation out.
var discarded []byte

func allocate(mebibytes int) {
	for range mebibytes {
		discarded = make([]byte, mib)
	}
}

// gcPercent returns the collector's percentage.
func gcPercent() int {
	percent := debug.SetGCPercent(100)
	debug.SetGCPercent(percent)
	return percent
}

func TestOnlyABusyProcessWithMemoryToSpareCollectsLessOften(t *testing.T) {
	defer debug.SetGCPercent(gcPercent())
	t.Setenv("GOGC", "")
	for name, c := range map[string]struct{ limitMiB, liveMiB, allocatedMiB, want int }{
		"idle":                         {limitMiB: 4096, liveMiB: 5, allocatedMiB: 0, want: 60},
		"a light load":                 {limitMiB: 4096, liveMiB: 10, allocatedMiB: 10, want: 100},
		"busy":                         {limitMiB: 4096, liveMiB: 16, allocatedMiB: 100, want: 400},
		"busy, below Go's least heap":  {limitMiB: 4096, liveMiB: 1, allocatedMiB: 100, want: 1600},
		"busy, with a large state":     {limitMiB: 4096, liveMiB: 200, allocatedMiB: 100, want: 60},
		"a small container":            {limitMiB: 128, liveMiB: 8, allocatedMiB: 100, want: 200},
		"a small container, 1/5 taken": {limitMiB: 128, liveMiB: 26, allocatedMiB: 100, want: 60},
	} {
		var p pacer
		p.measure(c.limitMiB * mib)
		allocate(c.allocatedMiB)

		p.measure(c.limitMiB * mib)
		p.pace(c.liveMiB * mib)

		if got := gcPercent(); got != c.want {
			t.Errorf("%s: got %d%%, want %d%%", name, got, c.want)
		}
	}
}

// Garbage must not take the room of leases. Wherever the pacer allows more than 60%, the heap stays far below the 70%
// of the limit at which memory counts as low.
func TestTheExtraGarbageLeavesTwoThirdsOfTheLimitFree(t *testing.T) {
	defer debug.SetGCPercent(gcPercent())
	t.Setenv("GOGC", "")
	for _, limit := range []int{57 * mib, 115 * mib, 460 * mib} {
		var p pacer
		p.measure(limit)
		allocate(100)
		p.measure(limit)
		for live := mib; live < limit; live += mib {
			p.pace(live)
			if peak := live + live/100*p.percent; p.percent > growthPercent && peak > limit/3 {
				t.Fatalf("%d live bytes may grow to %d, want at most a third of %d", live, peak, limit)
			}
		}
	}
}

func TestAProcessThatFallsIdleCollectsAsBefore(t *testing.T) {
	defer debug.SetGCPercent(gcPercent())
	t.Setenv("GOGC", "")
	var p pacer
	var got [3]int
	for i, allocatedMiB := range []int{100, 100, 0} { // The first 100 MiB are those of the start, which do not count.
		allocate(allocatedMiB)
		p.measure(4096 * mib)
		p.pace(16 * mib)
		got[i] = gcPercent()
	}
	if want := [3]int{60, 400, 60}; got != want {
		t.Errorf("percentages at the start, under load and after it: got %v, want %v", got, want)
	}
}

func TestGOGCOverridesThePacer(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(123))
	t.Setenv("GOGC", "123")

	New().SaveMemory()

	if got := gcPercent(); got != 123 {
		t.Errorf("got %d%%, want 123%%", got)
	}
}

// The cgroup allows 4 GB, but GOMEMLIMIT only 128 MiB. So a busy heap of 4 MiB or more may grow by at most 16 MiB.
func TestWatchPacesByTheLimitThatApplies(t *testing.T) {
	defer debug.SetGCPercent(gcPercent())
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(128 * mib))
	t.Setenv("GOGC", "")
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), applyEvery+pollEvery)
		defer stop()
		l := newLimit(fakeRoot(t, map[string]string{"proc/7/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "4000000000"}))
		l.SaveMemory()
		var watching sync.WaitGroup
		watching.Go(func() { l.Watch(ctx, slog.New(slog.DiscardHandler), func(bool) {}, func() {}) })
		synctest.Wait()

		allocate(100)
		runtime.GC()
		watching.Wait()

		if got := gcPercent(); got <= 60 || got > 400 {
			t.Errorf("got %d%%, want more than 60%% and at most 400%%", got)
		}
	})
}
