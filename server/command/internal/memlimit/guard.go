package memlimit

import (
	"errors"
	"runtime"
	"runtime/metrics"
)

// Guard stops a task whose need of memory is not known beforehand, such as parsing a file, before the process dies.
// It ignores GOMEMLIMIT, which a process may exceed. It is safe for concurrent use.
type Guard struct {
	// ceiling is the limit of the live heap, in bytes.
	ceiling int64
}

// slackDivisor divides the ceiling to give the slack, which has two uses. Say the ceiling is 100 MiB, so the slack is
// 5 MiB. Check then collects garbage only beyond 105 MiB, so that a task near the ceiling does not collect at every
// step. And if 98 MiB are live when a task begins, NewGuard raises the ceiling to 103 MiB, so that a small task fits.
const slackDivisor = 20

// Ceiling returns how many bytes of heap the process can hold with some room to spare. Without a limit it is huge.
func (l *Limit) Ceiling() int64 {
	// The rlimits count all mapped memory, so what is mapped outside the heap is lost to the heap. l has that amount
	// from the start of the process. Measure it again, since with cgo each new thread maps megabytes for its stack.
	current := newLimit(l.root)
	heap := heapBytes("objects") + heapBytes("unused") + heapBytes("free") + heapBytes("released")
	current.mappedData -= heap
	current.mappedAll -= heap
	usablePhysical := l.physical() / 5 * 4 // A fifth stays free.
	return min(usablePhysical, l.mappable(), current.mappable())
}

// NewGuard returns a guard for a task that begins now. ceiling is in bytes.
func NewGuard(ceiling int64) Guard {
	slack := ceiling / slackDivisor
	if heapBytes("objects")+slack > ceiling {
		runtime.GC()
	}
	return Guard{max(ceiling, heapBytes("objects")+slack)}
}

// Check returns an error if the heap cannot grow by the given bytes. It collects garbage before it gives up.
func (g Guard) Check(bytes int) error {
	room := g.ceiling - int64(bytes)
	if heapBytes("objects") <= room+g.ceiling/slackDivisor {
		return nil
	}
	runtime.GC()
	if heapBytes("objects") <= room {
		return nil
	}
	return errors.New("it does not fit into the memory that is left")
}

// heapBytes returns the size of one of the heap's classes in runtime/metrics. The class "objects" includes garbage.
func heapBytes(class string) int64 {
	samples := []metrics.Sample{{Name: "/memory/classes/heap/" + class + ":bytes"}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64())
}
