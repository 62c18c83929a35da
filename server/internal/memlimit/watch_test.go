package memlimit

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
)

func TestLowMemoryDoesNotFlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		readings, i, told := []int{69, 70, 69, 71, 60, 59, 69, 90, 91}, -1, ""
		watch(ctx, 100, func() int {
			if i++; i == len(readings)-1 {
				stop()
			}
			return readings[i]
		}, func(low bool) { told += fmt.Sprint(readings[i], low, "; ") }, func() { told += "shed" })
		if told != "70 true; 59 false; 90 true; shed" {
			t.Error(told)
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
		t.Error(with, without)
	}
}
