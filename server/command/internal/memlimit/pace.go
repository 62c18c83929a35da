package memlimit

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
)

// Go collects garbage whenever the heap has grown by some percent. A busy server with 10 MiB of state would collect
// twenty times a second, although memory is plentiful. So a heap may also grow by as much as the process has allocated
// in the last 2 s, up to garbageMax. An idle server allocates next to nothing, and stays small.
//
// A fixed, higher percentage would waste memory on a large state. A fixed allowance would keep an idle server large,
// because Go returns only the memory above the heap's goal. The allowance adds nothing once a fifth of the limit is in
// use.

const (
	// growthPercent is how far a large or idle heap grows. It needs less memory than Go's 100.
	growthPercent = 60
	// percentStep rounds a higher percentage down, because each change stops the world.
	percentStep = 20
	// garbageMax is the most bytes that a small heap may grow by, unless that is over 1/garbageDivisor of the limit.
	garbageMax     = 64 << 20
	garbageDivisor = 8
	// heapMin is Go's smallest heap, which Go multiplies by the percentage too.
	heapMin = 4 << 20
)

// A pacer sets the garbage collector's percentage.
type pacer struct {
	// allocated is how many bytes the process had allocated at the last call of measure, or 0.
	allocated uint64
	// garbage is how many bytes the heap may grow by, if that is more than growthPercent.
	garbage int
	// percent is what pace has set last.
	percent int
}

// SaveMemory lets the heap grow by only 60% between two collections, unless GOGC is set. Watch raises that percentage
// while a process with a small heap is busy.
func (l *Limit) SaveMemory() { l.pacer.pace(0) }

// measure allows as much garbage as the process has allocated since the last call. limit is the memory limit in bytes.
func (p *pacer) measure(limit int) {
	samples := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(samples)
	allocated := samples[0].Value.Uint64()
	if p.allocated > 0 {
		p.garbage = int(min(allocated-p.allocated, garbageMax, uint64(limit/garbageDivisor)))
	}
	p.allocated = allocated
}

// pace sets the percentage for a heap with this many live bytes, unless GOGC is set.
func (p *pacer) pace(live int) {
	percent := p.garbage / (max(live, heapMin) / 100)
	percent = max(growthPercent, percent-percent%percentStep)
	if percent != p.percent && os.Getenv("GOGC") == "" {
		p.percent = percent
		debug.SetGCPercent(percent)
	}
}
