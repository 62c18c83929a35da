package memlimit

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/fstest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestLowMemoryDoesNotFlap(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		readings := []int{69, 70, 69, 71, 60, 59, 69, 90, 91}
		i := -1
		limit := func() int { return 100 }
		nextReading := func() int {
			i++
			if i == len(readings)-1 {
				stop()
			}
			return readings[i]
		}
		var reports string
		onChange := func(low bool) { reports += fmt.Sprint(readings[i], low, "; ") }
		onShed := func() { reports += "shed" }

		watch(ctx, slog.New(slog.DiscardHandler), limit, nextReading, onChange, onShed)

		if want := "70 true; 59 false; 90 true; shed"; reports != want {
			t.Errorf("reports (percent in use, low): got %q, want %q", reports, want)
		}
	})
}

func TestALimitThatChangesIsFollowed(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(unlimited))
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Second)
		defer stop()
		file, limits, reports := &fstest.MapFile{}, []string{"2000000000", "1000000000", "2000000000"}, ""
		l := newLimit(fstest.MapFS{"proc/self/cgroup": {Data: []byte("0::/\n")}, "sys/fs/cgroup/memory.max": file})
		watch(ctx, slog.New(slog.DiscardHandler), func() int {
			file.Data, limits = []byte(limits[0]), limits[1:]
			return l.Apply()
		}, func() int { return 700e6 }, func(low bool) { reports += fmt.Sprint(low, debug.SetMemoryLimit(-1), "; ") }, nil)
		if want := "true 900000000; false 1800000000; "; reports != want {
			t.Errorf("reports (low, limit): got %q, want %q", reports, want)
		}
	})
}

func TestLiveMemoryCountsAndGarbageDoesNot(t *testing.T) {
	const size = 64 << 20
	held := make([]byte, size)
	runtime.GC()
	with := inUse()
	runtime.KeepAlive(held)
	runtime.GC()
	if without := inUse(); with < size || without > size/2 {
		t.Errorf("got %d bytes in use with a live buffer and %d without, want at least %d and at most %d",
			with, without, size, size/2)
	}
}
