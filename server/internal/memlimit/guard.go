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

// slackParts divides the ceiling. One part is for garbage, and a task may take one part even in a full process.
const slackParts = 20

// Ceiling returns how many bytes of heap the process can hold with some room to spare. Without a limit it is huge.
func (l *Limit) Ceiling() int64 {
	// With cgo, each thread that has started meanwhile has mapped megabytes for its stack.
	now := newLimit(l.root)
	heap := heapBytes("objects") + heapBytes("unused") + heapBytes("free") + heapBytes("released")
	for name := range now.mapped {
		now.mapped[name] -= heap >> 10
	}
	return min(l.physical()/5*4, l.mappable(), now.mappable())
}

// NewGuard returns a guard for a task that begins now. ceiling is in bytes.
func NewGuard(ceiling int64) Guard {
	slack := ceiling / slackParts
	if heapBytes("objects")+slack > ceiling {
		runtime.GC()
	}
	return Guard{max(ceiling, heapBytes("objects")+slack)}
}

// Check returns an error if the heap has no room for so many more bytes. Near the ceiling it collects garbage first.
func (g Guard) Check(bytes int) error {
	room := g.ceiling - int64(bytes)
	if heapBytes("objects") <= room+g.ceiling/slackParts {
		return nil
	}
	runtime.GC()
	if heapBytes("objects") <= room {
		return nil
	}
	return errors.New("it does not fit into the memory that is left")
}

// heapBytes returns the size of a class of the heap. Its objects include garbage.
func heapBytes(class string) int64 {
	samples := []metrics.Sample{{Name: "/memory/classes/heap/" + class + ":bytes"}}
	metrics.Read(samples)
	return int64(samples[0].Value.Uint64())
}
