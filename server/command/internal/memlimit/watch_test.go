package memlimit

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// Memory becomes low at 70% of the limit, and stays low until the use is below 60%. From 80%, load is shed.
func TestLowMemoryDoesNotFlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

// The process uses 700 MB while its cgroup's limit goes from 2 GB to 1 GB and back. The limit is read every 2 s, and
// Go's memory limit is set to 90% of it.
func TestALimitThatChangesIsFollowed(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(unlimited))
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Second)
		defer stop()
		const limitFile = "sys/fs/cgroup/memory.max"
		l := newLimit(fakeRoot(t, map[string]string{"proc/7/cgroup": "0::/\n", limitFile: ""}))
		limits := []string{"2000000000", "1000000000", "2000000000"}
		applyNextLimit := func() int {
			testenv.NoError(t, os.WriteFile(filepath.Join(l.root, limitFile), []byte(limits[0]), 0o600))
			limits = limits[1:]
			return l.Apply()
		}
		used := func() int { return 700e6 }
		var reports string
		onChange := func(low bool) {
			goLimit := debug.SetMemoryLimit(-1) // A negative argument only reads the limit.
			reports += fmt.Sprint(low, goLimit, "; ")
		}

		watch(ctx, slog.New(slog.DiscardHandler), applyNextLimit, used, onChange, nil)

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
