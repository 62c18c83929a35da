package memlimit

import (
	"errors"
	"runtime"
	"runtime/metrics"
)

// Guard stops a task whose need of memory is not known beforehand, such as parsing a file, before the process dies.
// It ignores GOMEMLIMIT, which a process may exceed. It is safe for concurrent use.
type Guard struct {
	// ceiling is the most bytes of live heap.
	ceiling int64
}

// slackDivisor divides the ceiling to give the slack. The heap may exceed the ceiling by the slack before Check
// collects garbage. A task may also allocate the slack if the heap was at the ceiling when the task began.
const slackDivisor = 20

// Ceiling returns how many bytes of heap the process can hold with some room to spare. Without a limit it is huge.
func (l *Limit) Ceiling() int64 {
	// Measure again what is mapped apart from the heap, since that counts against the rlimits. It grows over time: with
	// cgo, each new thread maps megabytes for its stack.
	now := newLimit(l.root)
	heap := heapBytes("objects") + heapBytes("unused") + heapBytes("free") + heapBytes("released")
	for name := range now.mappedKiB {
		now.mappedKiB[name] -= heap >> 10
	}
	usablePhysical := l.physical() / 5 * 4 // A fifth stays free.
	return min(usablePhysical, l.mappable(), now.mappable())
}

// NewGuard returns a guard for a task that begins now. ceiling is in bytes.
func NewGuard(ceiling int64) Guard {
	slack := ceiling / slackDivisor
	if heapBytes("objects")+slack > ceiling {
		runtime.GC()
	}
	return Guard{max(ceiling, heapBytes("objects")+slack)}
}

// Check returns an error if the heap cannot grow by the given bytes. Near the ceiling it collects garbage first.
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
