package clitests

import (
	"runtime"
	"testing"
)

// Cobra keeps each flag that has a completion for good, which is about 500 KB for the whole tree of commands.
func TestACommandLeavesNothingInMemory(t *testing.T) {
	// This test is not parallel, because it measures the memory of the whole process.
	liveKB := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc >> 10)
	}
	const calls, wantKB = 50, 50
	before := liveKB()
	for range calls {
		mustRun(t, "version")
	}
	if gotKB := (liveKB() - before) / calls; gotKB > wantKB {
		t.Errorf("each call left %d KB in memory, want at most %d", gotKB, wantKB)
	}
}
